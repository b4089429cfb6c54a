package engine

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/backoff"
)

// claims are the claims of a session, made through its [holder]. Most of this file is about rows that the database refuses to have claimed: a constraint on the attempt, a trigger that raises, a value that
// cannot be read. A claim of many fails as a whole then. It is made again for fewer, until those at fault are alone; they
// are put off, and claimed by themselves when their pause is over.
type claims struct {
	*core
	ways      atomic.Pointer[ways]
	current   func() scope // the scope now, see [scope.now]
	txs       *handlerTxs  // of a lease, on a database with one writer; nil: none
	lastCheck atomic.Int64 // when it last looked for rows that are kept from it, in nanoseconds since the session began
	slow      atomic.Int32 // how many claims took long since the last that did not, though no row was found that is at fault
}

func newClaims(c *core) *claims {
	s := &claims{core: c}
	s.current = s.scope
	s.goBy(c.layout, c.texts)
	return s
}

// claim takes up to n rows for Receive.
func (s *claims) claim(ctx context.Context, n int) ([]*row, error) {
	for {
		puts := s.quarantine.count.Load()
		rows, err := s.claimOnce(ctx, n)
		if len(rows) > 0 || err != nil || ctx.Err() != nil || s.quarantine.count.Load() == puts {
			return rows, err
		}
		var pause time.Duration // a row was put off, and there may be others behind it
		if s.quarantine.overflows() || s.layout.Statements.Claim != "" && len(s.quarantine.excluded()) > 0 {
			pause = minPause // claims find it again
		}
		select {
		case <-s.stopped:
			return nil, errStopped
		case <-ctx.Done():
			return nil, ctx.Err()
		case <-time.After(pause):
		}
	}
}

func (s *claims) claimOnce(ctx context.Context, n int) ([]*row, error) {
	own := s.layout.Statements.Claim != ""
	if ids := s.quarantine.due(n); own {
		s.quarantine.free(ids) // the statement finds them by itself
	} else if len(ids) > 0 {
		v := isolation{s: s, n: n, known: true}
		v.claimParts(ctx, ids, nil)
		rows, err := v.end(ctx, nil)
		s.quarantine.retryLater(ids)
		if len(rows) > 0 || err != nil {
			return rows, err
		}
	}
	in := s.scope()
	began := time.Now()
	rows, err := s.usual(ctx, n, in)
	if err == nil && time.Since(began) < claimTime {
		s.slow.Store(0)
	}
	switch {
	case err == nil || ctx.Err() != nil || !s.queue.db.Answered(err):
		return rows, err
	case own:
		return s.claimFewer(ctx, n, in, err)
	}
	return s.isolate(ctx, n, in, err)
}

// usual is the claim that nearly always does.
func (s *claims) usual(ctx context.Context, n int, in scope) ([]*row, error) {
	if s.txs == nil {
		return s.tryClaim(ctx, n, in)
	}
	return s.txs.claim(ctx, func(ctx context.Context) ([]*row, error) { return s.tryClaim(ctx, n, in) })
}

// tryClaim claims by the session's form. Whether a claim that has failed was committed after all does not matter here: such rows are seen as taken.
// One that takes long ends with ErrWaited.
func (s *claims) tryClaim(ctx context.Context, n int, in scope) ([]*row, error) {
	most := partTime
	if !in.alone {
		most = backoff.Double(claimTime, callTimeout, int(s.slow.Load())) // all may be slow, so that no row is at fault
	}
	began := time.Now()
	rows, err := s.holder.claim(timed(ctx, most), n, in)
	var u *unsureError
	for errors.As(err, &u) {
		err = u.error
	}
	if err != nil && ctx.Err() == nil && s.waited(err) && (!s.queue.db.Answered(err) || time.Since(began) >= most) { // sooner, a trigger may have said the same
		err = fmt.Errorf("%w: %w", ErrWaited, err)
	}
	return rows, err
}

