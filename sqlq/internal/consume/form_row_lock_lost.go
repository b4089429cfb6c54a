package consume

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/settlemq/settle/sqlq/internal/inflight"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file handles row locks that were lost with their connection: it determines the outcome of
// the transaction and counts the attempt.

// overtake handles rows that were claimed again while this session still has deliveries for them,
// which means that the server ended their transactions. It records those attempts as uncounted, so
// that MaxAttempts still holds.
func (f *rowLock) overtake(ctx context.Context, rows []*row) {
	if f.s.stmts.Count == nil || len(rows) == 0 {
		return
	}
	claimed := make(map[any]int64, len(rows))
	for _, r := range rows {
		claimed[schema.MapKey(r.id)] = r.flight.Fence().Attempt
	}
	// Only a running settlement can tell whether its attempt counts. It does not need the row lock
	// for that.
	for began := time.Now(); f.owe(claimed) && ctx.Err() == nil && time.Since(began) < overtakeTime; {
		time.Sleep(time.Millisecond)
	}
}

// overtakeTime is the longest that a claim waits for such a settlement.
const overtakeTime = time.Second

// owe records the attempts of deliveries whose ids are among the claimed rows. It reports whether
// one of them is being settled.
func (f *rowLock) owe(claimed map[any]int64) (settling bool) {
	overtaken, settling := f.s.inFlight.Overtake(claimed)
	for _, r := range overtaken {
		f.s.shared.uncounted.add(r)
	}
	return settling
}

// connectionLost closes a connection that no longer holds its rows. It counts their attempts before
// returning the connection, so that this session normally claims them only afterwards.
func (f *rowLock) connectionLost(ctx context.Context, pin *pinned, why error, groups ...[]*job) {
	f.markDead(pin, why)
	for _, todo := range groups {
		f.settleDead(ctx, pin, todo)
	}
	f.release(pin)
}

// settleDead determines the outcome of rows whose connection was lost. If the transaction was
// rolled back, it counts the attempt.
func (f *rowLock) settleDead(ctx context.Context, pin *pinned, todo []*job) {
	s := f.s
	committed, err := f.committed(ctx, pin, todo)
	for _, j := range todo {
		switch {
		case err != nil:
			s.fail([]*job{j}, err)
		case committed:
			j.s.Err = nil
		default:
			j.s.Err = f.counted(ctx, j, pin.dead)
		}
	}
}

// committed reports whether the transaction on a dead connection took effect.
func (f *rowLock) committed(ctx context.Context, pin *pinned, todo []*job) (bool, error) {
	s := f.s
	if !pin.unsure {
		return false, nil
	}
	if s.stmts.Committed == nil || !pin.txID.Valid {
		return s.rowGone(ctx, todo[0].row)
	}
	known, err := f.ended(ctx, pin.txID)
	reused := s.queue.DB.Dialect.(schema.Server).ReusesNames()
	switch {
	case known == nil && err == nil && reused && !f.mayLast(ctx, todo[0]):
		return s.rowGone(ctx, todo[0].row)
	case known == nil:
		return false, fmt.Errorf("commit outcome not yet known: %w", errors.Join(pin.dead, err))
	case *known == over:
		return s.rowGone(ctx, todo[0].row)
	}
	return *known == 1, nil
}

// asked reports whether the runtime should retry again, and counts the retry.
func (t *tries) asked() bool {
	t.asks++
	return t.asks <= maxAsks
}

// maxAsks bounds the runtime's retries while a row whose attempt must be counted is locked, either
// briefly by the lost connection's server session or by another consumer.
const maxAsks = 5

// counted counts the attempt of a row that was rolled back, and returns the delivery's error.
func (f *rowLock) counted(ctx context.Context, j *job, why error) error {
	s := f.s
	r := j.row
	switch e := s.event(j); {
	case e == schema.EventRelease:
		return nil
	case e.Refunds(): // the delay is lost, but no attempt is spent
		return lostLock(s.source, r, why)
	}
	if s.stmts.Count == nil || r.standing() >= inflight.Overtaken {
		return lostLock(s.source, r, why)
	}
	done, err := f.count(ctx, r)
	if err == nil && !done {
		err = f.yielded(ctx, j)
	}
	if err != nil {
		return fmt.Errorf("%s: counting the attempt of row %s after losing its lock: %w", s.source, schema.IDText(r.id), errors.Join(why, err))
	}
	return lostLock(s.source, r, why)
}

// count records the current and uncounted attempts of an unclaimed row. It returns false if another
// consumer has claimed the row meanwhile.
func (f *rowLock) count(ctx context.Context, r *row) (done bool, err error) {
	s := f.s
	for range s.shared.uncounted.count(r) + 1 {
		vs := s.valuesOf(r)
		n, err := s.stmts.Count.Exec(ctx, s.queue.DB.DB, &vs)
		if err != nil || n == 0 {
			return false, err
		}
		s.shared.uncounted.pay(attemptKeyOf(r))
		r.flight.CountAttempt()
	}
	return true, nil
}

// yielded returns an error while the lost connection may still be the one that locks an uncounted
// row. After that, another consumer has the row and counts the attempt.
func (f *rowLock) yielded(ctx context.Context, j *job) error {
	r := j.row
	known, err := f.ended(ctx, r.pinned.txID)
	if err != nil {
		return err
	}
	gone, err := f.s.rowGone(ctx, r)
	switch {
	case err != nil || gone:
		return err
	case known == nil && j.asked():
		return errLocked
	}
	f.s.shared.uncounted.add(r)
	return nil
}

var errLocked = errors.New("the row is locked")

// uncounted tracks attempts that are missing from the attempt column because a row lock was lost
// and the row was locked again before they were counted. The row's current or next holder in this
// process adds them to its own. A handler that always breaks its connection thus reaches
// MaxAttempts with any number of workers.
type uncounted struct {
	mu    sync.Mutex // guards byKey
	byKey map[attemptKey]int
}

// attemptKey identifies a row at a specific value of its attempt column.
type attemptKey struct {
	queue   schema.QueueKey
	id      any
	attempt int64
}

// maxUncounted bounds the entries. Another process may have counted them, in which case they are
// never read again.
const maxUncounted = 10_000

func attemptKeyOf(r *row) attemptKey {
	return attemptKey{r.sess.queue.rowKey, schema.MapKey(r.id), r.flight.Fence().Attempt}
}

// add records that an attempt of the row was lost.
func (d *uncounted) add(r *row) {
	of := attemptKeyOf(r)
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.byKey == nil {
		d.byKey = make(map[attemptKey]int)
	}
	for old := range d.byKey {
		if len(d.byKey) < maxUncounted {
			break
		}
		delete(d.byKey, old)
	}
	d.byKey[of]++
}

// count returns the row's uncounted attempts.
func (d *uncounted) count(r *row) int {
	of := attemptKeyOf(r)
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.byKey[of]
}

// pay records that one attempt was counted. The rest moves to the row's new attempt value, because
// the row may be locked again before they are counted.
func (d *uncounted) pay(of attemptKey) {
	d.mu.Lock()
	defer d.mu.Unlock()
	rest := d.byKey[of] - 1
	delete(d.byKey, of)
	of.attempt++
	if rest > 0 {
		d.byKey[of] += rest
	}
}

// forget removes a row that was counted or is gone.
func (d *uncounted) forget(of attemptKey) {
	d.mu.Lock()
	defer d.mu.Unlock()
	delete(d.byKey, of)
}
