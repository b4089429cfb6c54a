package consume

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/inflight"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// leaseForm holds a row by writing an expiry time, the token. The claim also counts the attempt,
// and a settlement must match both values.
type leaseForm struct{}

func (leaseForm) rules(t *schema.Table, _ settle.Registration) rules {
	return rules{unblocks: t.FIFO, joins: true, writes: true}
}

func (leaseForm) open(ctx context.Context, s *session) (holder, error) {
	if err := s.checkClaimShape(ctx); err != nil {
		return nil, err
	}
	return openLease(s), nil
}

// lease holds a session's rows, whose leases a [renewer] extends.
type lease struct{ s *session }

func openLease(s *session) *lease {
	l := &lease{s: s}
	s.renewLeases()
	checks := watches{requests: s.layout.FIFO}
	if s.layout.Statements.Claim == "" { // a custom claim may move its rows out of the queue
		checks.held = l.wasCancelled
	}
	s.watch(checks)
	return l
}

func (l *lease) claim(ctx context.Context, n int, in scope) ([]*row, error) {
	s := l.s
	if in.waiting != nil { // admitCall then keeps this slot
		var leave func()
		ctx, leave = database.Line(s.queue.DB).Enter(ctx, *in.waiting, 0)
		defer leave()
	}
	call, end := s.admitCall(ctx)
	defer end()
	rows, began, err := l.claimRows(call, n, in)
	if errors.Is(err, errNeedsWorker) {
		s.offerAgain(rows)
	}
	if err != nil {
		return nil, err
	}
	for _, r := range rows {
		r.prefetched.Store(in.ahead)
	}
	s.track(rows, began)
	return rows, nil
}

// claimRows claims up to n rows and commits. The session owns the rows once it returns.
func (l *lease) claimRows(ctx context.Context, n int, in scope) (rows []*row, began time.Duration, err error) {
	ctx, leave := database.Line(l.s.queue.DB).Enter(ctx, in.call(l.s.core), 0)
	defer leave()
	look := in.scan(&l.s.cursor, in.Claim)
	for second := false; ; {
		rows, began, err = l.claimBy(ctx, in, second, &look, n)
		if err != nil || len(rows) > 0 {
			break
		}
		if look.again() {
			continue
		}
		if second || in.Second == nil {
			break
		}
		second = true
	}
	if err == nil {
		sortRows(rows)
		look.found(rows)
		rows = l.s.claims.marked(rows, func(r *row) bool { return r.flight.Fence().Token == nil })
	}
	return rows, began, err
}

// claimBy claims rows with the first or second claim statement.
func (l *lease) claimBy(ctx context.Context, in scope, second bool, look *cursorScan, n int) (rows []*row, began time.Duration, err error) {
	s := l.s
	scan := schema.NewScanner(s.layout)
	stepsOf := func(single bool) []driver.Step {
		began = s.now()
		in := in.now() // it may have waited for its turn
		st := in.Claim
		switch {
		case second:
			st = in.Second
		case single:
			st = in.Single
		}
		vs := s.values()
		vs.Limit = int64(n)
		vs.Scan = int64(64 + 4*n)
		vs.Among = in.ids
		look.bind(&vs)
		all := in.first
		if s.stmts.Guard != nil {
			all = append(all, driver.Step{SQL: s.stmts.Guard.SQL, Args: s.stmts.Guard.Args(&vs)})
		}
		step := s.claimStep(st, &vs, &rows, scan)
		if read := step.Rows; in.ahead && s.layout.ClaimAhead == 0 {
			step.Rows = func(r driver.Rows) error { return read(&boundedRows{Rows: r, s: s.core, scan: scan}) }
		}
		return append(all, step)
	}
	steps := func() []driver.Step { return stepsOf(false) }
	switch {
	case n == 1 && !in.ahead && !second && in.Single != nil:
		err = l.claimSingle(ctx, stepsOf, &rows)
		return rows, began, err
	case s.stmts.ClaimWrite != nil, in.ahead:
		err = l.claimInTwoSteps(ctx, steps, in.ahead, &rows)
		return rows, began, err
	case s.layout.Statements.Claim == "":
		err = s.run.batch(ctx, steps)
		return rows, began, err
	}
	err = s.run.run(ctx, func(ex driver.Execer) error {
		if err := ex.Batch(s.statementContext(ctx), steps()); err != nil {
			return err
		}
		if len(rows) > n { // roll the claim back
			return fmt.Errorf("Statements.Claim returned %d rows, but :limit was %d", len(rows), n)
		}
		return nil
	})
	return rows, began, err
}

// claimSingle reads one row and writes its claim in the same transaction.
func (l *lease) claimSingle(ctx context.Context, steps func(single bool) []driver.Step, rows *[]*row) error {
	s := l.s
	return s.run.run(ctx, func(ex driver.Execer) error {
		if err := ex.Batch(s.statementContext(ctx), steps(true)); err != nil || len(*rows) == 0 {
			return err
		}
		vs := s.valuesOf((*rows)[0])
		if n, err := s.stmts.WriteSingle.Exec(s.statementContext(ctx), ex, &vs); err != nil || n > 0 {
			return err
		}
		// A trigger suppressed the write. The normal claim returns only the rows that it changed.
		return ex.Batch(s.statementContext(ctx), steps(false))
	})
}

