package consume

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle/internal/util/backoff"
	"github.com/settlemq/settle/internal/util/ctxtime"
	"github.com/settlemq/settle/internal/util/outage"
	"github.com/settlemq/settle/sqlq/internal/admission"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file claims the rows of busy unique keys. A transaction that publishes a duplicate can lock the waiting
// row until it ends, and claims skip locked rows. If such transactions overlap, the row is never free. The rule
// is that a due row with a unique key which stays locked gets a claim of its own, which queues for the lock.

const (
	lockedRows = 64 // the most rows that a search takes from the front of the queue, and from listed claims
	// A search follows missesPerSearch claims that have missed a due row, or claimsPerSearch claims of any kind.
	// It follows any claim after maxSearchPause, and none within minSearchPause.
	missesPerSearch = 2
	claimsPerSearch = 20
	minSearchPause  = time.Second
	maxSearchPause  = 10 * time.Second
	lockedFor       = 250 * time.Millisecond // how long a row is left to the usual claims
	lockWait        = 5 * time.Second        // the longest wait for a lock
	workerLockWait  = 2 * time.Second        // the same for a claim that occupies a worker
	// A row whose wait has timed out is held by a long transaction. It is left alone for a growing pause.
	firstLockPause = 2 * time.Second
	maxLockPause   = 30 * time.Second
	offerTime      = 10 * time.Second // how long a row waits for an idle worker
	maxLockWaits   = 2                // concurrent waits on one pool
)

var lockedTask = outage.Task{Name: "claiming jobs whose unique key is busy", Effect: "they start once no transaction publishes their key"}

// lockWaits counts the claims that wait for a lock on a database.
type lockWaits struct{ atomic.Int32 }

// lockedClaims finds and claims such rows in the background, one at a time. It is safe for concurrent use. It is
// nil in a session whose rows no publisher can keep locked.
type lockedClaims struct {
	s                     *consumer
	keyed, unlocked, lock *schema.Statement // select rows in :among; see [newLockedClaims]
	searching             atomic.Bool
	offers                chan func(context.Context) []*row // each returns rows for a Receive
	offering              atomic.Bool                       // a sender is waiting on offers
	check                 outage.Check
	pauses                map[any]lockPause // by row; owned by the running search

	mu             sync.Mutex // guards the fields below
	claims, misses int        // since the last search
	searched       time.Time
	cost           time.Duration // of the last search's first query
}

type lockPause struct {
	timeouts int
	until    time.Time
}

// newLockedClaims compiles three queries for the due rows with a unique key: keyed takes no lock, unlocked skips
// locked rows, and lock waits for them. The caller sets the consumer.
func newLockedClaims(l *schema.Layout) (*lockedClaims, error) {
	if _, concurrent := schema.DialectOf(l).(schema.Server); !concurrent || l.Locked() || !l.Has(schema.RoleUnique) || l.Statements.Claim != "" {
		return nil, nil
	}
	waiting := l.Mine("t") + " AND t." + l.Q(schema.RoleUnique) + " IS NOT NULL"
	for _, r := range []schema.Role{schema.RoleRetryAfter, schema.RoleLockedUntil} {
		if l.Has(r) {
			waiting += fmt.Sprintf(" AND (t.%s > %s) IS NOT TRUE", l.Q(r), schema.DialectOf(l).Now(l.Column(r)))
		}
	}
	keyed := fmt.Sprintf("SELECT %s FROM %s WHERE %s AND (%s) IS TRUE", l.Out(schema.RoleID, "t"), schema.TableByID(l), l.Among("t"), waiting)
	all, err := schema.CompileAll(l, []string{keyed, keyed + " FOR UPDATE SKIP LOCKED", keyed + " FOR UPDATE"})
	if err != nil {
		return nil, err
	}
	return &lockedClaims{
		keyed: all[0], unlocked: all[1], lock: all[2],
		offers: make(chan func(context.Context) []*row), pauses: make(map[any]lockPause), searched: time.Now(),
	}, nil
}

