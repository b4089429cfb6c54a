package consume

import (
	"context"
	"sync"
	"time"

	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// pollResult is the reason why a consumer stopped waiting for rows.
type pollResult uint8

const (
	pollEmpty       pollResult = iota // no row was seen
	pollDue                           // a row appeared due
	pollUnannounced                   // a row appeared due without a notification
)

// idle waits until a claim may find a row: the next row is due, a wake-up arrives, or a poll finds
// a row. It only reads while waiting: once per Poll or when the table poller asks, and a few more
// times after a transaction published. tried reports that the last claim missed a row that appeared
// due.
func (s *consumer) idle(ctx context.Context, tried bool) (pollResult, error) {
	looks, err := s.idleWait.enter(ctx, s.stopped)
	for !looks && err == nil && s.lull.left() > 0 {
		looks, err = s.idleWait.enter(ctx, s.stopped)
	}
	if !looks || err != nil {
		return pollEmpty, err
	}
	defer s.idleWait.leave()
	defer s.lull.awake()
	begins := s.beginsIdle.Swap(false)
	if s.claims.picker.Excluding() {
		s.sleeper.standby.activate() // its claims are empty because of a limit
		return pollEmpty, s.idleExcluding(ctx)
	}
	if s.poller != nil {
		s.poller.set(s, true)
		defer s.poller.set(s, false)
	}
	rest := s.lull.left()
	covered := rest > 0 && s.poller != nil && s.shared.listening() && s.sleeper.standby.hears()
	if begins {
		covered = true
		rest = never
	}
	if covered { // new rows are announced, and the shared poll finds the others
		s.poller.recheck(s, time.Now())
		rest = max(rest, s.cursor.untilFullScan())
	}
	if wait := min(rest, s.sleeper.untilDue()); wait > 0 {
		woken, err := s.sleeper.sleep(ctx, s.stopped, time.Now().Add(wait))
		if woken {
			s.sleeper.clear() // or the next receiver would answer the same wake-up
		}
		if woken || err != nil || s.cursor.untilFullScan() == 0 {
			return pollEmpty, err
		}
		tried = false
	}
	for slept := covered; ; slept = true {
		s.expire(ctx)
		s.convertTimes(ctx)
		if s.visibilityCheckDue() {
			endBlindSessions([]*consumer{s})
		}
		began := time.Now()
		var next, later time.Duration
		s.sleeper.forgetDue()
		s.failedPoll.Swap(nil).RepeatPart(func() bool {
			next, later, err = s.due(ctx, slept)
			return err == nil
		})
		if err != nil {
			return pollEmpty, s.receiveError(ctx, "polling for the next due row", began, err)
		}
		took := time.Since(began)
		s.sleeper.polled(took)
		s.levels.sufficed.Store(took < slowScan) // unlike a claim's time, this includes no commit
		if later != never {
			s.sleeper.noteDue(time.Now().Add(later))
		}
		if next <= 0 && !tried { // if it cannot be claimed, the next poll follows after Poll
			if s.claimsAllDue() { // otherwise it may be a locked or blocked row
				s.sleeper.sawRow(began)
			}
			if slept && !s.sleeper.standby.hears() && !s.sleeper.expects(s.queue.DB.Poll) {
				return pollUnannounced, nil
			}
			return pollDue, nil
		}
		if next <= 0 && s.layout.FIFO { // the row waits for its key, so no other consumer has won it
			s.sleeper.standby.activate()
		}
		wait := never
		timely := false
		if s.poller == nil {
			wait = s.shared.pollInterval(s.queue.DB)
		}
		if later < wait {
			wait = later
			timely = true
		}
		if blind := s.cursor.untilFullScan(); blind < wait {
			wait = blind
			timely = true
		}
		if again := s.quarantine.next(); again < wait {
			wait = again
			timely = true
		}
		until := time.Now().Add(wait)
		if took >= slowScan {
			s.claims.readLevels(ctx)
		}
		told, err := s.sleeper.sleep(ctx, s.stopped, until)
		if told || timely && !time.Now().Before(until) || err != nil {
			return pollEmpty, err
		}
		tried = false
	}
}

// idleWait is where a session's receivers wait while the queue is empty. One receiver polls for
// all, so the cost of an idle queue does not depend on their number. A receiver that finds a row
// wakes the next.
type idleWait struct {
	mu      sync.Mutex // guards the fields below
	polling bool
	waiting []chan struct{}
}

// enter makes the caller the poller, or waits until it is woken, and reports which. leave ends
// polling.
func (l *idleWait) enter(ctx context.Context, stop <-chan struct{}) (looks bool, err error) {
	l.mu.Lock()
	if !l.polling {
		l.polling = true
		l.mu.Unlock()
		return true, nil
	}
	turn := make(chan struct{})
	l.waiting = append(l.waiting, turn)
	l.mu.Unlock()
	select {
	case <-turn:
		return false, nil
	case <-ctx.Done():
		err = ctx.Err()
	case <-stop:
		err = errStopped
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	for i, w := range l.waiting {
		if w == turn {
			l.waiting = append(l.waiting[:i], l.waiting[i+1:]...)
			return false, err
		}
	}
	l.next() // pass on the wake-up that this receiver got
	return false, err
}

// unlessPolling calls do unless a receiver is polling. No receiver starts polling during the call.
func (l *idleWait) unlessPolling(do func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.polling {
		do()
	}
}

func (l *idleWait) leave() {
	l.mu.Lock()
	l.polling = false
	l.mu.Unlock()
}

// passOn wakes one waiting receiver.
func (l *idleWait) passOn() {
	l.mu.Lock()
	l.next()
	l.mu.Unlock()
}

// next wakes the first waiting receiver. The caller holds mu.
func (l *idleWait) next() {
	if len(l.waiting) > 0 {
		close(l.waiting[0])
		l.waiting = l.waiting[1:]
	}
}

const (
	// fastPollWindow is how long polling stays at Poll after a poll found a row without a
	// notification.
	fastPollWindow = time.Minute
)

// pollInterval returns the time until the next poll of an empty table.
func (s *registry) pollInterval(db *database.Database) time.Duration {
	if !s.listening() || time.Since(time.Unix(0, s.unannounced.Load())) < fastPollWindow {
		return db.Poll
	}
	return max(db.Poll, database.NotifiedPoll)
}

// noteUnannounced records that a poll found a row without a notification, which shows that some
// publishers do not notify.
func (s *registry) noteUnannounced() {
	if s.listening() {
		s.unannounced.Store(time.Now().UnixNano())
	}
}

const (
	expireAfter = 120    // in multiples of Poll
	expireRows  = 10_000 // per statement
)

// expire periodically deletes the queue's expired key holds. A failure is listed as a problem, and
// left to the next run.
func (s *core) expire(ctx context.Context) {
	if s.stmts.Expire == nil {
		return
	}
	last := s.expired.Load()
	now := int64(s.now())
	if now-last < int64(s.queue.DB.Poll)*expireAfter || !s.expired.CompareAndSwap(last, now) {
		return
	}
	ctx, cancel := s.callContext(ctx)
	defer cancel()
	vs := s.values()
	vs.Unique = &schema.UniqueKey{Group: schema.HoldGroup(s.queue.Table.GroupValue)}
	var err error
	more := true
	for began := time.Now(); more && time.Since(began) < time.Second; { // claims wait meanwhile
		vs.Limit = int64(s.expirySize.Rows(expireRows))
		var n int64
		n, err = s.expirySize.Measure(func() (n int64, err error) {
			err = s.run.run(ctx, func(ex driver.Execer) (err error) {
				n, err = s.stmts.Expire.Exec(s.statementContext(ctx), ex, &vs)
				return err
			})
			return n, err
		})
		more = err == nil && n == vs.Limit
	}
	s.expiryFailures.Warn(s.source, "Deleting expired unique keys keeps failing.", err)
	if more { // the next call continues
		s.expired.Store(last)
	}
}
