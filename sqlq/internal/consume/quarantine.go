package consume

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/util/backoff"
	"github.com/settlemq/settle/internal/util/throttle"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// quarantine tracks the rows of one queue for which the database rejected a statement: how often
// each was deferred, and until when. If the deferral is rejected too, this process's claims skip
// the row.
type quarantine struct {
	some  atomic.Bool  // fast path: false while there are no rows
	count atomic.Int64 // total deferrals

	mu   sync.Mutex // guards rows and their fields
	rows map[any]*quarantined
	told throttle.Gate // throttles the overflow report
	past map[any]int   // deferral counts of evicted rows
	bare time.Time     // when a hidden row was last evicted
}

// maxPast bounds the size of past.
const maxPast = 100_000

type quarantined struct {
	id     any
	times  int // number of deferrals
	state  quarantineState
	hidden bool      // only this process keeps it from claims
	from   time.Time // when it is due again, unless hidden
	until  time.Time // when it is retried
	doubts int       // solo failures with an error that may concern the server
}

type quarantineState uint8

const (
	stateDeferred quarantineState = iota // waiting for its backoff
	stateRetried                         // being claimed individually
	stateFree                            // claimed since, or only suspected; claims do not exclude it
)

// A row is deferred for minPause at first. The pause doubles each time, up to maxPause.
const (
	minPause = time.Second
	maxPause = 5 * time.Minute
)

func (o *quarantine) get(id any) *quarantined {
	key := schema.MapKey(id)
	r := o.rows[key]
	if r == nil {
		if o.rows == nil {
			o.rows = make(map[any]*quarantined)
		}
		r = &quarantined{id: id, state: stateFree, times: o.past[key]}
		o.rows[key] = r
		o.some.Store(true)
	}
	return r
}

// pause returns the duration of a row's next deferral.
func (o *quarantine) pause(id any) time.Duration {
	o.mu.Lock()
	defer o.mu.Unlock()
	times := o.past[schema.MapKey(id)]
	if r := o.rows[schema.MapKey(id)]; r != nil {
		times = r.times
	}
	return backoff.Double(minPause, maxPause, times)
}

// deferRow records that a row was deferred for a pause from the given time. The row is hidden if
// the database rejected the deferral. It keeps up to most rows and periodically reports an
// overflow.
func (o *quarantine) deferRow(id any, from time.Time, pause time.Duration, hidden bool, most int) (full bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.count.Add(1)
	r := o.get(id)
	r.times++
	r.state = stateDeferred
	r.hidden = hidden
	r.doubts = 0
	r.from = from.Add(pause)
	r.until = time.Now().Add(pause)
	return o.bound(r, most)
}

// delay hides a row for a pause although nothing was rejected. Like deferRow, it keeps up to most
// rows.
func (o *quarantine) delay(id any, pause time.Duration, most int) (full bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	r := o.get(id)
	r.state = stateDeferred
	r.hidden = true
	r.until = time.Now().Add(pause)
	return o.bound(r, most)
}

// bound evicts rows other than r until at most most remain, and periodically reports the overflow.
// The caller holds mu.
func (o *quarantine) bound(r *quarantined, most int) (full bool) {
	if len(o.rows) <= most {
		return false
	}
	// Evict the row that is retried next. Claims will see it slightly early.
	var next *quarantined
	for _, other := range o.rows {
		if other != r && (next == nil || other.until.Before(next.until)) {
			next = other
		}
	}
	if next != nil {
		o.drop(next)
	}
	return o.told.Allow(maxPause)
}

// drop evicts a row but keeps its deferral count, so that its backoff still grows. The caller holds
// mu.
func (o *quarantine) drop(r *quarantined) {
	key := schema.MapKey(r.id)
	delete(o.rows, key)
	if r.hidden {
		o.bare = time.Now()
	}
	if len(o.past) >= maxPast {
		clear(o.past)
	}
	if o.past == nil {
		o.past = make(map[any]int)
	}
	o.past[key] = r.times
}

// overflows reports whether hidden rows are evicted so quickly that claims would loop over them.
func (o *quarantine) overflows() bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	return time.Since(o.bare) < minPause
}

// doubt records a rejection that may concern the row or the server, and returns the row's count.
func (o *quarantine) doubt(id any) int {
	o.mu.Lock()
	defer o.mu.Unlock()
	r := o.get(id)
	r.doubts++
	r.until = time.Now()
	return r.doubts
}

// isOff reports whether a row is currently deferred.
func (o *quarantine) isOff(id any) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	r := o.rows[schema.MapKey(id)]
	return r != nil && r.state == stateDeferred
}

