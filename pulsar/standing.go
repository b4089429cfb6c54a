package pulsar

import (
	"context"
	"fmt"
	"math"

	"google.golang.org/protobuf/encoding/protowire"
)

// This file asks a broker how much a subscription has. The protocol tells that to its consumers alone, so we are one
// for a moment, and take no message.

// Numbers of the protocol for this file.
const (
	commandStats       = 25 // CommandConsumerStats
	commandStatsAnswer = 26
	commandLast        = 29 // CommandGetLastMessageId
	commandLastAnswer  = 30

	statsRequest  = 1
	statsConsumer = 4
	statsError    = 2
	statsMessage  = 3
	statsBacklog  = 15

	lastConsumer = 1
	lastRequest  = 2
	lastAt       = 1
)

// standing is how a subscription stands on a topic that has no partitions, or on one of them.
type standing struct {
	left int     // entries that are not acknowledged, those that consumers have among them
	last entryID // of the topic
}

// standing asks for it. If there is no such subscription one is made, from the topic's beginning on.
func (b *Broker) standing(ctx context.Context, topic, subscription string, kind Type) (s standing, err error) {
	ctx, cancel := context.WithTimeout(ctx, b.config.OperationTimeout)
	defer cancel()
	l, err := b.lookOn(ctx, topic, subscription, kind)
	if err != nil {
		return s, err
	}
	defer l.close()
	answer, err := l.exchange(ctx, commandStats, commandStatsAnswer, withNumber(withNumber(nil, statsRequest, 2), statsConsumer, 1))
	if err != nil {
		return s, err
	}
	var code uint64
	var message []byte
	if err := fields(answer, func(n protowire.Number, v uint64, b []byte) {
		switch n {
		case statsBacklog:
			s.left = int(v)
		case statsError:
			code = v
		case statsMessage:
			message = b
		}
	}); err != nil {
		return s, err
	}
	if message != nil {
		return s, errorOf(code, message)
	}
	answer, err = l.exchange(ctx, commandLast, commandLastAnswer, withNumber(withNumber(nil, lastConsumer, 1), lastRequest, 3))
	if err != nil {
		return s, err
	}
	s.last = placeIn(answer, lastAt)
	return s, l.quit(ctx)
}

// lookOn makes us a consumer of the lowest priority: on Failover it takes the topic from nobody.
func (b *Broker) lookOn(ctx context.Context, topic, subscription string, kind Type) (*line, error) {
	more := withNumber(withNumber(nil, subscribePriority, math.MaxInt32), subscribeInitial, 1)
	return b.join(ctx, topic, subscription, kind, more)
}

// quit ends the consumer of a line and waits until the broker has no trace of it.
func (l *line) quit(ctx context.Context) error {
	_, err := l.exchange(ctx, commandClose, commandSuccess, withNumber(withNumber(nil, closeConsumer, 1), closeRequest, 4))
	return err
}

// parts are the names of a topic's partitions, or its own if it has none. The topic must exist.
func (b *Broker) parts(ctx context.Context, topic string) ([]string, error) {
	n, _, err := b.partitionsOf(ctx, topic, false)
	if err != nil || n == 0 {
		return []string{topic}, err
	}
	all := make([]string, n)
	for i := range all {
		all[i] = fmt.Sprint(topic, partitionMark, i)
	}
	return all, nil
}
