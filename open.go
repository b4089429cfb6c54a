package settle

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/settlemq/settle/internal/ctxtime"
)

// This file opens the sessions of a subscription: at the start, and after a loss or a pause.

const (
	reopenBackoff    = 100 * time.Millisecond
	maxReopenBackoff = 500 * time.Millisecond // short, so that consuming resumes soon after an outage
	maxConfigBackoff = 10 * time.Second       // after a ConfigError
)

// open opens a session, retrying until ctx ends. At the start, and with FailFast, it returns a
// fatal ConfigError immediately.
func (sub *Subscription) open(ctx context.Context, starting bool) (*session, error) {
	began := time.Now()
	var previous error // the error of the previous attempt
	for failures := 0; ; {
		reg := sub.reg
		sink := &noticeSink{sub: sub}
		reg.Notify = sink.notify
		reg.Withdraw = (*Delivery).withdraw
		c, err := openBounded(ctx, sub.source, reg)
		if err == nil {
			s := newSession(sub, c)
			sink.attach(s)
			if err = sub.checkSession(s); err == nil {
				opened := Notice{Kind: NoticeOpened}
				if !starting {
					opened.Delay = time.Since(began)
				}
				sub.setState(StateOpen, s, nil)
				sub.notify(opened, true)
				return s, nil
			}
			err = errors.Join(err, s.close())
		}
		if isFatalConfigError(err) && (starting || sub.failFast) {
			return nil, err
		}
		if previous != nil && deadlinePassed(ctx) && err.Error() != previous.Error() { // err may only be the timeout
			err = fmt.Errorf("%w; last attempt: %w", previous, err)
		}
		previous = err
		failures++
		if starting {
			sub.setState(StateOpening, nil, err)
		} else {
			sub.setState(StateLost, nil, err)
		}
		ctxtime.Sleep(ctx, sub.reportOpenFailure(ctx, err, failures, starting))
		if ctx.Err() != nil {
			return nil, fmt.Errorf("opening: %w", err)
		}
	}
}

// deadlinePassed reports whether the deadline of ctx has passed. A dial can time out just before
// ctx.Err() is set.
func deadlinePassed(ctx context.Context) bool {
	deadline, has := ctx.Deadline()
	return has && !time.Now().Before(deadline)
}

// reopen opens the next session. shortLived is the number of consecutive sessions that were lost
// soon after opening. It gives up without an error when ctx ends or pauseChanged is closed, and
// returns an error only with FailFast.
func (sub *Subscription) reopen(ctx context.Context, pauseChanged <-chan struct{}, shortLived int) (*session, error) {
	opening, cancel := cancelOnClose(ctx, pauseChanged)
	defer cancel()
	if shortLived > 0 { // the next session will probably fail too
		ctxtime.Sleep(opening, backoffDelay(reopenBackoff, maxBackoff, shortLived))
	}
	s, err := sub.open(opening, false)
	if opening.Err() != nil {
		return s, nil
	}
	return s, err
}

// reportOpenFailure reports a failed Open and returns the backoff before the next attempt. The loss
// of a session is already logged, so after the start only a ConfigError is logged.
func (sub *Subscription) reportOpenFailure(ctx context.Context, err error, failures int, starting bool) time.Duration {
	if errors.Is(ctx.Err(), context.Canceled) {
		return 0 // after a stop, there is no retry to announce
	}
	var config *ConfigError
	if !errors.As(err, &config) {
		sub.notify(Notice{Kind: NoticeReopening, Err: err}, failures == 1 && starting)
		return backoffDelay(reopenBackoff, maxReopenBackoff, failures)
	}
	sub.reportConfigError(Notice{Kind: NoticeFailed, Err: err}, config.Error())
	return backoffDelay(reopenBackoff, maxConfigBackoff, failures)
}

// reportConfigError reports that the server rejects the source's configuration. Observers get every
// notice. Each reason is logged at most once a minute.
func (sub *Subscription) reportConfigError(n Notice, reason string) {
	_, log := sub.rejections.add(reason, 1)
	sub.notify(n, log)
}

// checkSession returns a ConfigError if the traits of s conflict with the subscription's options.
func (sub *Subscription) checkSession(s *session) error {
	if !s.traits.Whole || sub.lanes.key == nil || s.traits.MaxReceive == 1 {
		return sub.checkBackoff(s.traits)
	}
	return &ConfigError{
		Source: sub.name, Setting: "Lane",
		Reason: "the source settles a batch as a unit, so two deliveries of one lane in a batch would deadlock",
		Fix:    "remove Lane, or use Handle instead of HandleBatch",
	}
}

// isFatalConfigError reports whether err wraps a ConfigError without MayPass.
func isFatalConfigError(err error) bool {
	switch e := err.(type) {
	case nil:
		return false
	case *ConfigError:
		return !e.MayPass
	case interface{ Unwrap() error }:
		return isFatalConfigError(e.Unwrap())
	case interface{ Unwrap() []error }:
		return slices.ContainsFunc(e.Unwrap(), isFatalConfigError)
	default:
		return false
	}
}

// openBounded calls Open, and waits at most closeTimeout longer once ctx has ended, so that a stuck
// source cannot hang the process. A consumer that Open returns after that is closed.
func openBounded(ctx context.Context, source Source, r Registration) (Consumer, error) {
	type opened struct {
		c   Consumer
		err error
	}
	result := make(chan opened, 1)
	go func() {
		c, err := source.Open(ctx, r)
		result <- opened{c, err}
	}()
	select {
	case o := <-result:
		return o.c, o.err
	case <-ctx.Done():
	}
	timer := time.NewTimer(closeTimeout)
	defer timer.Stop()
	select {
	case o := <-result:
		return o.c, o.err
	case <-timer.C:
	}
	go func() {
		if o := <-result; o.err == nil {
			late, cancel := context.WithTimeout(context.Background(), closeTimeout)
			defer cancel()
			_ = o.c.Close(late)
		}
	}()
	return nil, fmt.Errorf("Source.Open did not return: %w", ctx.Err())
}