// missed counts a claim that found no row although a poll had seen one.
func (c *lockedClaims) missed() { c.count(0, 1) }

// observe counts any claim.
func (c *lockedClaims) observe() { c.count(1, 0) }

// count adds to the counters, and starts a search if one is due.
func (c *lockedClaims) count(claims, misses int) {
	if c == nil {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.claims += claims
	c.misses += misses
	since := time.Since(c.searched)
	wanted := c.misses >= missesPerSearch || c.claims >= claimsPerSearch || since >= maxSearchPause && c.claims > 1
	if wanted && since >= max(minSearchPause, busyShare*c.cost) {
		c.claims = 0
		c.misses = 0
		c.searched = time.Now()
		c.s.tasks.startOne(&c.searching, func(ctx context.Context) { c.check.Record(ctx, c.s.reg.Logger, lockedTask, c.search(ctx)) })
	}
}

// search claims the rows that stay locked, until a wait times out. It leaves an outage to the usual claims.
func (c *lockedClaims) search(ctx context.Context) error {
	db := c.s.queue.DB
	ids, err := c.find(ctx)
	if err == nil {
		maps.DeleteFunc(c.pauses, func(key any, _ lockPause) bool {
			return !slices.ContainsFunc(ids, func(id any) bool { return schema.MapKey(id) == key })
		})
	}
	for i := 0; err == nil && i < len(ids); i++ {
		pause := c.pauses[schema.MapKey(ids[i])]
		if time.Now().Before(pause.until) {
			continue
		}
		if err = c.claim(ctx, ids[i]); err != nil && database.Blocked(db, err) {
			c.pauses[schema.MapKey(ids[i])] = lockPause{pause.timeouts + 1, time.Now().Add(backoff.Double(firstLockPause, maxLockPause, pause.timeouts))}
		}
	}
	if err != nil && (database.Blocked(db, err) || !db.Answered(err)) {
		return nil
	}
	return err
}

// find returns the due rows with a unique key that are locked, and that no claim has taken for lockedFor.
func (c *lockedClaims) find(ctx context.Context) ([]any, error) {
	s := c.s
	call, leave := database.Admit(ctx, s.queue.DB, admission.Chore, s.queue.Table.Name, database.CallTimeout)
	began := time.Now()
	ids, err := s.claims.peek(call, s.claims.scope(), lockedRows, false)
	leave()
	c.mu.Lock()
	c.cost = time.Since(began)
	c.mu.Unlock()
	if err == nil {
		ids, err = c.among(ctx, c.keyed, append(ids, s.claims.unclaimed.take()...))
	}
	if err != nil || len(ids) == 0 || !ctxtime.Sleep(ctx, lockedFor) {
		return nil, err
	}
	if ids, err = c.among(ctx, c.keyed, ids); err != nil {
		return nil, err
	}
	free, err := c.among(ctx, c.unlocked, ids)
	if len(free) > 0 { // a claim may have skipped them because of that query's locks
		s.sleeper.wakeAt(time.Now())
	}
	return slices.DeleteFunc(ids, func(id any) bool {
		return slices.ContainsFunc(free, func(other any) bool { return schema.MapKey(other) == schema.MapKey(id) })
	}), err
}

// among returns those of the ids that a query selects.
func (c *lockedClaims) among(ctx context.Context, query *schema.Statement, ids []any) (found []any, err error) {
	if len(ids) == 0 {
		return nil, nil
	}
	s := c.s
	ctx, leave := database.Admit(ctx, s.queue.DB, admission.Chore, s.queue.Table.Name, database.PingTimeout)
	defer leave()
	err = s.run.batch(ctx, func() []driver.Step {
		found = nil
		return []driver.Step{c.step(query, ids, &found)}
	})
	return found, err
}

func (c *lockedClaims) step(query *schema.Statement, ids []any, found *[]any) driver.Step {
	vs := c.s.values()
	vs.Among = c.s.queue.DB.Dialect.List(ids)
	return driver.Step{SQL: query.SQL, Args: query.Args(&vs), ByID: true, Rows: func(rows driver.Rows) error {
		for rows.Next() {
			var id any
			if err := rows.Scan(&id); err != nil {
				return err
			}
			*found = append(*found, id)
		}
		return nil
	}}
}

// claim waits for the lock of a row, and passes the row to a Receive.
func (c *lockedClaims) claim(ctx context.Context, id any) error {
	s := c.s
	// In these forms, a claim takes the connection of a worker. A Receive therefore runs it, for a worker that is idle.
	if s.rules.connections > 0 {
		result := make(chan error, 1)
		err := c.offer(ctx, func(ctx context.Context) []*row {
			rows, err := c.wait(ctx, id, workerLockWait)
			result <- err
			return rows
		})
		if err != nil {
			return err
		}
		return <-result
	}
	rows, err := c.wait(ctx, id, lockWait)
	if err != nil || len(rows) == 0 {
		return err
	}
	rows[0].prefetched.Store(true)
	err = c.offer(ctx, func(context.Context) []*row {
		rows[0].prefetched.Store(false)
		return rows
	})
	if err != nil && ctx.Err() == nil { // otherwise Close releases the row
		s.releaseWithheld(ctx, rows)
	}
	return err
}

// wait claims one row, and waits up to limit for its lock. It returns no row if too many claims are waiting.
func (c *lockedClaims) wait(ctx context.Context, id any, limit time.Duration) ([]*row, error) {
	s := c.s
	waits := database.StateOf[lockWaits](s.queue.DB)
	defer waits.Add(-1)
	if waits.Add(1) > maxLockWaits {
		return nil, nil
	}
	in, err := s.claims.these([]any{id})
	if err != nil {
		return nil, err
	}
	if s.span > 0 { // the lease may count from the start of the wait
		limit = min(limit, s.span/3)
	}
	// Like a call of the application, the claim waits for a lock that no other call needs. Its duration must
	// not count as a sign of a slow server or a locked table.
	call := s.call(admission.App)
	call.LockTimeout = limit
	in.waiting = &call
	in.first = append(in.first, c.step(c.lock, []any{id}, new([]any)))
	return s.holder.claim(driver.WithTimeLimit(ctx, limit), 1, in)
}

var errNoIdleWorker = errors.New("no worker has become idle")

// offer waits until a Receive calls get.
func (c *lockedClaims) offer(ctx context.Context, get func(context.Context) []*row) error {
	if err := stopError(ctx, c.s.stopped); err != nil {
		return err
	}
	c.offering.Store(true)
	defer c.offering.Store(false)
	c.s.sleeper.wakeAt(time.Now())
	select {
	case c.offers <- get:
		return nil
	case <-time.After(offerTime):
		return errNoIdleWorker
	case <-c.s.stopped:
		return errStopped
	case <-ctx.Done():
		return ctx.Err()
	}
}

// hasOffer reports whether take may return a row.
func (c *lockedClaims) hasOffer() bool { return c != nil && c.offering.Load() }

// take returns the row on offer, if there is one.
func (c *lockedClaims) take(ctx context.Context) []*row {
	if !c.hasOffer() {
		return nil
	}
	select {
	case get := <-c.offers:
		return get(ctx)
	default:
		return nil
	}
}

// unclaimedRows has the latest rows that the picker has chosen and their claim has not returned. They may be
// locked, and far from the front of the queue.
type unclaimedRows struct {
	mu  sync.Mutex // guards ids
	ids []any
}

func (u *unclaimedRows) add(ids []any) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.ids = append(u.ids, ids...)
	u.ids = u.ids[max(0, len(u.ids)-lockedRows):]
}

func (u *unclaimedRows) take() []any {
	u.mu.Lock()
	defer u.mu.Unlock()
	ids := u.ids
	u.ids = nil
	return ids
}
