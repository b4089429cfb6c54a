package rabbit

import (
	"context"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
)

// This file counts dead letters. AMQP counts only ready messages, so the count is too low while a walk
// holds some, and is then left out.

// readingLife is how long a Broker compares the state of a dead-letter queue with an earlier one.
const readingLife = 5 * time.Minute

// deadReading is the last state of a dead-letter queue that no walk was using.
type deadReading struct {
	state amqp.Queue
	at    time.Time
}

// deadLetters returns the number of messages in a dead-letter queue, or nil while a walk may hold some.
func (d *declarer) deadLetters(ctx context.Context, queue string) (*int, error) {
	state, err := queueState(ctx, d.do, queue)
	if isCode(err, amqp.NotFound) {
		return new(0), nil
	}
	if _, isWalked := d.broker.walking.Load(queue); isWalked || err != nil {
		return nil, err
	}
	stored, _ := d.broker.deadReadings.Load(queue)
	last, _ := stored.(deadReading)
	isRecent := time.Since(last.at) < readingLife

	// The server logs an error for each request that names a missing queue, so the lock is checked only
	// after a change.
	if !isRecent || state != last.state {
		if isLocked, err := d.isLocked(ctx, queue); isLocked || err != nil {
			return nil, err
		}
		// A walk may have ended just before that check, or begun just after it.
		again, err := queueState(ctx, d.do, queue)
		if err != nil {
			return nil, err
		}
		if again.Messages >= state.Messages {
			state = again
		}
	}
	// A walk that may not take the lock shows only as a consumer. One that outlasts the last reading is
	// taken for a permanent consumer.
	if isRecent && last.state.Consumers == 0 && state.Consumers > 0 {
		return nil, nil
	}
	d.broker.deadReadings.Store(queue, deadReading{state, time.Now()})
	return &state.Messages, nil
}

// isLocked reports whether a walk is known to have the lock of a queue; see lockOnServer.
func (d *declarer) isLocked(ctx context.Context, queue string) (bool, error) {
	if len(queue+lockSuffix) > maxShort {
		return false, nil
	}
	switch _, err := d.messages(ctx, queue+lockSuffix); {
	case isCode(err, amqp.ResourceLocked):
		return true, nil
	case isCode(err, amqp.NotFound), isCode(err, amqp.AccessRefused):
		return false, nil
	default:
		return false, err
	}
}
