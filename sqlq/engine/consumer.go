package engine

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/settlemq/settle"
)

// consumer is one open consumer of a queue. It waits for rows and brings their settlements to the form's [holder].
type consumer struct {
	*session
	traits     settle.Traits
	sleeper    *sleeper
	leave      func() // has the sleeper told of nothing any more
	round      *round // looks at the table while there is nothing to do; nil: the consumer does so itself
	idleWait   idleWait
	statistics statistics
	settled    chan struct{} // a token once a row is no longer in work
	sawAt      time.Time     // when it last made sure that it sees the rows; of who idles
	enduring   chan struct{} // has a token while a receiver is in endures
	stopOnce   sync.Once
}

// Traits implements settle.Consumer.
func (s *consumer) Traits() settle.Traits { return s.traits }

// Receive implements settle.Consumer.
func (s *consumer) Receive(ctx context.Context, buf []*settle.Delivery) (int, error) {
	defer s.idleWait.passOn() // if there was one row there may be another, and somebody has to look
	s.analyze(ctx)
	for seen := nothing; ; {
		if err := intakeErr(ctx, s.stopped); err != nil {
			return 0, err
		}
		if err := s.waitForAcks(ctx); err != nil {
			return 0, err
		}
		if s.ackless.Load() { // it waited for something else that is needed before
			continue
		}
		most, err := s.trial(ctx, len(buf))
		if err != nil {
			return 0, err
		}
		s.expire(ctx)
		s.claims.readLevels(ctx)
		s.idleWait.unlessLooking(s.sleeper.clear) // who looks may not have seen yet what it is told of
		rows, err := s.claims.claim(ctx, most)
		s.statistics.claimed.Add(int64(len(rows)))
		if seen == untold && len(rows) > 0 {
			s.queue.db.found(s.shared)
		}
		if err == nil && len(rows) == 0 && seen != nothing {
			rows, err = s.claims.claimSuspects(ctx, most)
		}
		if err == nil && s.txs != nil && len(rows) > 0 {
			err = s.txs.beginTx(ctx, rows[0])
			if errors.Is(err, settle.ErrCancelled) { // since it was claimed
				continue
			}
			if err != nil {
				rows = nil
			}
		}
		if err != nil {
			if err = s.broken(ctx, "claiming rows", err); err != nil {
				return 0, err
			}
			continue
		}
		if len(rows) > 0 {
			for i, r := range rows {
				buf[i] = &r.Delivery
			}
			return len(rows), nil
		}
		s.reg.Notify(settle.Notice{Kind: settle.NoticeReceiving}) // the database has answered, and there is none
		if seen, err = s.idle(ctx, seen != nothing); err != nil {
			return 0, err
		}
	}
}

// broken is the error of a call by which Receive looks for rows; nil if it is to look again. A session that the database refuses as it is set
// up, whatever the row, is over once it has nothing in work: opening the next says what to do. So is one whose table has changed: the next
// one reads it anew.
func (s *consumer) broken(ctx context.Context, doing string, err error) error {
	limit := s.queue.db.mayPass(s.source, err)
	if limit != nil && s.worksOn(ctx) {
		s.reg.Notify(settle.Notice{Kind: settle.NoticeWeakened, Err: limit})
		return nil
	}
	cause := err
	err = fmt.Errorf("%s: %s: %w", s.source, doing, err)
	answer, _ := s.queue.db.Dialect.Answer(err)
	switch {
	case !s.queue.db.Dialect.Stale(err) && (answer != SetUp || s.claims.probe(ctx) == nil):
		return err
	case limit != nil && !s.work.empty(): // with the session it would lose what is done
		s.reg.Notify(settle.Notice{Kind: settle.NoticeFailed, Err: limit})
		return nil
	case s.endures(ctx, cause):
		return nil
	}
	return errors.Join(settle.ErrSessionLost, err)
}

// worksOn is for a receiver that gets no connection, because of a limit. It waits for a moment, and reports false if the session gets nothing done
// with those that it has.
func (s *consumer) worksOn(ctx context.Context) bool {
	select {
	case <-s.settled: // a connection may be free
	case <-s.stopped:
	case <-ctx.Done():
	case <-time.After(min(s.queue.db.Poll, time.Second)):
		return s.pins.inUse() || s.claims.probe(ctx) == nil
	}
	return true
}

// sight is what made a consumer end its wait for rows.
type sight uint8

const (
	nothing sight = iota // no row that was seen
	due                  // one that seemed due
	untold               // one that seemed due and that nobody had told of
)

// idle waits until a claim may find a row: until the next one is due, until
// somebody says that there is one, or until it is time to look again and one is there. While it
// waits it only reads: once a Poll, or when a round says so; and a few times more if a transaction has put a row there. tried says that
// a claim for a row that seemed due got none.
func (s *consumer) idle(ctx context.Context, tried bool) (sight, error) {
	looks, err := s.idleWait.enter(ctx, s.stopped)
	if !looks || err != nil {
		return nothing, err
	}
	defer s.idleWait.leave()
	if s.round != nil {
		s.round.set(s, true)
		defer s.round.set(s, false)
	}
	for slept := false; ; slept = true {
		s.expire(ctx)
		if s.looksAgain() {
			endUnseen([]*consumer{s})
		}
		began := time.Now()
		next, later, err := s.due(ctx, slept)
		if err != nil {
			return nothing, s.broken(ctx, "polling for the next due row", err)
		}
		if next <= 0 && !tried { // if it cannot be had, the next look comes a Poll later
			if slept && !s.sleeper.expects(s.queue.db.Poll) {
				return untold, nil
			}
			return due, nil
		}
		wait, timely := far, false
		if s.round == nil {
			wait = s.queue.db.rest(s.shared)
		}
		if later < wait {
			wait, timely = later, true
		}
		if blind := s.floor.blind(); blind < wait {
			wait, timely = blind, true
		}
		if again := s.quarantine.next(); again < wait {
			wait, timely = again, true
		}
		until := time.Now().Add(wait)
		if time.Since(began) >= slowLook {
			s.claims.readLevels(ctx)
		}
		told, err := s.sleeper.sleep(ctx, s.stopped, until)
		if told || timely && !time.Now().Before(until) || err != nil {
			return nothing, err
		}
		tried = false
	}
}

