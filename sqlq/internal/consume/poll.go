package consume

import (
	"context"
	"encoding/json"
	"math/rand/v2"
	"slices"
	"sync"
	"time"
	"unicode/utf8"

	"github.com/settlemq/settle/internal/ctxtime"
	"github.com/settlemq/settle/internal/outage"
	"github.com/settlemq/settle/internal/sqlcall"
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
	if s.claims.excluder.active() {
		s.sleeper.standby.activate() // its claims are empty because of a limit
		return pollEmpty, s.idleExcluding(ctx)
	}
	if s.poller != nil {
		s.poller.set(s, true)
		defer s.poller.set(s, false)
	}
	rest := s.lull.left()
	covered := rest > 0 && s.poller != nil && s.shared.listening() && s.sleeper.standby.hears()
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
			return pollEmpty, s.receiveError(ctx, "polling for the next due row", err)
		}
		s.sleeper.polled(time.Since(began))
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
			wait = s.queue.DB.pollInterval(s.shared)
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
		if time.Since(began) >= slowPoll {
			s.claims.readLevels(ctx)
		}
		told, err := s.sleeper.sleep(ctx, s.stopped, until)
		if told || timely && !time.Now().Before(until) || err != nil {
			return pollEmpty, err
		}
		tried = false
	}
}

// due returns when the next row is claimable, and when the next delayed row is, or never. With all,
// it ignores the cursor.
func (s *consumer) due(ctx context.Context, all bool) (next, later time.Duration, err error) {
	v := s.values()
	in := s.claims.scope()
	v.Among = in.ids
	look := in.scan(&s.cursor, in.Due)
	if s.cursor.checks() || all || s.sleeper.expects(s.queue.DB.Poll) {
		look.from = nil // an expected row may sort before rows that were already claimed
	}
	look.bind(&v)
	var at [2]*int64
	ctx, cancel := s.callContext(ctx)
	defer cancel()
	ctx, end := s.turnIfQuiet(ctx, callTimeout)
	defer end()
	defer s.activity.polled.Store(true)
	found, err := driver.QueryOne(sqlcall.Poll(ctx), s.queue.DB.DB, in.Due.SQL, in.Due.Args(&v), &at[0], &at[1])
	if err != nil || !found {
		return never, never, err
	}
	after := func(us *int64) time.Duration {
		if us == nil {
			return never
		}
		return time.Duration(min(*us, int64(time.Hour/time.Microsecond))) * time.Microsecond
	}
	return after(at[0]), after(at[1]), nil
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
	// notifiedPoll is the poll interval of an empty table while notifications work.
	notifiedPoll = 5 * time.Second
	// notifyHorizon is the delay from which a row is not announced, because regular polls find it
	// in time.
	notifyHorizon = notifiedPoll + time.Second
	// fastPollWindow is how long polling stays at Poll after a poll found a row without a
	// notification.
	fastPollWindow = time.Minute
)

// pollInterval returns the time until the next poll of an empty table.
func (db *Database) pollInterval(shared *Shared) time.Duration {
	if !shared.listening() || time.Since(time.Unix(0, db.unannounced.Load())) < fastPollWindow {
		return db.Poll
	}
	return max(db.Poll, notifiedPoll)
}

// noteUnannounced records that a poll found a row without a notification, which shows that some
// publishers do not notify.
func (db *Database) noteUnannounced(shared *Shared) {
	if shared.listening() {
		db.unannounced.Store(time.Now().UnixNano())
	}
}

// tablePollers poll each table on behalf of all its idle queues, with one statement per table and
// Poll. A queue with a row that is due or nearly due then polls by itself.
type tablePollers struct {
	mu     sync.Mutex // guards the fields below; acquired before a tablePoller's
	tables map[string]*tablePoller
}

// tablePoller polls for the consumers of one table whose queues fit into one statement.
type tablePoller struct {
	db     *Database
	shared *Shared
	ask    *schema.Statement
	tasks  *tasks
	asked  chan struct{} // signalled by recheck

	revivedCheck outage.Check

	mu        sync.Mutex              // guards the fields below
	consumers map[*consumer]bool      // true if idle
	rechecks  map[*consumer]time.Time // the arguments of recheck
}

// join polls for c while it is idle, until leave is called. It returns nil if the table does not
// support polling many queues at once.
func (r *tablePollers) join(c *consumer) *tablePoller {
	ask := c.stmts.DueGroups
	if ask == nil || !utf8.ValidString(c.queue.Table.GroupValue) { // JSON encoding would alter the name
		return nil
	}
	if c.filtered && c.queue.DB.SessionsVary { // another tenant's poll would not see its rows
		return nil
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	one := r.tables[ask.SQL]
	if one == nil {
		one = &tablePoller{db: c.queue.DB, shared: c.shared, ask: ask, tasks: newTasks(context.Background()), consumers: make(map[*consumer]bool)}
		one.asked = make(chan struct{}, 1)
		one.rechecks = make(map[*consumer]time.Time)
		if r.tables == nil {
			r.tables = make(map[string]*tablePoller)
		}
		r.tables[ask.SQL] = one
		one.tasks.start(one.run)
		one.tasks.start(one.runRechecks)
		one.tasks.start(one.watchRevived)
	}
	one.mu.Lock()
	one.consumers[c] = false
	one.mu.Unlock()
	return one
}

// leave stops polling for c. The last consumer of a poller waits for its running query, and reports
// false if ctx ends first.
func (r *tablePollers) leave(ctx context.Context, c *consumer) bool {
	if c.poller == nil || !r.remove(c) {
		return true
	}
	c.poller.tasks.stop()
	return c.poller.tasks.wait(ctx)
}

// remove removes c from its poller, and reports whether it was the last.
func (r *tablePollers) remove(c *consumer) (last bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	c.poller.mu.Lock()
	defer c.poller.mu.Unlock()
	delete(c.poller.consumers, c)
	delete(c.poller.rechecks, c)
	last = len(c.poller.consumers) == 0
	if last && r.tables[c.poller.ask.SQL] == c.poller {
		delete(r.tables, c.poller.ask.SQL)
	}
	return last
}

// set records whether c is idle.
func (r *tablePoller) set(c *consumer, idle bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if _, joined := r.consumers[c]; joined { // a Receive may return after Close
		r.consumers[c] = idle
	}
}

// idle returns the idle consumers.
func (r *tablePoller) idle() (all []*consumer) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for c, idle := range r.consumers {
		if idle {
			all = append(all, c)
		}
	}
	return all
}

