package consume

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/internal/admission"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/inflight"
)

// pinned is a connection dedicated to the rows of one claim while any of them is in flight. It
// holds their locks or their handler's transaction.
type pinned struct {
	of   *pinnedSet
	conn driver.Conn
	// token grants its holder the use of the connection. A handler with a transaction uses the
	// connection without it; see handlerBegins.
	token chan struct{}

	// The following fields belong to the holder of the token.
	tx        driver.Tx      // nil if none is open
	txID      sql.NullString // identifies the transaction for Committed
	savepoint bool           // a savepoint follows the claim
	unsure    bool           // the last settlement may have committed
	kept      bool           // it held all the locks that it last released
	dead      error          // why the rows are no longer held, or nil

	// The following fields are guarded by the pinnedSet mutex.
	rows    []*row // the claimed rows
	inWork  int    // how many are in flight
	since   time.Time
	handler bool // a handler has the transaction
	revoked bool // no handler may use it any more
	killed  bool // while a handler had it, so that only that handler may touch it again
	gone    bool // returned to the pool
}

func (pin *pinned) lock(ctx context.Context) error {
	select {
	case pin.token <- struct{}{}:
		return nil
	default:
	}
	select {
	case pin.token <- struct{}{}:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("waiting for the connection of a delivery: %w", context.Cause(ctx))
	}
}

func (pin *pinned) tryLock() bool {
	select {
	case pin.token <- struct{}{}:
		return true
	default:
		return false
	}
}

func (pin *pinned) unlock() { <-pin.token }

// handlerBegins records that a handler is using the transaction. It returns false if it is too late
// for that.
func (pin *pinned) handlerBegins() bool {
	pin.of.mu.Lock()
	defer pin.of.mu.Unlock()
	pin.handler = !pin.revoked && !pin.gone
	return pin.handler
}

func (pin *pinned) handlerEnds() {
	pin.of.mu.Lock()
	pin.handler = false
	revoked := pin.revoked
	pin.of.mu.Unlock()
	if revoked {
		pin.of.release(pin)
	}
}

// reclaim takes the connection back from its handler and reports whether it is usable. If not, the
// connection is killed, which rolls back the handler's writes. It is closed when the handler returns,
// and never becomes usable again.
func (pin *pinned) reclaim() bool {
	pin.of.mu.Lock()
	busy := pin.handler
	pin.revoked = true
	pin.killed = pin.killed || busy
	usable := !pin.killed
	pin.of.mu.Unlock()
	if busy {
		pin.conn.Kill()
	}
	return usable
}

// pinnedSet holds the pinned connections of one session.
type pinnedSet struct {
	s     *session
	slots chan struct{} // one token per acquired connection
	lost  func(*pinned) // tells the form that rows are no longer held; may be nil

	mu     sync.Mutex // guards the fields below, and the marked fields of pinned
	open   map[*pinned]struct{}
	closed bool // killAll was called
}

func newPinnedSet(s *session, room int) *pinnedSet {
	s.pins = &pinnedSet{s: s, slots: make(chan struct{}, room), open: make(map[*pinned]struct{})}
	return s.pins
}

// inUse reports whether in-flight rows hold connections.
func (f *pinnedSet) inUse() bool { return f != nil && len(f.all()) > 0 }

// acquire takes a connection for a claim.
func (f *pinnedSet) acquire(ctx context.Context) (*pinned, error) {
	select {
	case f.slots <- struct{}{}:
	case <-ctx.Done():
		return nil, ctx.Err()
	case <-f.s.stopped:
		return nil, errStopped
	}
	call, cancel := f.s.callContext(ctx)
	defer cancel()
	conn, err := f.s.conns.Conn(database.Line(f.s.queue.DB).As(call, admission.Call{Class: admission.Claim})) // a long use is no sign of a locked table
	if err != nil {
		<-f.slots
		return nil, fmt.Errorf("acquiring a connection: %w", err)
	}
	return &pinned{of: f, conn: conn, token: make(chan struct{}, 1)}, nil
}

// assign keeps the connection for rows that were claimed at the given time.
func (f *pinnedSet) assign(pin *pinned, rows []*row, at time.Duration) {
	f.mu.Lock()
	f.keep(pin, rows)
	f.mu.Unlock()
	f.s.track(rows, at)
}

// adopt is like assign for rows that are already in flight. If Close has begun to free those, nothing would return
// the connection later, so adopt kills it and fails.
func (f *pinnedSet) adopt(pin *pinned, rows []*row) error {
	f.mu.Lock()
	closed := f.closed
	if !closed {
		f.keep(pin, rows)
	}
	f.mu.Unlock()
	if closed {
		pin.conn.Kill()
		return errEnded
	}
	return nil
}

// keep dedicates the connection to rows. The caller holds mu.
func (f *pinnedSet) keep(pin *pinned, rows []*row) {
	for _, r := range rows {
		r.pinned = pin
	}
	pin.rows = rows
	pin.inWork = len(rows)
	pin.since = time.Now()
	f.open[pin] = struct{}{}
}

// release returns the connection to the pool. The caller holds the token if the connection is
// watched. A connection that a handler still uses is killed, and returned when the handler
// finishes.
func (f *pinnedSet) release(pin *pinned) {
	f.mu.Lock()
	busy := pin.handler
	gone := pin.gone
	pin.revoked = pin.revoked || busy
	pin.killed = pin.killed || busy
	pin.gone = !busy
	if !busy {
		delete(f.open, pin)
	}
	f.mu.Unlock()
	switch {
	case gone:
	case busy:
		pin.conn.Kill()
	default:
		_ = pin.conn.Close()
		<-f.slots
	}
}

