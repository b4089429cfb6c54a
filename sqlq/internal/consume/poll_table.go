package consume

import (
	"context"
	"encoding/json"
	"math/rand/v2"
	"slices"
	"sync"
	"time"
	"unicode/utf8"

	"github.com/settlemq/settle/internal/hook"
	"github.com/settlemq/settle/internal/util/ctxtime"
	"github.com/settlemq/settle/sqlq/internal/admission"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// tablePollers poll each table on behalf of all its idle queues, with one statement per table and
// Poll. While notifications work, the interval is at least [database.NotifiedPoll]. The statement does not
// scan delayed rows. A queue with a row that is due or nearly due then polls by itself.
type tablePollers struct {
	mu     sync.Mutex // guards the fields below; acquired before a tablePoller's
	tables map[pollerKey]*tablePoller
}

// pollerKey identifies a poller. Several pools can share a [registry], such as those of one SQLite file.
type pollerKey struct {
	db  *database.Database
	sql string
}

// tablePoller polls for the consumers of one table whose queues fit into one statement.
type tablePoller struct {
	db     *database.Database
	shared *registry
	ask    *schema.Statement
	tasks  *tasks
	asked  chan struct{} // signalled by recheck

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
	key := pollerKey{c.queue.DB, ask.SQL}
	one := r.tables[key]
	if one == nil {
		one = &tablePoller{db: c.queue.DB, shared: c.shared, ask: ask, tasks: newTasks(context.Background()), consumers: make(map[*consumer]bool)}
		one.asked = make(chan struct{}, 1)
		one.rechecks = make(map[*consumer]time.Time)
		if r.tables == nil {
			r.tables = make(map[pollerKey]*tablePoller)
		}
		r.tables[key] = one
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
	if key := (pollerKey{c.poller.db, c.poller.ask.SQL}); last && r.tables[key] == c.poller {
		delete(r.tables, key)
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

// hasSeveral reports whether the poller serves more than one consumer.
func (r *tablePoller) hasSeveral() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return len(r.consumers) > 1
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
			if time.Since(looked) < r.shared.pollInterval(r.db)-r.db.Poll/2 { // a tick may be slightly early
				continue
			}
		case <-missed:
			missed = r.shared.missed.next() // subscribe before polling
		}
		idle := r.idle()
		rest := r.shared.pollInterval(r.db)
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
			horizon := min(r.shared.pollInterval(r.db), database.NotifiedPoll)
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
	ctx, end := database.Admit(idle[0].background, r.db, admission.Poll, idle[0].queue.Table.Name, database.PingTimeout)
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
	ctx = hook.SQLPoll(ctx)
	if r.shared.listening() {
		found, err := r.ask.Column(context.WithValue(ctx, driver.RepeatedKey{}, true), r.db.DB, vs)
		if err == nil || ctx.Err() != nil {
			return found, err
		}
	}
	return r.ask.Column(ctx, r.db.DB, vs)
}