func (r *tablePoller) run(ctx context.Context) {
	ticker := time.NewTicker(r.db.Poll)
	defer ticker.Stop()
	looked := time.Now()
	tidied := time.Now()
	missed := r.shared.missed.next()
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
			if time.Since(looked) < r.db.pollInterval(r.shared)-r.db.Poll/2 { // a tick may be slightly early
				continue
			}
		case <-missed:
			missed = r.shared.missed.next() // subscribe before polling
		}
		idle := r.idle()
		rest := r.db.pollInterval(r.shared)
		stirring := r.dueConsumers(idle, rest, func(group string) string { return group })
		if time.Since(tidied) >= expireAfter*r.db.Poll { // consumers delete expired key holds before they poll
			tidied = time.Now()
			holding := slices.DeleteFunc(slices.Clone(idle), func(c *consumer) bool { return c.stmts.Expire == nil })
			stirring = append(stirring, r.dueConsumers(holding, 0, schema.HoldGroup)...)
			endBlindSessions(idle)
		}
		for _, c := range stirring {
			c.sleeper.pollNow()
		}
		looked = time.Now()
	}
}

// recheck polls for a consumer within standbyPoll, and keeps doing so until the given time.
func (r *tablePoller) recheck(c *consumer, until time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if _, joined := r.consumers[c]; joined && until.After(r.rechecks[c]) {
		r.rechecks[c] = until
	}
	select {
	case r.asked <- struct{}{}:
	default:
	}
}

// takeRechecks returns the consumers to poll for, and reports whether any need a further poll.
func (r *tablePoller) takeRechecks() (all []*consumer, again bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for c, until := range r.rechecks {
		all = append(all, c)
		if time.Now().After(until) {
			delete(r.rechecks, c)
		}
	}
	return all, len(r.rechecks) > 0
}

// runRechecks serves recheck until ctx ends. The jitter spreads the polls of the processes.
func (r *tablePoller) runRechecks(ctx context.Context) {
	for {
		select {
		case <-r.asked:
		case <-ctx.Done():
			return
		}
		for again := true; again && ctxtime.Sleep(ctx, standbyPoll-rand.N(standbyPoll/5)); {
			var waiting []*consumer
			waiting, again = r.takeRechecks()
			horizon := min(r.db.pollInterval(r.shared), notifiedPoll)
			for _, c := range r.dueConsumers(waiting, horizon, func(group string) string { return group }) {
				c.sleeper.pollNow()
			}
		}
	}
}

// dueConsumers returns the consumers with a row that is due before the next poll ends. of maps a
// consumer's group to the group to check. If the query fails or times out, it returns all
// consumers, so that each polls and sees the error. If the database does not respond, it returns
// only one.
func (r *tablePoller) dueConsumers(idle []*consumer, rest time.Duration, of func(group string) string) (all []*consumer) {
	if len(idle) == 0 {
		return nil
	}
	names := make([]string, len(idle))
	for i, c := range idle {
		names[i] = of(c.queue.Table.GroupValue)
	}
	groups, _ := json.Marshal(names) // strings cannot fail to encode
	// Stopping the poller does not cancel the query, which could cost a connection. All consumers
	// see the same rows, so the context values of any will do.
	ctx, end := Housekeeping(idle[0].background, r.db, driver.Poll, PingTimeout)
	defer end()
	vs := schema.Values{Now: time.Now().UnixMicro(), Delay: schema.Micros(rest + min(rest, time.Second)), Groups: string(groups)}
	found, err := r.poll(ctx, &vs)
	switch {
	case err != nil && ctx.Err() == nil && !r.db.Answered(err):
		return idle[:1]
	case err != nil:
		group := idle[0].operation("poll").Failed(len(idle), err)
		for _, c := range idle {
			c.failedPoll.Store(group)
		}
		return idle
	}
	for _, n := range found {
		at, ok := n.(int64)
		if !ok {
			return idle
		}
		all = append(all, idle[at])
	}
	return all
}

// poll queries the table. With notifications, polls are so rare that the pool would ping before
// each one, so the poll itself serves as the ping.
func (r *tablePoller) poll(ctx context.Context, vs *schema.Values) ([]any, error) {
	ctx = sqlcall.Poll(ctx)
	if r.shared.listening() {
		found, err := r.ask.Column(context.WithValue(ctx, driver.RepeatedKey{}, true), r.db.DB, vs)
		if err == nil || ctx.Err() != nil {
			return found, err
		}
	}
	return r.ask.Column(ctx, r.db.DB, vs)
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
	vs.Limit = expireRows
	var n int64
	err := s.run.run(ctx, func(ex driver.Execer) (err error) {
		n, err = s.stmts.Expire.Exec(s.statementContext(ctx), ex, &vs)
		return err
	})
	s.expiryFailures.Warn(s.source, "Deleting expired unique keys keeps failing.", err)
	if err == nil && n == expireRows { // there may be more, so the next call continues
		s.expired.Store(last)
	}
}
