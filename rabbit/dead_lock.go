package rabbit

import (
	"context"
	"errors"
	"fmt"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/settlemq/settle/internal/util/ctxtime"
)

// This file makes the walks of one queue take turns. A walk cannot see the messages that another
// holds, and would mistake the other's copies for further dead letters.

const (
	lockSuffix   = ".settle-lock"
	maxLockWait  = time.Minute // a visitor that starts a second walk would otherwise wait indefinitely
	minLockPause = 10 * time.Millisecond
	maxLockPause = time.Second
)

// awaitTurn calls try until it acquires a lock or fails.
func awaitTurn(ctx context.Context, try func() (bool, error)) error {
	began := time.Now()
	for pause := minLockPause; ; pause = min(2*pause, maxLockPause) {
		if acquired, err := try(); acquired || err != nil {
			return err
		}
		if time.Since(began) > maxLockWait {
			return fmt.Errorf("another listing, redrive or deletion has been using the queue for %v; try again when it has ended", maxLockWait)
		}
		if !ctxtime.Sleep(ctx, pause) {
			return fmt.Errorf("another listing, redrive or deletion is using the queue: %w", context.Cause(ctx))
		}
	}
}

// lockInBroker excludes the other walks of this Broker, until the queue is deleted from Broker.walking.
func (q *deadLetters) lockInBroker(ctx context.Context) error {
	return awaitTurn(ctx, func() (bool, error) {
		_, busy := q.broker.walking.LoadOrStore(q.queue, struct{}{})
		return !busy, nil
	})
}

// lockOnServer excludes the walks of other processes with an exclusive queue, which the server deletes
// when the walk's connection ends. A walk that may not declare the queue continues without the lock.
func (w *walk) lockOnServer(ctx context.Context, at *declarer) error {
	name := w.queue + lockSuffix
	if len(name) > maxShort {
		return nil
	}
	return awaitTurn(ctx, func() (bool, error) {
		err := at.do(ctx, func(ch *amqp.Channel) error {
			_, err := ch.QueueDeclare(name, false, false, true, false, amqp.Table{"x-queue-type": Classic.String()})
			return err
		})
		reply, ok := errors.AsType[*amqp.Error](err)
		if !ok || !reply.Server || isHard(reply.Code) {
			return err == nil, err
		}
		busy := reply.Code == amqp.ResourceLocked || reply.Code == amqp.NotFound // the latter while it is deleted
		return !busy, nil
	})
}