const (
	maxSifted  = 1000 // candidates that are looked at if a claim is refused
	fewLeft    = 8    // rows, of which none can be claimed, do not tell whether the server is at fault; of more one has to be written to
	maxDoubts  = 3    // tries, after which such a row is
	pauseAlone = 10 * time.Millisecond
)

// isolate claims up to n rows in parts, after a claim in the scope was refused with cause. If that may be about the server and not
// about a row, it is taken at its word unless a neighbour shows otherwise.
func (s *claims) isolate(ctx context.Context, n int, in scope, cause error) ([]*row, error) {
	if !s.queue.db.Refuses(cause) {
		if err := s.probe(ctx); err != nil {
			return nil, err
		}
	}
	ids, err := s.peek(ctx, in, max(n, maxSifted), false)
	switch {
	case err != nil:
		return nil, errors.Join(cause, err)
	case len(ids) == 0: // another claim has found the row meanwhile
		return s.tryClaim(ctx, n, in)
	}
	v := isolation{s: s, n: n, left: len(ids)}
	first := min(n, len(ids))
	v.claimParts(ctx, ids[:first], cause)
	for rest, jump := ids[first:], 1; len(rest) > 0 && len(v.rows) == 0 && v.lost == nil && len(v.bad) < max(n, 64); {
		part := rest[:min(n, len(rest))]
		if v.doubtful() { // a few of the others, near and far, will tell
			at := min(jump, len(rest))
			part, jump = rest[at-1:at], 2*jump
			rest = rest[at-1:]
			v.waits = time.Time{}
		}
		v.claimParts(ctx, part, nil)
		rest = rest[len(part):]
	}
	rows, err := v.end(ctx, cause)
	switch {
	case len(v.bad) > 0 && err == nil:
		s.slow.Store(0)
	case errors.Is(cause, ErrWaited) && (s.rules.joins || len(rows) == 0): // else it may be one that was not tried
		s.slow.Add(1)
	}
	return rows, err
}

// isolation is one search for rows that can be claimed among some that cannot.
type isolation struct {
	s     *claims
	n     int  // as many rows are enough
	left  int  // how many candidates there are
	known bool // all of them were refused before

	rows []*row
	bad  []badRow
	none []any // those that a claim passed over in silence
	lost error // there was no answer

	waits time.Time // when a claim of one first took long; zero: none has
}

// badRow is one that was refused alone.
type badRow struct {
	id  any
	err error
}

// claimParts claims the rows of ids, in ever smaller parts if the database does not take them together. whole is what all of
// them ended with; nil: they were not tried.
func (v *isolation) claimParts(ctx context.Context, ids []any, whole error) {
	if whole == nil || len(ids) == 1 {
		if whole = v.try(ctx, ids); whole == nil || len(ids) == 1 {
			return
		}
	}
	v.s.queue.db.apart(len(ids), whole, func(from, to int) error { return v.try(ctx, ids[from:to]) })
}

// try claims the rows of ids together.
func (v *isolation) try(ctx context.Context, ids []any) error {
	s := v.s
	if len(v.rows) >= v.n || len(v.rows) > 0 && !s.rules.joins {
		return nil // what is left comes with the next claim
	}
	if !v.waits.IsZero() && time.Since(v.waits) > waitTime { // so is this, and others go first
		for _, id := range ids {
			s.quarantine.rest(id, minPause, s.reg.MaxParked)
		}
		return nil
	}
	in, err := s.these(ids)
	if err != nil {
		return err
	}
	most := min(len(ids), v.n-len(v.rows))
	rows, err := s.tryClaim(ctx, most, in)
	if errors.Is(err, ErrWaited) {
		if len(ids) == 1 && v.waits.IsZero() {
			v.waits = time.Now()
		}
	} else if err != nil && len(ids) == 1 && s.queue.db.Answered(err) && !s.queue.db.Refuses(err) {
		time.Sleep(pauseAlone) // such as a deadlock, which passes
		rows, err = s.tryClaim(ctx, most, in)
	}
	v.rows = append(v.rows, rows...)
	switch {
	case err == nil:
		s.quarantine.free(ids)
		if most == len(ids) {
			v.none = append(v.none, without(ids, rows)...)
		}
	case ctx.Err() != nil || !s.queue.db.Answered(err):
		v.lost = err
	case len(ids) == 1:
		v.bad = append(v.bad, badRow{ids[0], err})
	}
	return err
}

