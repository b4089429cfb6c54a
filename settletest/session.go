package settletest

import (
	"context"
	"errors"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/util/ctxtime"
)

// session wraps a Consumer that a case calls directly, without a runtime. It lives until the case
// closes it or ends.
type session struct {
	c *testCase
	settle.Consumer
	traits settle.Traits
	closed bool
}

// registration returns the Registration that a runtime would pass for the case's queue.
func (c *testCase) registration() settle.Registration {
	return settle.Registration{
		Workers: 8, Prefetch: 32, Batch: 1,
		MaxAttempts: c.spec.MaxAttempts, DeadLetter: c.queue.DeadLetter,
		Logger: c.logger(), Notify: c.journal.Noticed,
	}
}

// session opens the queue's source, or ends the case.
func (c *testCase) session() *session {
	c.Helper()
	s, err := c.trySession(c.queue.Source, c.registration())
	if err != nil {
		c.fatal("Open returned %v", err)
	}
	return s
}

// trySession opens a source, and retries as the runtime does, because a source may not have noticed a
// severed connection yet. The session is closed at the latest when the case ends.
func (c *testCase) trySession(source settle.Source, r settle.Registration) (*session, error) {
	ctx, cancel := c.deadlineContext()
	defer cancel()
	consumer, err := source.Open(ctx, r)
	for err != nil && !errors.As(err, new(*settle.ConfigError)) && ctxtime.Sleep(ctx, 50*time.Millisecond) {
		consumer, err = source.Open(ctx, r)
	}
	if err != nil {
		return nil, err
	}
	s := &session{c: c, Consumer: consumer, traits: consumer.Traits()}
	c.Cleanup(func() {
		if !s.closed {
			ctx, cancel := c.deadlineContext()
			defer cancel()
			_ = s.Close(ctx)
		}
	})
	return s, nil
}

// receive waits for n deliveries, one at a time.
func (s *session) receive(n int) []*settle.Delivery {
	s.c.Helper()
	all, err := s.tryReceive(n)
	if len(all) < n {
		s.c.fatal("Receive brought %d of %s; its last error is %v", len(all), plural(n, "message"), err)
	}
	return all
}

// tryReceive is like receive, but does not fail if the session is lost or the deadline passes. It
// returns the deliveries so far and the last error.
func (s *session) tryReceive(n int) (all []*settle.Delivery, err error) {
	s.c.Helper()
	ctx, cancel := s.c.deadlineContext()
	defer cancel()
	for len(all) < n && ctx.Err() == nil {
		var buf [1]*settle.Delivery
		var got int
		got, err = s.Receive(ctx, buf[:])
		all = append(all, checkReceived(s.c, s.traits, buf[:], got)...)
		if isLost(err) {
			break
		}
		if err != nil {
			time.Sleep(time.Millisecond) // a transient error, which the runtime would also retry
		}
	}
	return all, err
}

// buffer returns a buffer for n deliveries, limited to Traits.MaxReceive.
func (s *session) buffer(n int) []*settle.Delivery {
	if most := s.traits.MaxReceive; most > 0 {
		n = min(n, most)
	}
	return make([]*settle.Delivery, n)
}

// receiveAsync calls Receive in a new goroutine and sends the deliveries on the returned channel.
func (s *session) receiveAsync(ctx context.Context, size int) <-chan []*settle.Delivery {
	result := make(chan []*settle.Delivery, 1)
	go func() {
		buf := s.buffer(size)
		n, _ := s.Receive(ctx, buf)
		result <- checkReceived(s.c, s.traits, buf, n)
	}()
	return result
}

// awaitReceive waits for the result of receiveAsync.
func (s *session) awaitReceive(result <-chan []*settle.Delivery, when string) []*settle.Delivery {
	s.c.Helper()
	timer := time.NewTimer(s.c.fixture.Deadline)
	defer timer.Stop()
	select {
	case got := <-result:
		return got
	case <-timer.C:
		s.c.fatal("Receive has not returned %v after %s", s.c.fixture.Deadline, when)
		return nil
	}
}

// settleLimit returns n, limited to Traits.MaxSettle.
func (s *session) settleLimit(n int) int {
	if s.traits.MaxSettle > 0 {
		return min(n, s.traits.MaxSettle)
	}
	return n
}

// settleAll settles a batch and returns it with its errors.
func (s *session) settleAll(batch ...settle.Settlement) []settle.Settlement {
	s.c.Helper()
	ctx, cancel := s.c.deadlineContext()
	defer cancel()
	s.Settle(ctx, batch)
	return batch
}

// settleWithRetry is like settleAll, but retries transient errors, such as those of a slow server,
// until the deadline. It retries them together, so that a source still fails if one message spoils a batch.
func (s *session) settleWithRetry(batch ...settle.Settlement) []settle.Settlement {
	s.c.Helper()
	s.settleAll(batch...)
	s.c.eventually(func() bool {
		var again []settle.Settlement
		var indexes []int
		for i, one := range batch {
			if isTransient(one.Err) {
				again = append(again, one)
				indexes = append(indexes, i)
			}
		}
		if len(again) == 0 {
			return true
		}
		for n, one := range s.settleAll(again...) {
			batch[indexes[n]].Err = one.Err
		}
		return false
	})
	return batch
}

// isTransient reports whether a failed settlement can be retried: the error is not specific to the
// message, and the session still holds the delivery.
func isTransient(err error) bool {
	over := isLost(err) || errors.Is(err, settle.ErrCancelled) || settle.IsPermanent(err)
	return err != nil && !over && !settle.IsRefused(err) && !errors.Is(err, errUnset)
}

// settle is like settleWithRetry, but ends the case if a settlement fails.
func (s *session) settle(batch ...settle.Settlement) {
	s.c.Helper()
	for i, done := range s.settleWithRetry(batch...) {
		if done.Err != nil {
			s.c.fatal("settlement %d of %d failed, the %v of %q: %v", i+1, len(batch), done.Verdict.Action, nameOf(done.Delivery.Body), done.Err)
		}
	}
}

// settleOne settles one delivery, without a retry, and returns the error.
func (s *session) settleOne(d *settle.Delivery, a settle.Action) error {
	s.c.Helper()
	return s.settleAll(settlement(d, a))[0].Err
}

// settlement returns a Settlement that applies a to d.
func settlement(d *settle.Delivery, a settle.Action) settle.Settlement {
	v := settle.Verdict{Action: a}
	if a != settle.ActionAck && a != settle.ActionRelease {
		v.Cause = errFault
	}
	return settle.Settlement{Delivery: d, Verdict: v}
}

// close closes the session and fails if Close ignores its deadline.
func (s *session) close() {
	s.c.Helper()
	s.closed = true
	ctx, cancel := s.c.deadlineContext()
	defer cancel()
	done := make(chan struct{})
	go func() {
		defer close(done)
		_ = s.Close(ctx) // closing a lost session may fail
	}()
	timer := time.NewTimer(2 * s.c.fixture.Deadline)
	defer timer.Stop()
	select {
	case <-done:
	case <-timer.C:
		s.c.violation(RuleClose, "Close has not returned %v after the end of its context", s.c.fixture.Deadline)
		s.c.FailNow()
	}
}

// stop calls Stop and ends the case if it fails.
func (s *session) stop() {
	s.c.Helper()
	ctx, cancel := s.c.deadlineContext()
	defer cancel()
	if err := s.Stop(ctx); err != nil {
		s.c.fatal("Stop returned %v", err)
	}
}

// end stops and closes the session, as a drain does.
func (s *session) end() {
	s.c.Helper()
	s.stop()
	s.close()
}
