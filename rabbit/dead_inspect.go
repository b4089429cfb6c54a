package rabbit

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"strings"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
)

// This file decides how a walk reads its queue, and refuses a walk that could lose messages. It takes
// no message.

// inspect locks the queue, counts its messages and sets the walk's facts about it.
func (w *walk) inspect(ctx context.Context) error {
	at := w.broker.declarer(w.link)
	defer at.close()
	if err := w.lockOnServer(ctx, at); err != nil {
		return err
	}
	state, err := w.state(ctx, w.ch.do)
	if err != nil || state.Messages == 0 {
		return err
	}
	w.left = state.Messages
	w.hasConsumers = state.Consumers > 0

	kind, err := at.probeKind(ctx, w.queue)
	if err != nil {
		return err
	}
	if kind == streamKind {
		return errors.New("the queue is a stream; read it with a stream client")
	}
	var info queueInfo
	if kind != Quorum.String() || w.ch.server.atLeast(4, 3) {
		if info, err = at.probeQueue(ctx, w.queue); err != nil {
			return err
		}
	}
	if kind == "" && !info.guessed {
		kind = info.kind
	}
	// The server deletes an auto-delete queue with its messages when its last consumer ends.
	mayAutoDelete := kind != Quorum.String() && (info.kind == "" || info.autoDelete)
	w.useGet = mayAutoDelete && !w.hasConsumers
	w.quorum = kind != Classic.String()
	if !w.quorum {
		return nil
	}
	managed := w.readPolicy(ctx)
	if safe, err := w.requeueIsSafe(ctx, managed); safe || err != nil {
		return err
	}
	if err := w.checkByteLimit(ctx, at, &info, managed); err != nil {
		return err
	}
	return w.checkCanMove(ctx)
}

// readPolicy returns the queue with its effective policy, or nil if that is unknown.
func (w *walk) readPolicy(ctx context.Context) *managedQueue {
	api := w.broker.management
	if api == nil {
		return nil
	}
	reading, cancel := managementContext(ctx)
	defer cancel()
	queues, err := api.queues(reading, regexp.QuoteMeta(w.queue))
	api.health.Record(ctx, w.broker.logger, policyTask, err)
	w.policyErr = err
	if len(queues) != 1 || queues[0].Name != w.queue {
		return nil
	}
	return &queues[0]
}

// requeueIsSafe reports whether the walk needs no copies, because the queue has no delivery limit.
// Before 4.3 a requeue still costs a live message an attempt.
func (w *walk) requeueIsSafe(ctx context.Context, managed *managedQueue) (bool, error) {
	switch {
	case managed == nil || managed.hasDeliveryLimit(w.ch.server):
		return false, nil
	case !w.countsReturns():
		return true, nil
	case w.hasConsumers || w.query.AllowLive:
		return false, nil
	}
	live, err := w.CheckLive(ctx)
	return live == "", err
}

const (
	assumedLetterSize = 16 << 20 // the server's default max_message_size; AMQP does not report a queue's bytes
	copyGrowth        = 1 << 10  // bounds the headers that a copy adds
)

// checkByteLimit refuses the walk of a drop-head queue that may be near its byte limit. From 4.3 on
// headers count toward the size, and a copy has more of them than its original. publishMoves ends the
// walk if the estimate was too low.
func (w *walk) checkByteLimit(ctx context.Context, at *declarer, info *queueInfo, managed *managedQueue) error {
	limit := info.maxBytes
	drops := info.dropHeadLimit() == "x-max-length-bytes"
	if managed != nil {
		limit, drops = managed.limit("max-length-bytes")
		drops = drops && managed.dropsHead()
	}
	if !w.ch.server.atLeast(4, 3) || w.query.AllowLoss {
		return nil
	}
	if managed == nil && info.truncated && !drops && info.overflow != "reject-publish" {
		if plain, err := at.hasOnlyType(ctx, w.queue); plain || err != nil {
			return err
		}
		return w.refusal(errors.New("the copies are larger, and long queue and vhost names hide whether the queue has an x-max-length-bytes"),
			"use a queue with a shorter name")
	}
	if !drops {
		return nil
	}
	letters := int64(w.left)
	size := letters * assumedLetterSize
	if managed != nil {
		reading, cancel := managementContext(ctx)
		defer cancel()
		var measured []managedQueue
		measured, w.policyErr = w.broker.management.listQueues(reading, regexp.QuoteMeta(w.queue), true)
		if len(measured) == 1 {
			size = measured[0].Bytes + max(letters-measured[0].Messages, 0)*assumedLetterSize
		}
	}
	if size+letters*copyGrowth <= limit {
		return nil
	}
	return w.refusal(errors.New("the copies are larger, and the queue may be near its x-max-length-bytes, at which it drops its oldest messages"),
		"give it the overflow behaviour reject-publish")
}

