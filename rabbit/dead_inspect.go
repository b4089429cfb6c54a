package rabbit

import (
	"context"
	"errors"
	"fmt"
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
	// From 4.3 on headers count toward the size, and a copy has more of them than its original.
	if w.ch.server.atLeast(4, 3) && info.dropHeadLimit() == "x-max-length-bytes" && !w.query.AllowLoss {
		return w.refusal(errors.New("the copies are larger, and the queue drops its oldest messages at x-max-length-bytes"),
			"declare it with x-overflow reject-publish")
	}
	return w.checkCanMove(ctx)
}

// refusal returns the error for a walk whose copies cannot protect the messages.
func (w *walk) refusal(cause error, fix string) error {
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
