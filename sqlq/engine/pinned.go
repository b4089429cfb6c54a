package engine

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/settlemq/settle"
)

// pinned is a connection of its own for the rows of one claim, as long as one of
// them is in work: it has their locks, or the transaction of their handler.
type pinned struct {
	of   *pinnedSet
	conn Conn
	// token is the right to use the connection: whoever has the token. A handler
	// with a transaction uses the connection without it, see handlerBegins.
	token chan struct{}

	// What follows belongs to whoever has the token.
	tx        Tx             // nil: none is open
	txID      sql.NullString // what Committed needs to know of the transaction
	savepoint bool           // it has a savepoint behind the claim
	unsure    bool           // what was settled last may be committed
	kept      bool           // it had all locks that it has just given back
	dead      error          // why the rows are not held any more; nil: they are

	// What follows is guarded by the mutex of pinnedSet.
	rows    []*row // what was claimed
	inWork  int    // of them, in work
	since   time.Time
	handler bool // a handler has the transaction
	killed  bool // while a handler had it
	gone    bool // given back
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

// handlerBegins says that a handler has the transaction now; exit, that it has returned.
// enter reports false if it is too late for that.
func (pin *pinned) handlerBegins() bool {
	pin.of.mu.Lock()
	defer pin.of.mu.Unlock()
	pin.handler = !pin.killed && !pin.gone
	return pin.handler
}

func (pin *pinned) handlerEnds() {
	pin.of.mu.Lock()
	pin.handler = false
	killed := pin.killed
	pin.of.mu.Unlock()
	if killed {
		pin.of.release(pin)
	}
}

// reclaim takes the connection from its handler, if that has it. It reports
// whether the connection can be used; else it is ended, which undoes what the handler
// wrote, and closed when the handler returns.
func (pin *pinned) reclaim() bool {
	pin.of.mu.Lock()
	free := !pin.handler
	pin.killed = pin.killed || !free
	pin.of.mu.Unlock()
	if !free {
		pin.conn.Kill()
	}
	return free
}

// pinnedSet are those of one session.
type pinnedSet struct {
	s     *session
	slots chan struct{} // a token for each connection that is taken
	lost  func(*pinned) // what a form has to forget of rows that are not held any more; nil: nothing

	mu   sync.Mutex // guards open, and what pinned says it guards
	open map[*pinned]struct{}

	stop    context.CancelFunc
	watcher sync.WaitGroup
}

const (
	// watchEvery is how often the connections of deliveries in work are looked
	// at, so that a handler whose connection is lost hears of it.
	watchEvery  = time.Second
	pingTimeout = 5 * time.Second
)

func newPinnedSet(s *session, room int) *pinnedSet {
	ctx, cancel := context.WithCancel(context.Background())
	f := &pinnedSet{s: s, slots: make(chan struct{}, room), open: make(map[*pinned]struct{}), stop: cancel}
	s.pins = f
	if !s.transactional {
		f.watcher.Go(func() { f.watch(ctx) })
	}
	return f
}

// inUse reports whether rows in work have connections.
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
	call, cancel := f.s.patient(ctx)
	defer cancel()
	conn, err := f.s.conns.Conn(call)
	if err != nil {
		<-f.slots
		return nil, fmt.Errorf("acquiring a connection: %w", err)
	}
	return &pinned{of: f, conn: conn, token: make(chan struct{}, 1)}, nil
}

// assign keeps the connection for rows that were claimed at the given time.
func (f *pinnedSet) assign(pin *pinned, rows []*row, at time.Duration) {
	for _, r := range rows {
		r.pinned = pin
	}
	f.mu.Lock()
	pin.rows, pin.inWork, pin.since = rows, len(rows), time.Now()
	f.open[pin] = struct{}{}
	f.mu.Unlock()
	f.s.work.add(rows, at)
}