// due returns when the next row can be claimed, and when the next that cannot be
// yet; far if there is none. all: wherever it stands.
func (s *consumer) due(ctx context.Context, all bool) (next, later time.Duration, err error) {
	v, in := s.values(), s.claims.scope()
	v.among = in.ids
	look := in.look(&s.floor, in.due)
	if s.floor.checks() || all || s.sleeper.expects(s.queue.db.Poll) {
		look.from = nil // a row that is expected was put there before others that are claimed by now
	}
	look.bind(&v)
	var at [2]*int64
	ctx, cancel := s.patient(ctx)
	defer cancel()
	found, err := queryOne(ctx, s.queue.db.DB, in.due.sql, in.due.args(&v), &at[0], &at[1])
	if err != nil || !found {
		return far, far, err
	}
	after := func(us *int64) time.Duration {
		if us == nil {
			return far
		}
		return time.Duration(min(*us, int64(time.Hour/time.Microsecond))) * time.Microsecond
	}
	return after(at[0]), after(at[1]), nil
}

// Settle implements settle.Consumer.
func (s *consumer) Settle(ctx context.Context, batch []settle.Settlement) {
	back := s.accept(ctx, batch)
	jobs, lost := s.work.begin(ctx, s.core, batch)
	for _, r := range lost {
		s.holder.freed(r)
	}
	s.pace(jobs)
	s.readColumns(ctx, jobs)
	if s.txs != nil {
		s.txs.settle(ctx, jobs)
	} else {
		s.holder.settle(ctx, jobs)
	}
	s.blameNoRow(ctx, jobs)
	s.work.end(jobs)
	for i := range jobs {
		if jobs[i].s.Err == nil && !s.paces(&jobs[i]) {
			s.quarantine.forget(jobs[i].row.id)
		}
		if jobs[i].over {
			s.holder.freed(jobs[i].row)
			select {
			case s.settled <- struct{}{}:
			default:
			}
		}
	}
	s.wake(jobs)
	s.gaveBack(back)
}

// paces reports whether a row waits in this process alone: its table has no column for that.
func (s *consumer) paces(j *job) bool {
	return s.traits.Paces && j.s.Verdict.Action == settle.ActionRetry && j.s.Verdict.Delay > 0
}

// pace has the claims of this process step over such rows, from before anybody can have them.
func (s *consumer) pace(jobs []job) {
	for i := range jobs {
		if j := &jobs[i]; s.paces(j) && s.quarantine.rest(j.row.id, j.s.Verdict.Delay, s.reg.MaxParked) {
			s.reg.Notify(settle.Notice{Kind: settle.NoticeParkedFull})
		}
	}
}

// wake tells sleeping sessions of rows that settlements have set free, and of those that handlers published with them.
func (s *consumer) wake(jobs []job) {
	free, dead := far, false
	for i := range jobs {
		if err := jobs[i].s.Err; err != nil {
			if s.rules.unblocks && !s.layout.FIFO && wasPutOff(err) { // its lock is free for others of its name
				free = 0
			}
			continue
		}
		switch v := jobs[i].s.Verdict; v.Action {
		case settle.ActionAck, settle.ActionEvent:
			if h := jobs[i].row.handler; h != nil {
				h.committed(s.shared)
			}
		case settle.ActionRetry, settle.ActionRelease:
			s.floor.lower(jobs[i].row)
			free = min(free, max(v.Delay, 0))
		case settle.ActionDeadLetter:
			dead = true
		}
		if s.rules.unblocks { // the next of its line, which claims may have passed over
			s.floor.lower(jobs[i].row)
			free = 0
		}
	}
	if free != far {
		s.tell(free)
	}
	if dead && s.fixed.dead != "" && s.layout.dead == nil {
		key := s.queue.key
		key.group = s.fixed.dead
		s.shared.wake(key, 0)
	}
}

// tell has those look who can have a row that is free after the given time: this process first, and others if it takes no more.
func (s *consumer) tell(after time.Duration) {
	select {
	case <-s.stopped:
		s.shared.wake(s.queue.key, after)
	default:
		s.shared.hub.wake(s.queue.key, after)
	}
}

// Stop implements settle.Consumer. Receive keeps no row back, so nothing has to be released.
func (s *consumer) Stop(context.Context) error {
	s.stopOnce.Do(func() { close(s.stopped) })
	return nil
}

// Close implements settle.Consumer.
func (s *consumer) Close(ctx context.Context) error {
	_ = s.Stop(ctx)
	s.holder.close()
	err := s.giveBack(ctx)
	s.leave()
	s.queue.db.rounds.leave(s)
	err = errors.Join(err, s.run.close())
	return errors.Join(err, s.end())
}

// giveBack frees the rows that were never settled.
func (s *consumer) giveBack(ctx context.Context) error {
	left := s.work.left()
	if len(left) == 0 {
		return nil
	}
	for _, r := range left {
		if r.tx != nil {
			r.tx.abandon(ctx)
		}
	}
	err := s.holder.giveBack(ctx, left)
	s.tell(0)
	for _, r := range left {
		s.holder.freed(r)
	}
	if err != nil {
		return fmt.Errorf("%s: releasing %d rows: %w", s.source, len(left), err)
	}
	return nil
}