// doubtful reports whether all answers so far may be about the server.
func (v *isolation) doubtful() bool {
	return len(v.rows) == 0 && !slices.ContainsFunc(v.bad, func(b badRow) bool { return v.s.queue.db.Refuses(b.err) })
}

// end puts off the rows that are at fault, and returns those that were claimed; cause if there are none and nothing tells of a row at fault.
func (v *isolation) end(ctx context.Context, cause error) ([]*row, error) {
	s := v.s
	if v.lost != nil && len(v.rows) == 0 {
		return nil, v.lost
	}
	found, written := false, len(v.rows) > 0 // the server takes what others ask of it, so that it is not at fault
	var last error
	for _, b := range v.bad {
		switch {
		case written, s.queue.db.Refuses(b.err), v.known && s.probe(ctx) == nil:
			s.stepOver(ctx, b.id, b.err, false)
		case !v.known && s.quarantine.doubt(b.id) >= maxDoubts && s.stepOver(ctx, b.id, b.err, v.left > fewLeft):
			written = v.left > fewLeft
		default:
			last = fmt.Errorf("row %s, the first of %d: %w", idText(b.id), max(v.left, len(v.bad)), b.err)
			continue
		}
		found = true
	}
	switch {
	case len(v.rows) > 0 || found:
		sortRows(v.rows)
		return v.rows, nil
	case last != nil:
		return nil, last
	}
	return nil, cause
}

// probe writes to no row as a claim would. An error says that the server, and no row, is at fault.
func (s *claims) probe(ctx context.Context) error { return s.probeBy(ctx, s.ways.Load().usual) }

// probeBy is probe for claims by the statements of t, and runs more of them.
func (s *claims) probeBy(ctx context.Context, t *texts, more ...*statement) error {
	call, cancel := s.patient(ctx)
	defer cancel()
	return s.run.run(call, func(ex Execer) error {
		for _, st := range append(more, t.claim, t.claimWrite, t.claimMany, t.claimOne, t.setAside) {
			if st == nil {
				continue
			}
			vs := s.values()
			vs.lists = &lists{ids: s.queue.db.Dialect.List([]any{nil})}
			rows, err := ex.Query(s.bound(call), st.sql, st.args(&vs)...)
			if err != nil {
				return err
			}
			if err := errors.Join(rows.Err(), rows.Close()); err != nil {
				return err
			}
		}
		return nil
	})
}

// stepOver puts a row off that cannot be claimed: by its time columns, or, if the database refuses that as well, in this process alone; unless
// it must be written, which shows that the server is not at fault. It reports false if nothing came of it.
func (s *claims) stepOver(ctx context.Context, id any, why error, mustWrite bool) bool {
	if s.quarantine.isOff(id) {
		return true // another claim has just done so
	}
	began, pause := time.Now(), s.quarantine.pause(id)
	there, done := true, false
	call, cancel := s.patient(timed(ctx, claimTime))
	defer cancel()
	in, err := s.these([]any{id})
	if waited := errors.Is(why, ErrWaited); err == nil && (mustWrite || !waited) { // else it would wait again
		err = s.run.run(call, func(ex Execer) (err error) {
			vs := s.values()
			vs.id, vs.limit, vs.scan, vs.among, vs.delay = id, 1, 64, in.ids, micros(pause)
			there, done = false, false
			for _, st := range in.hold {
				if !there && err == nil {
					there, err = finds(s.bound(call), ex, st, &vs)
				}
			}
			if err != nil || !there || s.texts.setAside == nil {
				return err
			}
			n, err := s.texts.setAside.exec(s.bound(call), ex, &vs)
			done = n > 0
			return err
		})
	}
	if err == nil && !there {
		s.quarantine.forget(id) // somebody else has it
		return !mustWrite
	}
	if mustWrite && !(done && err == nil) {
		return false
	}
	refused := s.refusal(why)
	refused.PutOff = done && err == nil
	s.hide(id, began, pause, !refused.PutOff)
	s.reg.Notify(settle.Notice{Kind: settle.NoticeRefused, ID: idText(id), Err: refused})
	return true
}

