package main

import (
	"context"
	"fmt"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle"
)

// This file has the settle.Runtime runs that the parts share.

// untilAcknowledged is a run of a settle.Runtime until n messages are acknowledged.
func untilAcknowledged(n int, register func(*settle.Runtime), end func()) run {
	return run{
		do: func(ctx context.Context) error {
			counter := &acknowledged{left: int64(n), all: make(chan struct{})}
			rt := settle.Runtime{Logger: slog.New(slog.DiscardHandler), Observer: counter}
			register(&rt)
			ctx, cancel := context.WithCancel(ctx)
			defer cancel()
			go func() {
				select {
				case <-counter.all:
				case <-ctx.Done():
				}
				cancel()
			}()
			if err := rt.Run(ctx); err != nil {
				return err
			}
			if left := atomic.LoadInt64(&counter.left); left > 0 {
				return fmt.Errorf("%d messages were not settled", left)
			}
			return nil
		},
		end: end,
	}
}

// plainRun is a run that acks all n messages of a source with an empty handler.
func plainRun(n int, source settle.Source, options settle.Options, end func()) run {
	return run{do: func(ctx context.Context) error { return drain(ctx, new(settle.Runtime), n, source, options, 0) }, end: end}
}

// drain runs rt until it has acked all n messages of a source, with a handler that sleeps for takes.
// The handler counts, because an Observer would cost two clock readings per message that the other
// contestants do not pay. Run returns when the handled messages are settled.
func drain(ctx context.Context, rt *settle.Runtime, n int, source settle.Source, options settle.Options, takes time.Duration) error {
	return drainWith(ctx, rt, n, source, options, func(context.Context) error {
		time.Sleep(takes)
		return nil
	})
}

// drainWith is drain with a handler that calls work. An error of work ends the run.
func drainWith(ctx context.Context, rt *settle.Runtime, n int, source settle.Source, options settle.Options, work func(context.Context) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	var handled atomic.Int64
	received := startClock(ctx)
	rt.Logger = slog.New(slog.DiscardHandler)
	rt.Handle(source, func(ctx context.Context, _ *settle.Delivery) settle.Outcome {
		received()
		if err := work(ctx); err != nil {
			cancel(err)
			return settle.Retry(err)
		}
		if handled.Add(1) == int64(n) {
			cancel(nil)
		}
		return settle.Ack()
	}, options)
	if err := rt.Run(ctx); err != nil {
		return err
	}
	if got := handled.Load(); got != int64(n) {
		return fmt.Errorf("the handler ran %d times for %d messages: %w", got, n, context.Cause(ctx))
	}
	return nil
}

// acknowledged counts settled deliveries. A run ends when all are settled.
type acknowledged struct {
	left int64
	all  chan struct{}
}

func (a *acknowledged) Received(ctx context.Context, _ *settle.Delivery) context.Context { return ctx }
func (a *acknowledged) Noticed(settle.Notice)                                            {}
func (a *acknowledged) Settled(_ context.Context, s settle.Settled) {
	if s.Err == nil && s.Verdict.Action == settle.ActionAck && atomic.AddInt64(&a.left, -1) == 0 {
		close(a.all)
	}
}
