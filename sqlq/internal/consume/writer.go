package consume

import (
	"context"
	"fmt"
	"slices"
	"sync"

	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
)

// runner runs units of work in transactions. A unit may run more than once and must keep no state
// between runs. After an error that [driver.IsUnsure] recognizes, the commit may have taken effect.
type runner interface {
	run(ctx context.Context, work func(driver.Execer) error) error
	// batch runs steps as one unit with the fewest round trips. It calls steps when the unit runs.
	batch(ctx context.Context, steps func() []driver.Step) error
	// close frees the runner's connection. A unit that has outlasted Close may still be running.
	close() error
}

// pooled runs each unit in its own transaction on any pooled connection.
type pooled struct{ db *database.Database }

func (p pooled) run(ctx context.Context, work func(driver.Execer) error) error {
	return database.RetryTx(ctx, p.db, func() error { return driver.InLimitedTx(ctx, p.db.DB, nil, database.Line(p.db).IdleTimeout(ctx), work) })
}

func (p pooled) batch(ctx context.Context, steps func() []driver.Step) error {
	return p.db.Batch(ctx, p.db.DB, steps)
}

func (pooled) close() error { return nil }

// writer runs a session's units on one connection with group commit. Units that arrive during a
// transaction join it, so a settlement and the next claim share one commit. There is no goroutine:
// the first caller becomes the leader, runs the queued units, commits and hands over.
//
// mu is never held during a database call. The gate is taken by the leader, or by a caller under
// [gateHeld]. Its holder owns conn.
type writer struct {
	db   driver.DB
	gate *driver.Gate
	op   database.Operation

	mu     sync.Mutex // guards the fields below
	queue  []*unit    // the first unit is the leader's, if there is a leader
	led    bool
	closed bool

	conn driver.Conn // guarded by the gate; nil before first use and after a failure
}

// unit is one piece of work that waits for a transaction.
type unit struct {
	ctx  context.Context
	work func(driver.Execer) error
	turn chan bool // receives true to lead, false when done
	err  error
}

// maxUnits bounds the units per transaction, and thereby the wait of the first.
const maxUnits = 16

// gateHeld marks the context of a unit whose caller holds the gate. Such a unit runs alone.
type gateHeld struct{}

func (w *writer) run(ctx context.Context, work func(driver.Execer) error) error {
	if ctx.Value(gateHeld{}) != nil {
		return w.transact(ctx, work)
	}
	u := &unit{ctx: ctx, work: work, turn: make(chan bool, 1)}
	w.mu.Lock()
	w.queue = append(w.queue, u)
	lead := !w.led
	w.led = true
	w.mu.Unlock()
	if !lead {
		select {
		case lead = <-u.turn:
		case <-ctx.Done():
			if w.withdraw(u) {
				return context.Cause(ctx)
			}
			lead = <-u.turn
		}
	}
	if lead {
		w.lead(u)
	}
	return u.err
}

func (w *writer) batch(ctx context.Context, steps func() []driver.Step) error {
	return w.run(ctx, func(ex driver.Execer) error { return ex.Batch(context.Background(), steps()) })
}

// withdraw removes a unit from the queue unless a leader has started it.
func (w *writer) withdraw(u *unit) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	at := slices.Index(w.queue, u)
	select {
	case lead := <-u.turn: // the turn arrived at the same moment
		u.turn <- lead
		return false
	default:
	}
	if at < 0 {
		return false
	}
	w.queue = slices.Delete(w.queue, at, at+1)
	return true
}

// lead runs one transaction that starts with u, and hands over the lead.
func (w *writer) lead(u *unit) {
	var group []*unit
	defer func() {
		w.mu.Lock()
		if len(w.queue) > 0 {
			w.queue[0].turn <- true
		} else {
			w.led = false
		}
		unused := w.takeUnused()
		w.mu.Unlock()
		if unused != nil {
			_ = unused.Close() // the session has ended, and the units' results are final
		}
		for _, other := range group {
			if other != u {
				other.turn <- false
			}
		}
	}()
	if err := driver.LockGate(u.ctx, w.gate); err != nil {
		w.mu.Lock()
		w.queue = slices.Delete(w.queue, 0, 1)
		w.mu.Unlock()
		u.err = err
		return
	}
	defer driver.UnlockGate(w.gate)
	group = w.together(u.ctx)
}

// next dequeues the next unit.
func (w *writer) next() *unit {
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(w.queue) == 0 {
		return nil
	}
	u := w.queue[0]
	w.queue = slices.Delete(w.queue, 0, 1)
	return u
}

// together runs the queued and newly arriving units in one transaction, and sets the error of each.
func (w *writer) together(ctx context.Context) []*unit {
	var group []*unit
	err := w.transact(ctx, func(ex driver.Execer) error {
		for len(group) < maxUnits {
			u := w.next()
			if u == nil {
				break
			}
			group = append(group, u)
			if err := u.work(ex); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil && !driver.IsUnsure(err) && len(group) > 1 {
		// One unit failed, and with it all units in its transaction.
		failed := w.op.Failed(len(group), err)
		for _, u := range group {
			failed.RepeatPart(func() bool {
				u.err = w.transact(context.Background(), u.work)
				return u.err == nil
			})
		}
		return group
	}
	if len(group) == 0 { // BEGIN failed, and would fail for the waiting units too
		group = append(group, w.next())
		for ctx.Err() == nil {
			u := w.next()
			if u == nil {
				break
			}
			group = append(group, u)
		}
	}
	for _, u := range group {
		u.err = err
	}
	return group
}

// transact runs work in a transaction on the writer's connection. After an error it replaces the
// connection, which may be broken.
func (w *writer) transact(ctx context.Context, work func(driver.Execer) error) error {
	if w.conn == nil {
		conn, err := w.db.Conn(ctx)
		if err != nil {
			return fmt.Errorf("acquiring a connection: %w", err)
		}
		w.conn = conn
	}
	err := driver.OnConn(ctx, w.conn, work)
	if err != nil {
		_ = w.conn.Close()
		w.conn = nil
	}
	return err
}

func (w *writer) close() error {
	w.mu.Lock()
	w.closed = true
	unused := w.takeUnused()
	w.mu.Unlock()
	if unused == nil {
		return nil
	}
	return unused.Close()
}

// takeUnused removes and returns the connection of a closed writer that has no leader, or returns
// nil. The caller holds mu.
func (w *writer) takeUnused() driver.Conn {
	if !w.closed || w.led {
		return nil
	}
	conn := w.conn
	w.conn = nil
	return conn
}