// release gives the connection back; whoever calls it has use, if the connection is watched. One that a handler still has is ended, and
// given back when the handler returns.
func (f *pinnedSet) release(pin *pinned) {
	f.mu.Lock()
	busy, gone := pin.handler, pin.gone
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

// kill ends a connection that is of no use any more. What it held is not held now.
func (f *pinnedSet) kill(pin *pinned, why error) {
	pin.conn.Kill()
	f.releaseDead(pin, why)
}

// releaseDead gives back a connection that does not hold its rows any more.
func (f *pinnedSet) releaseDead(pin *pinned, why error) {
	f.markDead(pin, why)
	f.release(pin)
}

// markDead notes that a connection does not hold its rows any more.
func (f *pinnedSet) markDead(pin *pinned, why error) {
	pin.dead, pin.tx = why, nil
	f.mu.Lock()
	rows := pin.rows
	f.mu.Unlock()
	for _, r := range rows {
		f.s.floor.lower(r)
	}
	if f.lost != nil {
		f.lost(pin)
	}
}

// over is the end of a transaction of which it cannot be told whether it committed.
const over = 2

// ended asks how the transaction ended: 1 committed, 0 rolled back, 2 over, nil not yet, or not to be known.
func (f *pinnedSet) ended(ctx context.Context, mark sql.NullString) (known *int, err error) {
	s := f.s
	if s.texts.committed == nil || !mark.Valid {
		return nil, nil
	}
	vs := s.values()
	vs.transaction = mark.String
	_, err = queryOne(ctx, s.queue.db.DB, s.texts.committed.sql, s.texts.committed.args(&vs), &known)
	if s.queue.db.Refuses(err) { // it was a standby then, and has never heard of the transaction
		return new(over), nil
	}
	return known, err
}

// mayLast reports whether to wait for the transaction of a row while the server has a connection of its name. After a restart or a
// failover that is another's, and stays. So a row that has changed is answer enough, and the wait has an end.
func (f *pinnedSet) mayLast(ctx context.Context, r *row) bool {
	gone, _ := f.s.vanished(ctx, r) // a row that cannot be looked at has not changed
	return !gone && r.asked()
}

// freed says that a row is no longer in work, and reports whether its connection has none left.
func (f *pinnedSet) freed(r *row) (last bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	r.pinned.inWork--
	return r.pinned.inWork == 0
}

// watch looks at the connections of deliveries that are long in work.
func (f *pinnedSet) watch(ctx context.Context) {
	ticker := time.NewTicker(watchEvery)
	defer ticker.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
		}
		for _, pin := range f.unwatched() {
			if pin.tryLock() {
				f.ping(ctx, pin)
				pin.unlock()
			}
		}
	}
}

// unwatched returns the connections that have not been looked at for a while.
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

// ping pings a connection and tells the handlers of its rows if it is lost.
func (f *pinnedSet) ping(ctx context.Context, pin *pinned) {
	f.mu.Lock()
	gone := pin.gone
	f.mu.Unlock()
	if pin.dead != nil || gone {
		return
	}
	call, cancel := context.WithTimeout(context.WithoutCancel(ctx), pingTimeout)
	err := pin.conn.Ping(call)
	cancel()
	if err == nil {
		return
	}
	f.kill(pin, err)
	f.notifyLost(pin, err)
}

// notifyLost has the handlers of a connection's rows know that these are theirs no more.
func (f *pinnedSet) notifyLost(pin *pinned, why error) {
	f.mu.Lock()
	rows := pin.rows
	f.mu.Unlock()
	for _, r := range rows {
		f.s.work.mu.Lock()
		inWork := r.state == rowIdle
		f.s.work.mu.Unlock()
		if inWork {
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

// close stops watching.
func (f *pinnedSet) close() {
	f.stop()
	f.watcher.Wait()
}

// killAll ends all connections, and with them what they hold.
func (f *pinnedSet) killAll() {
	for _, pin := range f.all() {
		if pin.reclaim() {
			pin.token <- struct{}{} // nobody keeps it for long
			f.kill(pin, errEnded)
			pin.unlock()
		}
	}
}

var (
	errEnded = errors.New("the session has ended")
	errTaken = errors.New("the handler was still using the connection")
)
