package wire

import (
	"math"

	"google.golang.org/protobuf/encoding/protowire"
)

// Position is where an entry is stored.
type Position struct{ Ledger, Entry int64 }

// Latest is the position after the last entry of a topic.
var Latest = Position{math.MaxInt64, math.MaxInt64}

// Fields of MessageIdData.
const ledgerField, entryField = 1, 2

func decodePosition(response Fields, n protowire.Number) (Position, error) {
	id, err := Decode(response.Bytes(n))
	return Position{int64(id.Varint(ledgerField)), int64(id.Varint(entryField))}, err
}

// Subscription describes the subscription to join.
type Subscription struct {
	Topic, Name string
	Type        int // the protocol's SubType
	// NonDurableFrom makes the subscription non-durable and sets its first entry. If it is nil, the
	// subscription is durable, a missing one is created at the oldest entry, and the consumer has the
	// lowest priority, so that it never becomes active on Failover.
	NonDurableFrom *Position
	// FromLatest creates a missing durable subscription after the last entry instead.
	FromLatest bool
}

// Subscribe joins a subscription without receiving messages. It does not create a missing topic.
//
// Client gap: the library's Subscribe creates a missing topic, and its consumers expose neither the
// backlog nor raw entries. Delete this when both change.
func (c *Conn) Subscribe(s Subscription) error {
	const (
		topicField, nameField, subTypeField, consumerField, requestField = 1, 2, 3, 4, 5
		priorityField, durableField, startField, initialField            = 7, 8, 9, 13
		createField                                                      = 15
		earliest                                                         = 1
	)
	c.consumerID++ // the broker can still hold the last ID after it has rejected that consumer
	request := message(nil).text(topicField, s.Topic).text(nameField, s.Name).varint(subTypeField, uint64(s.Type)).
		varint(consumerField, c.consumerID).varint(requestField, requestID).varint(createField, 0)
	if from := s.NonDurableFrom; from != nil {
		start := message(nil).varint(ledgerField, uint64(from.Ledger)).varint(entryField, uint64(from.Entry))
		request = request.varint(durableField, 0).bytes(startField, start)
	} else {
		request = request.varint(priorityField, math.MaxInt32)
		if !s.FromLatest { // the protocol's default
			request = request.varint(initialField, earliest)
		}
	}
	_, _, err := c.roundTrip(commandSubscribe, request, commandSuccess)
	return err
}

// Backlog returns the number of unacknowledged entries of the joined subscription.
//
// Client gap: only the admin API has the backlog, and it needs an HTTP address and further
// permissions. Delete this when the library exposes consumer statistics.
func (c *Conn) Backlog() (int, error) {
	const requestField, consumerField, codeField, messageField, backlogField = 1, 4, 2, 3, 15
	request := message(nil).varint(requestField, requestID).varint(consumerField, c.consumerID)
	response, _, err := c.roundTrip(commandStats, request, commandStatsResponse)
	if err == nil && response.Has(messageField) {
		return 0, serverError(response, codeField, messageField)
	}
	return int(response.Varint(backlogField)), err
}

// Positions returns the position of the topic's last entry, and the one up to which the joined
// subscription has acknowledged every entry. It accompanies [Conn.Backlog], and can be deleted with it.
func (c *Conn) Positions() (last, acked Position, err error) {
	const consumerField, requestField, lastField, markDeleteField = 1, 2, 1, 3
	request := message(nil).varint(consumerField, c.consumerID).varint(requestField, requestID)
	response, _, err := c.roundTrip(commandLastID, request, commandLastIDResponse)
	if err != nil {
		return Position{}, Position{}, err
	}
	if last, err = decodePosition(response, lastField); err != nil {
		return Position{}, Position{}, err
	}
	acked, err = decodePosition(response, markDeleteField)
	return last, acked, err
}

// ReadEntry receives the next entry as the broker stores it, for [HasBinaryKey] and [DueTime].
func (c *Conn) ReadEntry() (Position, []byte, error) {
	const consumerField, permitsField, idField = 1, 2, 2
	request := message(nil).varint(consumerField, c.consumerID).varint(permitsField, 1)
	response, entry, err := c.roundTrip(commandFlow, request, commandMessage)
	if err != nil {
		return Position{}, nil, err
	}
	at, err := decodePosition(response, idField)
	return at, entry, err
}

// CloseConsumer leaves the subscription and waits until the broker has removed the consumer.
func (c *Conn) CloseConsumer() error {
	const consumerField, requestField = 1, 2
	request := message(nil).varint(consumerField, c.consumerID).varint(requestField, requestID)
	_, _, err := c.roundTrip(commandCloseConsumer, request, commandSuccess)
	return err
}