// wasCancelled reports whether a row that has left the queue has also lost its fence. A handler that
// changes the Group or ProcessedAt of its own row keeps the fence, and continues.
func (l *lease) wasCancelled(ctx context.Context, r *row) bool {
	s := l.s
	ctx, cancel := database.Line(s.queue.DB).Limit(ctx, database.PingTimeout)
	defer cancel()
	err := s.fenced(ctx, r, func(vs *schema.Values) (bool, error) {
		return s.counts(ctx, database.Primary(s.queue.DB), s.stmts.StillFenced, vs)
	})
	undisturbed := inflight.State{Phase: inflight.Running, Standing: inflight.Owned}
	return errors.Is(err, settle.ErrLeaseLost) && r.flight.State() == undisturbed && l.ours(r)
}

// ours reports whether the lease of r is certain not to have expired.
func (l *lease) ours(r *row) bool { return l.s.now()-r.flight.Lease().Written < l.s.span }

func (l *lease) settle(ctx context.Context, jobs []job) { l.s.settleTogether(ctx, jobs) }

func (l *lease) abandon(ctx context.Context, left []*row) error {
	var delivered, prefetched []*row
	for _, r := range left {
		if r.prefetched.Load() {
			prefetched = append(prefetched, r)
		} else {
			delivered = append(delivered, r)
		}
	}
	var err error
	if len(prefetched) > 0 { // no handler has seen them, so they keep their attempts
		err = l.s.releaseClaimed(ctx, prefetched)
	}
	if len(delivered) > 0 {
		err = errors.Join(err, l.s.freeAll(ctx, delivered))
	}
	return err
}

func (l *lease) freed(*row) {}

// claimInTwoSteps locks rows and then marks them, for databases that cannot do both in one
// statement. It uses one transaction and two round trips. A claim ahead does so on every database,
// because it must see its rows before it commits.
func (l *lease) claimInTwoSteps(ctx context.Context, steps func() []driver.Step, ahead bool, rows *[]*row) error {
	db := l.s.queue.DB
	return database.RetryTx(ctx, db, func() error {
		conn, err := db.DB.Conn(ctx)
		if err != nil {
			return err
		}
		over := driver.Connected(ctx, conn.Cancel)
		err = l.writeClaim(ctx, conn, steps(), ahead, rows)
		over()
		if err != nil && l.s.stmts.Unguard != nil {
			conn.Kill() // it may hold the guard
		}
		err = errors.Join(err, conn.Close())
		if driver.IsUnsure(err) && len(*rows) > 0 { // if they were marked, no consumer has them
			call, cancel := l.s.callContext(context.WithoutCancel(ctx))
			defer cancel()
			err = errors.Join(err, l.s.releaseClaimed(call, *rows))
		}
		return err
	})
}

func (l *lease) writeClaim(ctx context.Context, conn driver.Conn, steps []driver.Step, ahead bool, rows *[]*row) error {
	s := l.s
	var guarded any = true
	if s.stmts.Guard != nil && s.stmts.Unguard != nil {
		steps[len(steps)-2].Rows = func(r driver.Rows) error { return driver.ScanOne(r, &guarded) }
	}
	tx, err := driver.BeginLimited(ctx, conn, database.Line(s.queue.DB).IdleTimeout(ctx), steps...)
	if err != nil {
		return err
	}
	if !isTrue(guarded) {
		return errors.Join(errGuarded, tx.Rollback(ctx))
	}
	// A claim ahead sees its rows before it commits. It rolls back if a crash could dead-letter one of
	// them while the row still waits for a worker, or if they would take too much memory.
	if ahead && (slices.ContainsFunc(*rows, (*row).needsWorker) || s.isOversized(len(*rows), bodyBytes(*rows))) {
		return errors.Join(errNeedsWorker, tx.Rollback(ctx))
	}
	var last, after []driver.Step
	marked := int64(len(*rows))
	if len(*rows) > 0 && s.stmts.ClaimWrite != nil {
		vs := s.values()
		vs.Token = (*rows)[0].flight.Fence().Token
		ids := make([]any, len(*rows))
		for i, r := range *rows {
			ids[i] = r.id
		}
		vs.Lists = &schema.RowLists{IDs: s.queue.DB.Dialect.List(ids)}
		last = append(last, driver.Step{SQL: s.stmts.ClaimWrite.SQL, Args: s.stmts.ClaimWrite.Args(&vs), Touched: func(n int64) { marked = n }})
	}
	unguarded := any(true)
	if st := s.stmts.Unguard; st != nil {
		vs := s.values()
		after = append(after, driver.Step{SQL: st.SQL, Args: st.Args(&vs), Rows: func(r driver.Rows) error { return driver.ScanOne(r, &unguarded) }})
	}
	err = tx.Commit(ctx, last, after)
	switch {
	case errors.As(err, new(*driver.AfterError)), err == nil && !isTrue(unguarded):
		conn.Kill() // the rows are claimed; closing the connection releases the rest
	case err != nil:
		return fmt.Errorf("commit: %w", err)
	}
	if n := int64(len(*rows)); marked != n { // never deliver a row whose claim was not recorded
		*rows = nil
		return fmt.Errorf("a claim locked %d rows but updated only %d; check the table's triggers", n, marked)
	}
	return nil
}

var errGuarded = errors.New("timed out waiting for another claim on this queue")

// isTrue reports whether a database returned true or 1.
func isTrue(v any) bool {
	switch v := v.(type) {
	case bool:
		return v
	case int64:
		return v == 1
	}
	return false
}
