package engine

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/backoff"
)

// This file is about a database that lets rows be claimed, and none be acknowledged: a right that only that needs is gone, or a table that a trigger names. Handlers would go on with
// work whose end cannot be written, so nothing is claimed until it is back. What only a trigger needs for each row shows by the acknowledgements alone:
// none goes any more. Then one row is claimed at a time, with growing pauses, until one goes.

const (
	firstAckPause   = 100 * time.Millisecond // between two looks whether acknowledgements are taken again
	longestAckPause = 10 * time.Second
)

// takesNoAck reports whether err, of a settlement, is that of all acknowledgements, whatever the row.
func (s *settler) takesNoAck(ctx context.Context, err error) bool {
	if !s.ofSetUp(err) || s.tryAcks(ctx) == nil {
		return false
	}
	s.ackless.Store(true)
	return true
}

// ofSetUp reports whether the database has refused a statement, and may refuse it for every row. Who got no connection has been refused none.
func (s *settler) ofSetUp(err error) bool {
	answer, _ := s.queue.db.answer(err)
	return answer == SetUp && s.queue.db.Answered(err)
}

// tryAcks acknowledges no row, as a settlement would. It returns an error only if the database refuses that as it is set up.
func (s *settler) tryAcks(ctx context.Context) error {
	own := &s.layout.Statements
	if s.queue.db.OneWriter && s.transactional || len(own.Ack) > 0 || len(own.Drop) > 0 { // who asks may have the gate; they may do something without a row
		return nil
	}
	err := s.run.run(ctx, func(ex Execer) error {
		for _, e := range []event{eventAck, eventDrop} {
			for _, st := range s.texts.events[e] {
				vs := s.values()
				if _, err := st.exec(s.bound(ctx), ex, &vs); err != nil {
					return err
				}
			}
		}
		return nil
	})
	if !s.ofSetUp(err) {
		return nil
	}
	return err
}

// blameNoRow has deliveries kept, as those are that the database refuses, if it takes no acknowledgement at all.
func (s *consumer) blameNoRow(ctx context.Context, jobs []job) {
	asked, all := false, false
	for i := range jobs {
		j := &jobs[i]
		if a := j.s.Verdict.Action; a != settle.ActionAck && a != settle.ActionDrop {
			continue
		}
		if j.s.Err == nil {
			s.unacked.clear()
		}
		if j.s.Err == nil || !s.ofSetUp(j.s.Err) {
			continue
		}
		if !asked {
			asked, all = true, s.takesNoAck(ctx, j.s.Err)
		}
		if !all {
			if !isGone(j.s.Err) {
				s.unacked.add(j.row.id, j.s.Err)
			}
			continue
		}
		if !settle.IsRefused(j.s.Err) && !isGone(j.s.Err) && !settle.IsPermanent(j.s.Err) {
			_, reason := s.queue.db.answer(j.s.Err)
			j.s.Err = &settle.RefusedError{Reason: reason, Err: j.s.Err}
		}
	}
	if all {
		s.sleeper.look() // who waits for rows tells of it
	}
}

// waitForAcks waits until acknowledgements are taken, and tells meanwhile why they are not.
func (s *consumer) waitForAcks(ctx context.Context) error {
	for pause := firstAckPause; s.ackless.Load(); pause = backoff.Next(pause, longestAckPause) {
		call, cancel := s.patient(ctx)
		err := s.tryAcks(call)
		cancel()
		if err == nil {
			s.ackless.Store(false)
			s.unacked.clear()
			break
		}
		if none := s.claims.probe(ctx); s.queue.db.Answered(none) { // nor is any claimed
			return s.broken(ctx, "claiming rows", none)
		}
		err = refuseBecause(s.source, "database", "every ack is rejected, so no rows are claimed", "restore the privilege or object that the error names", s.queue.db.Dialect.Explain(s.source, err))
		s.reg.Notify(settle.Notice{Kind: settle.NoticeFailed, Err: err})
		select {
		case <-s.stopped:
			return errStopped
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(pause):
		}
	}
	return nil
}

// unacked are rows whose acknowledgements the database has refused as it may refuse every row's, since it took one last.
type unacked struct {
	some atomic.Bool // there are rows: who has none pays no more than a look at this

	mu    sync.Mutex // guards what follows
	ids   map[any]struct{}
	why   error // the last was refused
	next  time.Time
	pause time.Duration // from one claim that tries to the next; 0: none has
}

func (u *unacked) add(id any, why error) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.why = why
	if len(u.ids) == maxAlike {
		return
	}
	if u.ids == nil {
		u.ids = make(map[any]struct{})
	}
	u.ids[mapKey(id)] = struct{}{}
	u.some.Store(true)
}

func (u *unacked) clear() {
	if !u.some.Load() {
		return
	}
	u.mu.Lock()
	defer u.mu.Unlock()
	clear(u.ids)
	u.pause = 0
	u.some.Store(false)
}

// turn returns why no acknowledgement goes, nil if that is not so, and how long it is until one more row is tried: 0 for who is to do it.
func (u *unacked) turn() (wait time.Duration, why error) {
	if !u.some.Load() {
		return 0, nil
	}
	u.mu.Lock()
	defer u.mu.Unlock()
	if len(u.ids) < maxAlike {
		return 0, nil
	}
	if u.pause == 0 {
		u.pause = firstAckPause
		u.next = time.Now().Add(u.pause)
	}
	if wait = time.Until(u.next); wait <= 0 {
		u.pause = backoff.Next(u.pause, longestAckPause)
		u.next = time.Now().Add(u.pause)
	}
	return max(wait, 0), u.why
}

// trial returns how many rows a claim takes, of most that it may. While no acknowledgement goes that is one, after a wait in which it is told why.
func (s *consumer) trial(ctx context.Context, most int) (int, error) {
	for {
		wait, why := s.unacked.turn()
		if why == nil {
			return most, nil
		}
		if wait == 0 {
			return 1, nil
		}
		_, reason := s.queue.db.answer(why)
		config := refuse(s.source, "database", fmt.Sprintf("%d consecutive acks failed (%s), so rows are claimed one at a time", maxAlike, reason),
			"fix that cause or grant the missing privilege")
		config.Err = innermost(why)
		s.reg.Notify(settle.Notice{Kind: settle.NoticeFailed, Err: config})
		select {
		case <-s.stopped:
			return 0, errStopped
		case <-ctx.Done():
			return 0, ctx.Err()
		case <-time.After(min(wait, time.Second)):
		}
	}
}

// innermost is what the database said, without the row that it was said of.
func innermost(err error) error {
	for {
		inner := errors.Unwrap(err)
		if inner == nil {
			return err
		}
		err = inner
	}
}
