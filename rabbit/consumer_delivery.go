package rabbit

import (
	"sync/atomic"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/settlemq/settle"
)

// delivery is a received message and the session's state for it, in a single allocation. It is the
// Native of the settle.Delivery that it embeds, and belongs to the session that received it.
type delivery struct {
	settle.Delivery
	native amqp.Delivery
	owner  *consumer
	from   *serverConsumer // whose prefetch it occupies
	counts counts

	received time.Duration // since owner.opened
	due      time.Duration // since owner.opened; when Receive may return it again, if it is snoozed

	failure     *copyFailure // nil unless a copy was rejected or the message returned early
	pendingCopy *outgoing    // a published copy whose confirm is outstanding, or nil
	parked      bool         // it is counted in chain.parked

	mark     atomic.Pointer[delivery] // set once a copy in the crash queue has replaced it
	replaces *settle.Delivery         // of a mark: the delivery that the runtime has

	// owner.open.mu guards the fields below.
	prev, next *delivery // its neighbours in owner.open
	state      deliveryState
	retained   bool // it is unsettled, and the runtime does not have it
	snoozed    bool // it is retained after a snooze, see consumer_snooze.go
}

// pollCopy reports whether the copy from an earlier Settle call is confirmed by now, or still
// pending.
func (d *delivery) pollCopy() (confirmed, pending bool) {
	o := d.pendingCopy
	if o == nil {
		return false, false
	}
	if !o.pollConfirm() {
		return false, true
	}
	d.pendingCopy = nil
	return o.err == nil, false
}

// deliveryState is the progress of a delivery's settlement.
type deliveryState uint8

const (
	unsettled deliveryState = iota
	claimed                 // a Settle call has reserved it
	acking                  // its ack is about to be written
	settled                 // its frame was written, or a retained delivery has replaced it
)

// As sets *target if target is an *amqp.Delivery. On a republished message, Exchange and RoutingKey
// are those of the copy; the headers x-settle-exchange and x-settle-routing-key have the original
// values. Ack, Nack and Reject return an error, because the handler's outcome settles the message.
func (d *delivery) As(target any) bool {
	t, ok := target.(*amqp.Delivery)
	if !ok {
		return false
	}
	*t = d.native
	t.Acknowledger = noAcknowledger{}
	return true
}

// noAcknowledger replaces the channel in the amqp.Delivery that a handler sees.
type noAcknowledger struct{}

type noAcknowledgerError struct{}

func (noAcknowledgerError) Error() string {
	return "rabbit: Ack, Nack and Reject are disabled; return an outcome from the handler"
}

func (noAcknowledger) Ack(uint64, bool) error        { return noAcknowledgerError{} }
func (noAcknowledger) Nack(uint64, bool, bool) error { return noAcknowledgerError{} }
func (noAcknowledger) Reject(uint64, bool) error     { return noAcknowledgerError{} }