// kill closes an unusable connection, which releases everything that it held.
func (f *pinnedSet) kill(pin *pinned, why error) {
	pin.conn.Kill()
	f.releaseDead(pin, why)
}

// releaseDead returns a connection that no longer holds its rows.
func (f *pinnedSet) releaseDead(pin *pinned, why error) {
	f.markDead(pin, why)
	f.release(pin)
}

// markDead records that a connection no longer holds its rows.
func (f *pinnedSet) markDead(pin *pinned, why error) {
	pin.dead = why
	pin.tx = nil
	f.mu.Lock()
	rows := pin.rows
	f.mu.Unlock()
	for _, r := range rows {
		f.s.cursor.lower(r)
	}
	if f.lost != nil {
		f.lost(pin)
	}
}

// over means that a transaction has ended with an unknown outcome.
const over = 2

// ended queries the transaction's outcome: 1 if committed, 0 if rolled back, 2 for over, and nil if
// it is still running or unknown.
func (f *pinnedSet) ended(ctx context.Context, mark sql.NullString) (known *int, err error) {
	s := f.s
	if s.stmts.Committed == nil || !mark.Valid {
		return nil, nil
	}
	vs := s.values()
	vs.Transaction = mark.String
	_, err = driver.QueryOne(ctx, database.Primary(s.queue.DB), s.stmts.Committed.SQL, s.stmts.Committed.Args(&vs), &known)
	if s.queue.DB.Refuses(err) { // the server was a standby then and does not know the transaction
		return new(over), nil
	}
	return known, err
}

// mayLast reports whether to keep waiting for a row's transaction while the server lists a
// connection with its name. After a restart or failover, an unrelated connection may have that
// name. The wait therefore ends when the row changes, or after a timeout.
func (f *pinnedSet) mayLast(ctx context.Context, j *job) bool {
	gone, _ := f.s.rowGone(ctx, j.row) // an unreadable row counts as unchanged
	return !gone && j.asked()
}

// freed records that a row is no longer in flight, and reports whether it was the connection's
// last.
func (f *pinnedSet) freed(r *row) (last bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	r.pinned.inWork--
	return r.pinned.inWork == 0
}

// pingAll checks the connections of long-running deliveries.
func (f *pinnedSet) pingAll(ctx context.Context) {
	for _, pin := range f.unwatched() {
		if ctx.Err() == nil && pin.tryLock() {
			f.ping(ctx, pin)
			pin.unlock()
		}
	}
}

// unwatched returns the connections that are due for a check.
func (f *pinnedSet) unwatched() []*pinned {
	f.mu.Lock()
	defer f.mu.Unlock()
	var all []*pinned
	for pin := range f.open {
		if time.Since(pin.since) >= watchEvery/2 {
			pin.since = time.Now()
			all = append(all, pin)
		}
	}
	return all
}

// ping pings a connection and notifies its rows' handlers if it is lost.
func (f *pinnedSet) ping(ctx context.Context, pin *pinned) {
	f.mu.Lock()
	gone := pin.gone
	f.mu.Unlock()
	if pin.dead != nil || gone {
		return
	}
	call, cancel := database.Line(f.s.queue.DB).Limit(context.WithoutCancel(ctx), database.PingTimeout)
	err := pin.conn.Ping(call)
	cancel()
	if err == nil {
		return
	}
	f.kill(pin, err)
	f.notifyLost(pin, err)
}

// notifyLost notifies the handlers of a connection's rows that the rows are lost.
func (f *pinnedSet) notifyLost(pin *pinned, why error) {
	f.mu.Lock()
	rows := pin.rows
	f.mu.Unlock()
	for _, r := range rows {
		if r.flight.State().Phase == inflight.Running {
			f.s.reg.Notify(settle.Notice{Kind: settle.NoticeLeaseLost, Delivery: &r.Delivery, Err: lostLock(f.s.source, r, why)})
		}
	}
}

func lostLock(source string, r *row, why error) error {
	return fmt.Errorf("%w: its lock was lost: %w", lostRow(source, r.id), why)
}

// byConnection groups the jobs of one call by their connections.
func byConnection(jobs []job) [][]*job {
	var groups [][]*job
	at := make(map[*pinned]int, 1)
	for i := range jobs {
		pin := jobs[i].row.pinned
		n, ok := at[pin]
		if !ok {
			n = len(groups)
			at[pin] = n
			groups = append(groups, nil)
		}
		groups[n] = append(groups[n], &jobs[i])
	}
	return groups
}

// all returns the connections that are open.
func (f *pinnedSet) all() []*pinned {
	f.mu.Lock()
	defer f.mu.Unlock()
	var all []*pinned
	for pin := range f.open {
		all = append(all, pin)
	}
	return all
}

// killAll closes all connections, which releases everything that they hold. That includes those of
// running handlers whose rows are lost, which nothing else would return. f may be nil.
func (f *pinnedSet) killAll() {
	if f == nil {
		return
	}
	f.mu.Lock()
	f.closed = true
	f.mu.Unlock()
	for _, pin := range f.all() {
		if pin.reclaim() {
			pin.token <- struct{}{} // held only briefly
			f.kill(pin, errEnded)
			pin.unlock()
		}
	}
}

var (
	errEnded = errors.New("the session has ended")
	errTaken = errors.New("the handler was still using the connection")
)