// hasOnlyType reports whether a queue has none of the arguments that the server compares before its type,
// which include the length limits. A reply names the argument first, so a long queue name cannot hide it.
func (d *declarer) hasOnlyType(ctx context.Context, queue string) (bool, error) {
	err := d.do(ctx, func(ch *amqp.Channel) error {
		_, err := ch.QueueDeclare(queue, true, false, false, false, amqp.Table{"x-queue-type": invalidValue})
		return err
	})
	if reply, ok := errors.AsType[*amqp.Error](err); ok && reply.Code == amqp.PreconditionFailed {
		return strings.Contains(reply.Reason, "inequivalent arg 'x-queue-type'"), nil
	}
	return false, err
}

// refusal returns the error for a walk whose copies cannot protect the messages.
func (w *walk) refusal(cause error, fix string) error {
	switch {
	case w.broker.management == nil:
		fix += ", or set Config.ManagementURL if the queue has no delivery limit"
	case w.policyErr != nil:
		fix += fmt.Sprintf(", or make its policy readable (%v)", w.policyErr)
	}
	return fmt.Errorf("%s: %w: reading a quorum queue replaces messages with copies, so that its delivery limit drops none, but %w; %s, or set Filter.AllowLoss",
		w.Name(), deadletter.ErrMayLoseData, cause, fix)
}

// probeKind returns a queue's type, or "" if a long name truncated the reply. Unlike probeQueue it
// needs only the read permission. It asks for a consumer that no queue accepts: the argument is for
// streams only, and those also need a prefetch. The rejection names the type.
func (d *declarer) probeKind(ctx context.Context, queue string) (string, error) {
	err := d.do(ctx, func(ch *amqp.Channel) error {
		_, err := ch.Consume(queue, consumerTag, false, false, false, false, amqp.Table{"x-stream-offset": "next"})
		return err
	})
	reply, ok := errors.AsType[*amqp.Error](err)
	switch {
	case !ok || reply.Code != amqp.PreconditionFailed:
		return "", err
	case strings.Contains(reply.Reason, "' of queue type rabbit_classic"):
		return Classic.String(), nil
	case strings.Contains(reply.Reason, "' of queue type rabbit_quorum"):
		return Quorum.String(), nil
	case strings.Contains(reply.Reason, "- consumer prefetch count is not set"):
		return streamKind, nil
	}
	return "", nil
}

// checkCanMove sets w.mayMove if the server accepts an unroutable message on the default exchange.
// Otherwise it refuses the walk, unless the caller accepts the risk.
func (w *walk) checkCanMove(ctx context.Context) error {
	cause := settle.ErrBlocked
	if !w.broker.blocked() {
		probing, cancel := context.WithTimeout(ctx, copyTimeout)
		defer cancel()
		out := []outgoing{{}}
		w.copies.publish(probing, out, fromSource)
		cause = out[0].err
	}
	fix := "try again when the server accepts messages"
	if config, ok := errors.AsType[*settle.ConfigError](cause); ok {
		fix = config.Fix
		cause = errors.New(config.Reason)
	}
	switch {
	case cause == nil:
		w.mayMove = true
		return nil
	case ctx.Err() != nil:
		return context.Cause(ctx)
	case w.query.AllowLoss:
		return nil
	}
	return w.refusal(fmt.Errorf("publishing failed (%w)", cause), fix)
}