// forget removes a row that succeeded or is gone.
func (o *quarantine) forget(id any) {
	if !o.some.Load() {
		return
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	delete(o.rows, schema.MapKey(id))
	delete(o.past, schema.MapKey(id))
	o.some.Store(len(o.rows) > 0)
}

// free marks rows as claimed here or elsewhere, except those just deferred. Their history stays
// until they are settled.
func (o *quarantine) free(ids []any) {
	if !o.some.Load() {
		return
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, id := range ids {
		if r := o.rows[schema.MapKey(id)]; r != nil && r.state != stateDeferred {
			r.state = stateFree
			r.hidden = false
		}
	}
}

// due returns up to n rows whose backoff has ended, to be claimed individually.
func (o *quarantine) due(n int) (ids []any) {
	if !o.some.Load() {
		return nil
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	now := time.Now()
	for _, r := range o.rows {
		if len(ids) == n {
			break
		}
		if r.state == stateDeferred && !now.Before(r.until) {
			r.state = stateRetried
			ids = append(ids, r.id)
		}
	}
	return ids
}

// retryLater reschedules rows whose claim was inconclusive.
func (o *quarantine) retryLater(ids []any) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, id := range ids {
		if r := o.rows[schema.MapKey(id)]; r != nil && r.state == stateRetried {
			r.state = stateDeferred
			r.until = time.Now().Add(minPause)
		}
	}
}

// excluded returns the rows that claims must currently skip.
func (o *quarantine) excluded() (ids []any) {
	if !o.some.Load() {
		return nil
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	now := time.Now()
	for key, r := range o.rows {
		switch {
		case r.state == stateFree:
			if now.Sub(r.until) > 2*maxPause { // another consumer has taken or settled it
				delete(o.rows, key)
			}
		case r.state == stateRetried, r.hidden, !now.Before(r.from):
			ids = append(ids, r.id)
		}
	}
	o.some.Store(len(o.rows) > 0)
	return ids
}

// next returns the time until a row is due for a retry, or never.
func (o *quarantine) next() time.Duration {
	if !o.some.Load() {
		return never
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	wait := never
	for _, r := range o.rows {
		if r.state == stateDeferred {
			wait = min(wait, max(0, time.Until(r.until)))
		}
	}
	return wait
}

// quarantines holds the quarantine of each queue.
type quarantines struct {
	mu sync.Mutex // guards of
	of map[schema.QueueKey]*quarantine
}

func (o *quarantines) queue(l schema.QueueKey) *quarantine {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.of == nil {
		o.of = make(map[schema.QueueKey]*quarantine)
	}
	if o.of[l] == nil {
		o.of[l] = &quarantine{}
	}
	return o.of[l]
}

// A rejected row is deferred in place with exponential backoff. The deferral changes only its time
// columns, which the constraint or trigger at fault usually permits.

// refusal returns the error for a statement that the database rejected for one row.
func (s *core) refusal(why error) *settle.RefusedError {
	if known, ok := errors.AsType[*settle.RefusedError](why); ok {
		again := *known
		return &again
	}
	reason := s.classify(why).Reason
	if reason == "" {
		reason = "the database"
	}
	return &settle.RefusedError{Reason: reason, Err: why}
}

// deferRow defers a row whose settlement was rejected with why. It returns the delivery's error: a
// [*settle.RefusedError] with PutOff, or a lost row. The attempt is refunded if the database allows
// it.
//
// The row is not held afterwards. The caller must first end any lock or transaction on it, but not
// a lease.
func (s *settler) deferRow(ctx context.Context, r *row, why error) error {
	return s.deferRowWith(ctx, s.run.run, r, why)
}

func (s *settler) deferRowWith(ctx context.Context, run driver.Run, r *row, why error) error {
	told, _ := s.tryDeferRow(ctx, run, r, why)
	return told
}

// tryDeferRow is like deferRowWith for callers that can retry. failed is the database's error.
func (s *settler) tryDeferRow(ctx context.Context, run driver.Run, r *row, why error) (told, failed error) {
	kept := true
	told, failed = s.postpone(r, why, func(st *schema.Statement, vs *schema.Values) (done bool, err error) {
		err = run(ctx, func(ex driver.Execer) (err error) {
			done = false
			if s.stmts.Relock != nil {
				if kept, err = finds(s.statementContext(ctx), ex, s.stmts.Relock, vs); err != nil || !kept {
					return err
				}
			}
			n, err := st.Exec(s.statementContext(ctx), ex, vs)
			done = n > 0
			return err
		})
		return done || !kept, err
	})
	if !kept && !errors.Is(why, ErrSuppressed) { // a suppressed settlement is why another worker has the row
		s.quarantine.forget(r.id)
		return lostRow(s.source, r.id), nil
	}
	return told, failed
}

// postpone defers a row with the first statement that the database accepts, using by to run each.
// It returns the delivery's error. If all statements fail, failed is the reason, and this process
// skips the row.
func (s *settler) postpone(r *row, why error, by func(*schema.Statement, *schema.Values) (done bool, err error)) (told, failed error) {
	refused := s.refusal(why)
	refused.PutOff = true
	began := time.Now()
	pause := s.quarantine.pause(r.id)
	vs := s.valuesOf(r)
	vs.Delay = schema.Micros(pause)
	vs.Record = r.recorder.values(schema.EventRelease, settle.Verdict{Cause: why})
	done := false
	for _, st := range s.stmts.DeferClaimed {
		var ok bool
		for vs.Token = range r.flight.Fence().Tokens {
			if ok, failed = by(st, &vs); ok || failed != nil {
				break
			}
		}
		if done = ok && failed == nil; done || errors.Is(failed, database.ErrTxAborted) || failed != nil && s.classify(failed).Kind == schema.Away {
			break // a simpler statement would fail too, or cost an attempt if the server just recovered
		}
	}
	s.quarantineRow(r.id, began, pause, !done || !schema.CanDefer(s.layout))
	return refused, failed
}

// quarantineRow records a deferred row, and reports if there are too many.
func (s *core) quarantineRow(id any, began time.Time, pause time.Duration, hidden bool) {
	if s.quarantine.deferRow(id, began, pause, hidden, s.reg.MaxParked) {
		s.reg.Notify(settle.Notice{Kind: settle.NoticeParkedFull})
	}
}

// finds reports whether a query returns a row.
func finds(ctx context.Context, ex driver.Execer, st *schema.Statement, vs *schema.Values) (found bool, err error) {
	rows, err := ex.Query(ctx, st.SQL, st.Args(vs)...)
	if err != nil {
		return false, err
	}
	found = rows.Next()
	return found, errors.Join(rows.Err(), rows.Close())
}