// errKept says that a row stayed as it was where a claim wrote to it.
var errKept = &settle.RefusedError{
	Reason: "a trigger, rule or row level security policy that suppresses updates of the row",
	Err:    errors.New("the statement succeeded but changed nothing"),
}

// marked returns those of claimed rows that the claim has written to, as unmarked has it. Of a row that a trigger has left as it was, by returning OLD, the
// database says that it was updated. Nobody holds that one, and no attempt of it would count: it is stepped over.
func (s *claims) marked(rows []*row, unmarked func(*row) bool) []*row {
	return slices.DeleteFunc(rows, func(r *row) bool {
		if !unmarked(r) {
			return false
		}
		refused := *errKept
		s.hide(r.id, time.Now(), s.quarantine.pause(r.id), true) // it would not be put off either
		s.reg.Notify(settle.Notice{Kind: settle.NoticeRefused, ID: idText(r.id), Err: &refused})
		return true
	})
}

// checkUnclaimed steps over those rows that are still there although a claim of them got none. That somebody else was faster is more
// likely, so it does not look each time.
func (s *claims) checkUnclaimed(ctx context.Context, ids []any) error {
	if len(ids) == 0 || !s.mayCheck() {
		return nil
	}
	in, err := s.these(ids)
	if err != nil {
		return err
	}
	call, cancel := s.patient(ctx)
	defer cancel()
	still, err := s.peek(call, in, len(ids), true)
	found := false
	for _, id := range still {
		suppressed, err := s.claimSuppressed(call, id)
		if err != nil && !s.queue.db.Answered(err) { // the next claim deals with a refusal
			return err
		}
		if suppressed {
			found = true
			s.stepOver(ctx, id, errKept, false)
		}
	}
	if !found {
		s.lastCheck.Store(int64(time.Since(s.epoch)))
	}
	return err
}

// claimSuspects is for a row that seems due and that a claim did not get: somebody else was faster, or the database lets
// a claim pass in silence and changes nothing. It claims rows one by one to find out.
func (s *claims) claimSuspects(ctx context.Context, n int) ([]*row, error) {
	if !s.rules.writes || s.layout.Statements.Claim != "" || !s.mayCheck() {
		return nil, nil
	}
	call, cancel := s.patient(ctx)
	defer cancel()
	ids, err := s.peek(call, s.scope(), n, true)
	if err != nil || len(ids) == 0 {
		s.lastCheck.Store(int64(time.Since(s.epoch)))
		return nil, err
	}
	v := isolation{s: s, n: len(ids), left: len(ids)}
	v.claimParts(ctx, ids, nil)
	if v.lost == nil {
		err = s.checkUnclaimed(ctx, v.none)
	}
	rows, ended := v.end(ctx, nil)
	if len(rows) > 0 {
		return rows, nil
	}
	return nil, errors.Join(err, ended)
}

// checkEvery is how often at most a session looks whether rows are kept from it, while it finds none that are.
const checkEvery = 5 * time.Second

// mayCheck reports whether it is time for such a look.
func (s *claims) mayCheck() bool {
	last := s.lastCheck.Load()
	return last == 0 || time.Since(s.epoch)-time.Duration(last) >= checkEvery
}
