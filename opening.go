package settle

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/settlemq/settle/internal/ctxtime"
)

// This file is how a subscription gets a session, at the start and after each loss.

const (
	reopenBackoff = 100 * time.Millisecond
	maxReopen     = 500 * time.Millisecond // between tries to open: work goes on soon after a broker is back
	maxSetUpPause = 10 * time.Second       // between tries to open what the server refuses
)

// open opens a session, trying again until ctx ends. At the start, and with FailFast, it returns a
// refusal that does not pass by itself.
func (sub *Subscription) open(ctx context.Context, starting bool) (*session, error) {
	began := time.Now()
	var before error // of the try before this one
	for failures := 0; ; {
		asked, told := sub.reg, &ear{sub: sub}
		asked.Notify = told.notify
		c, err := openBounded(ctx, sub.source, asked)
		if err == nil {
			s := newSession(sub, c)
			told.attach(s)
			if err = sub.suits(s); err == nil {
				opened := Notice{Kind: NoticeOpened}
				if !starting {
					opened.Delay = time.Since(began)
				}
				sub.comes(StateOpen, s, nil)
				sub.notify(opened, true)
				return s, nil
			}
			err = errors.Join(err, s.close())
		}
		if isFinal(err) && (starting || sub.failFast) {
			return nil, err
		}
		if before != nil && isLate(ctx) && err.Error() != before.Error() { // it may say no more than that it was cut off
			err = fmt.Errorf("%w; last attempt: %w", before, err)
		}
		before = err
		failures++
		if starting {
			sub.comes(StateOpening, nil, err)
		} else {
			sub.comes(StateLost, nil, err)
		}
		ctxtime.Sleep(ctx, sub.notOpened(ctx, err, failures, starting))
		if ctx.Err() != nil {
			return nil, fmt.Errorf("opening: %w", err)
		}
	}
}

// isLate reports whether the deadline of ctx has come. A dial ends by that a moment before the context does.
func isLate(ctx context.Context) bool {
	deadline, has := ctx.Deadline()
	return has && !time.Now().Before(deadline)
}

// reopen opens the next session, after so many that were lost as soon as they opened. It returns none
// if ctx ends or turned closes meanwhile, and an error by FailFast alone.
func (sub *Subscription) reopen(ctx context.Context, turned <-chan struct{}, short int) (*session, error) {
	opening, cancel := endingWith(ctx, turned)
	defer cancel()
	if short > 0 { // what is lost as soon as it opens will be so again
		ctxtime.Sleep(opening, pause(reopenBackoff, maxBackoff, short))
	}
	s, err := sub.open(opening, false)
	if opening.Err() != nil {
		return s, nil
	}
	return s, err
}

// notOpened tells of an Open that failed and returns the pause before the next. A session that was
// lost has its line already, so that only a refusal has another.
func (sub *Subscription) notOpened(ctx context.Context, err error, failures int, starting bool) time.Duration {
	if errors.Is(ctx.Err(), context.Canceled) {
		return 0 // after a stop there is no next try to announce
	}
	var config *ConfigError
	if !errors.As(err, &config) {
		sub.notify(Notice{Kind: NoticeReopening, Err: err}, failures == 1 && starting)
		return pause(reopenBackoff, maxReopen, failures)
	}
	sub.refusedSetUp(Notice{Kind: NoticeFailed, Err: err}, config.Error())
	return pause(reopenBackoff, maxSetUpPause, failures)
}

// refusedSetUp tells that the server refuses the source as it is set up: aloud at once, and again once a minute at most.
func (sub *Subscription) refusedSetUp(n Notice, reason string) {
	_, loud := sub.refusals.add(reason, 1)
	sub.notify(n, loud)
}

// suits refuses a session that cannot serve the options of the registration.
func (sub *Subscription) suits(s *session) error {
	if !s.traits.Whole || sub.lanes.key == nil || s.traits.MaxReceive == 1 {
		return nil
	}
	return &ConfigError{
		Source: sub.name, Setting: "Lane",
		Reason: "the source settles a batch as a unit, so two deliveries of one lane in a batch would deadlock",
		Fix:    "remove Lane, or use Handle instead of HandleBatch",
	}
}

// isFinal reports whether err has a refusal that does not pass by itself.
func isFinal(err error) bool {
	switch e := err.(type) {
	case nil:
		return false
	case *ConfigError:
		return !e.MayPass
	case interface{ Unwrap() error }:
		return isFinal(e.Unwrap())
	case interface{ Unwrap() []error }:
		return slices.ContainsFunc(e.Unwrap(), isFinal)
	default:
		return false
	}
}

// openBounded calls Open and waits for it, but not for ever once ctx has ended:
// a source that does not return must not hang the service. What it opens later
// is closed.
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
