package consume

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle/internal/util/backoff"
	"github.com/settlemq/settle/sqlq/internal/admission"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/pick"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// claims runs a session's claims through its [holder].
//
// One bad row fails a whole claim, for example through a constraint on the attempt, a trigger that
// raises or an unreadable value. The claim is then repeated with fewer rows until the bad rows are
// isolated. They are deferred, and claimed individually after their backoff.
type claims struct {
	*core
	*claimState
	ahead bool // no worker is idle for these claims; see [prefetcher]
}

// claimState is shared by the claims for idle workers and the claims ahead.
type claimState struct {
	variants  atomic.Pointer[claimStatements]
	current   func() scope // returns the current scope; see [scope.now]
	txs       *handlerTxs  // only for leases on a single-writer database
	lastCheck atomic.Int64 // time of the last check for suppressed rows, in nanoseconds since the session began
	slow      atomic.Int32 // consecutive slow claims for which no bad row was found
	picker    *pick.Picker
	nextScan  atomic.Int64 // when the picker has more to read, relative to the session's start
	fair      *pick.Fair   // nil without Table.FairBy
	unclaimed unclaimedRows
}

func newClaims(c *core) *claims {
	s := &claims{core: c, claimState: new(claimState)}
	s.current = s.scope
	s.picker = pick.New(pageReader{s}, time.Now)
	s.useStatements(c.layout, c.stmts)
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
		var pause time.Duration // a row was deferred, and others may follow it
		if s.quarantine.overflows() || s.layout.Statements.Claim != "" && len(s.quarantine.excluded()) > 0 {
			pause = minPause // later claims find it again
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
	ids := s.quarantine.due(n)
	if own {
		s.quarantine.free(ids) // the statement finds them without help
	} else if len(ids) > 0 {
		v := isolation{s: s, n: n, known: true}
		v.claimParts(ctx, ids, nil)
		rows, err := v.end(ctx, nil)
		s.quarantine.retryLater(ids)
		if len(rows) > 0 || err != nil {
			return rows, err
		}
	}
	if s.fair != nil {
		return s.claimFairly(ctx, n)
	}
	return s.claimInOrder(ctx, n)
}

// claimInOrder claims the first rows in claim order that are not excluded.
func (s *claims) claimInOrder(ctx context.Context, n int) ([]*row, error) {
	if s.picker.Excluding() {
		if rows, done, err := s.claimUnexcluded(ctx, n); done {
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
	case err == nil || ctx.Err() != nil || !s.queue.DB.Answered(err):
		return rows, err
	case s.layout.Statements.Claim != "":
		return s.claimFewer(ctx, n, in, err)
	}
	return s.isolate(ctx, n, in, err)
}

// usual runs the normal claim, without any isolation of bad rows.
func (s *claims) usual(ctx context.Context, n int, in scope) ([]*row, error) {
	if s.txs == nil {
		return s.tryClaim(ctx, n, in)
	}
	return s.txs.claim(ctx, func(ctx context.Context) ([]*row, error) { return s.tryClaim(ctx, n, in) })
}

// tryClaim claims rows with the session's form. If a failed claim did commit, its rows simply
// appear claimed. A slow claim fails with ErrWaited.
func (s *claims) tryClaim(ctx context.Context, n int, in scope) ([]*row, error) {
	most := partTime
	if !in.alone || in.routine {
		most = backoff.Double(claimTime, database.CallTimeout, int(s.slow.Load())) // all claims may be slow, with no row at fault
		most = max(most, min(4*s.cursor.scanCost(), database.CallTimeout))         // and a full scan may pass many dead rows
	}
	in.ahead = s.ahead
	began := time.Now()
	rows, err := s.holder.claim(driver.WithTimeLimit(ctx, most), n, in)
	if err == nil {
		return rows, nil
	}
	var u *driver.UnsureError
	for errors.As(err, &u) {
		err = u.Unwrap()
	}
	if class := s.classify(err); class.Waited && ctx.Err() == nil && (!class.Answered || time.Since(began) >= most) { // an earlier error with that code may come from a trigger
		err = fmt.Errorf("%w: %w", database.ErrWaited, err)
		s.cursor.timedOut(began)
	}
	return rows, err
}

// A slow claim usually means that one row waits for another lock, for example in a trigger, while
// the other rows could proceed. The server cancels such a claim, and the consumer waits for the
// response: a slow commit may still have claimed the rows, which must not be abandoned.

const (
	claimTime = 3 * time.Second        // for a normal claim
	partTime  = 500 * time.Millisecond // for a claim that searches for the bad row
	waitTime  = 3 * time.Second        // for the rest of the search, once it has found one
)

// claimStep returns a claim step that appends its result to rows.
func (s *core) claimStep(st *schema.Statement, vs *schema.Values, into *[]*row, scan *schema.Scanner) driver.Step {
	return driver.Step{SQL: st.SQL, Args: st.Args(vs), Walk: true, Rows: func(rows driver.Rows) (err error) {
		*into, err = s.collect((*into)[:0], rows, scan)
		return err
	}}
}

// query runs a claim and collects its rows. See [core.statementContext] for why it ignores
// cancellation.
func (s *core) query(ex driver.Execer, st *schema.Statement, vs *schema.Values, into []*row, scan *schema.Scanner) ([]*row, error) {
	rows, err := ex.Query(context.Background(), st.SQL, st.Args(vs)...)
	if err != nil {
		return into, err
	}
	return s.collect(into, rows, scan)
}

// scope selects the rows that a claim considers: all due rows, all but a few, or only a few. Each
// case has its own statements, so the normal claim pays nothing for the others.
type scope struct {
	*schema.Statements
	ids   any           // the :among list, or nil if unused
	alone bool          // only the listed rows, regardless of their position
	first []driver.Step // steps that precede the claim in its transaction
	fresh func() scope

	routine bool // the listed rows are not suspected of blocking a claim
	ahead   bool // the claim fails with errNeedsWorker unless all of its rows may wait

	waiting *admission.Call // set if the last step of first waits for the lock of the only row; see [lockedClaims]
}

// call returns the call of a claim in the scope.
func (in scope) call(s *core) admission.Call {
	if in.waiting != nil {
		return *in.waiting
	}
	return s.claimCall()
}

// now refreshes the scope after a claim waited for a connection or its turn. Rows may have been
// deferred meanwhile.
func (in scope) now() scope {
	if in.fresh == nil {
		return in
	}
	fresh := in.fresh()
	fresh.ahead = in.ahead
	return fresh
}

// scan starts a cursor scan for the statement. A claim of listed rows does not use the cursor.
func (in *scope) scan(f *cursor, st *schema.Statement) cursorScan {
	if in.alone {
		return cursorScan{}
	}
	return f.scan(st, st != in.Due)
}

// claimStatements holds the statements that find rows. They may name an index, so they are rebuilt
// when it changes.
type claimStatements struct {
	layout       *schema.Layout
	usual        *schema.Statements
	around, only func() (*schema.Statements, error) // exclude the listed rows, or select only them

	listed func() (*schema.Statements, error) // claim the rows that the picker has chosen
	scans  map[any]*schema.Statement          // the queries of its pageReader
}

// useStatements makes claims use the statements t of a layout.
func (s *claims) useStatements(l *schema.Layout, t *schema.Statements) {
	s.variants.Store(&claimStatements{
		layout: l, usual: t, around: s.narrowed(l, false), only: s.narrowed(l, true),
		listed: sync.OnceValues(func() (*schema.Statements, error) { return schema.WithListedClaim(l, t) }),
		scans:  make(map[any]*schema.Statement),
	})
}

// narrowed builds the statements that select only the rows in :among, or all others. It is called
// once per variant.
func (s *claims) narrowed(of *schema.Layout, only bool) func() (*schema.Statements, error) {
	return sync.OnceValues(func() (*schema.Statements, error) {
		l := *of
		among := l.Among("t")
		if only {
			l.Index.Bypassed = l.Index.Claim
			l.Index.Claim = l.Column(schema.RoleID).Index // faster for a few ids
		} else {
			among = "NOT (" + among + ")"
		}
		schema.RestrictRows(&l, among)
		return schema.Build(&l, s.reg.Batch, s.source)
	})
}

// aside returns the rows that claims must not take: quarantined rows, and in-flight rows whose
// lease could not be renewed, for example during an outage. Their handlers may have succeeded, and
// their settlements still apply unless another consumer has taken the row.
func (s *claims) aside() []any {
	aside := s.quarantine.excluded()
	if s.span > 0 {
		aside = append(aside, s.inFlight.Stale(s.staleUpTo())...)
	}
	return aside
}

// scope returns the current scope.
func (s *claims) scope() scope {
	aside := s.aside()
	by := s.variants.Load()
	if len(aside) > 0 {
		if t, err := by.around(); err == nil {
			return scope{Statements: t, ids: s.queue.DB.Dialect.List(aside), fresh: s.current}
		}
	}
	return scope{Statements: by.usual, fresh: s.current}
}

// these returns a scope of only the given rows.
func (s *claims) these(ids []any) (scope, error) {
	t, err := s.variants.Load().only()
	in := scope{Statements: t, ids: s.queue.DB.Dialect.List(ids), alone: true}
	in.first = slices.Clip(s.queue.DB.Dialect.HandlerSettings()) // the planner settings for claims would force a full scan
	return in, err
}

// peek returns the ids of up to n rows that a claim in the scope would consider. With hold, it
// skips locked rows.
func (s *claims) peek(ctx context.Context, in scope, n int, hold bool) (ids []any, err error) {
	all := in.Peek
	if hold {
		all = in.PeekLocked
	}
	for _, st := range all {
		vs := s.values()
		vs.Limit = int64(n)
		vs.Scan = int64(64 + 4*n)
		vs.Among = in.ids
		err = s.run.batch(ctx, func() []driver.Step {
			return append(in.first, driver.Step{SQL: st.SQL, Args: st.Args(&vs), Walk: !in.alone, Rows: func(rows driver.Rows) error {
				ids = ids[:0]
				for rows.Next() {
					var id any
					if err := rows.Scan(&id); err != nil {
						return err
					}
					ids = append(ids, id)
				}
				return nil
			}})
		})
		if err != nil || len(ids) > 0 {
			break
		}
	}
	return ids, err
}

// knownLevels is the :levels list, for databases that cannot skip between priorities by themselves.
// It has only the levels with delayed rows, because each entry adds cost. The list affects the
// speed of claims, never their result.
type knownLevels struct {
	list     atomic.Value // encoded as a statement argument
	read     periodicTask
	sufficed atomic.Bool // the last claim or poll was fast, so the list needs no refresh
}

var levelsCadence = cadence{least: time.Second, most: busyShare * maxCost, limit: database.PingTimeout}

// A claim or a poll that takes slowScan or longer may have scanned a level that is missing from the
// list.
const slowScan = 10 * time.Millisecond

// set replaces the list. It is never empty, because on MySQL nothing is NOT IN an empty list.
func (k *knownLevels) set(d schema.Dialect, levels []any) {
	if len(levels) == 0 {
		levels = []any{int64(0)}
	}
	k.list.Store(d.List(levels))
}

// readLevels refreshes a stale list if the statements use it. On failure the old list stays.
func (s *claims) readLevels(ctx context.Context) {
	l := s.variants.Load().layout
	if !s.stmts.Due.Names(schema.ParamLevels) || l.Index.Claim == "" { // without the index, each level costs a full scan
		return
	}
	s.levels.read.do(ctx, s.core, levelsCadence, func(call context.Context) {
		all, err := schema.DelayedLevels(call, l, s.queue.DB.DB)
		s.checks.levels.Record(ctx, s.reg.Logger, levelsTask, err)
		if err == nil {
			s.levels.set(schema.DialectOf(l), all)
		}
	})
}
