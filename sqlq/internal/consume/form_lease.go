package consume

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/outage"
	"github.com/settlemq/settle/sqlq/internal/driver"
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
	if err := s.queue.DB.starvationWarning(s.source, s.reg); err != nil {
		s.reg.Notify(settle.Notice{Kind: settle.NoticeWeakened, Err: err})
	}
	return openLease(s), nil
}

// lease holds a session's rows. A goroutine renews the leases of in-flight rows.
type lease struct {
	s    *session
	span time.Duration

	renewing context.Context // ends with the session
	stop     context.CancelFunc
	renewal  sync.WaitGroup
	late     outage.Memory // leases that could not be renewed

	mu     sync.Mutex // guards the fields below
	renews bool       // the renewal goroutine is running
	closed bool
}

// Renewal runs renewSteps times per lease duration, and renews leases that would be more than half
// over at the next run.
const renewSteps = 10

func openLease(s *session) *lease {
	l := &lease{s: s, span: schema.LeaseOf(&s.layout.Table)}
	l.renewing, l.stop = context.WithCancel(s.background)
	if s.layout.FIFO {
		s.listen()
	}
	return l
}

func (l *lease) claim(ctx context.Context, n int, in scope) ([]*row, error) {
	s := l.s
	call, cancel := s.callContext(ctx)
	defer cancel()
	rows, began, err := l.claimRows(call, n, in)
	if err != nil {
		return nil, err
	}
	s.inFlight.add(rows, began)
	l.ensureRenewal()
	return rows, nil
}

// ensureRenewal starts the renewal goroutine if it is not running.
func (l *lease) ensureRenewal() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.renews && !l.closed {
		l.renews = true
		l.renewal.Go(l.renew)
	}
}

// stopIfIdle ends renewal if there is nothing to renew, and reports whether it did.
func (l *lease) stopIfIdle() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.renews = !l.s.inFlight.empty()
	return !l.renews
}

// claimRows claims up to n rows and commits. The session owns the rows once it returns.
func (l *lease) claimRows(ctx context.Context, n int, in scope) (rows []*row, began time.Duration, err error) {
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
		rows = l.s.claims.marked(rows, func(r *row) bool { return r.token == nil })
	}
	return rows, began, err
}

// claimBy claims rows with the first or second claim statement.
func (l *lease) claimBy(ctx context.Context, in scope, second bool, look *cursorScan, n int) (rows []*row, began time.Duration, err error) {
	s := l.s
	scan := schema.NewScanner(s.layout)
	stepsOf := func(single bool) []driver.Step {
		began = time.Since(s.epoch)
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
		return append(all, s.claimStep(st, &vs, &rows, scan))
	}
	steps := func() []driver.Step { return stepsOf(false) }
	switch {
	case n == 1 && !second && in.Single != nil:
		err = l.claimSingle(ctx, stepsOf, &rows)
		return rows, began, err
	case s.stmts.ClaimWrite != nil:
		err = l.claimInTwoSteps(ctx, steps, &rows)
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

// running returns a copy of r's fence. ok reports that r is leased, and that no settlement by this or
// a later delivery can have committed.
func (l *lease) running(r *row) (fence *row, ok bool) {
	l.s.inFlight.mu.Lock()
	defer l.s.inFlight.mu.Unlock()
	fence = &row{id: r.id, attempt: r.attempt, token: r.token, proposed: slices.Clone(r.proposed), claimed: r.claimed}
	return fence, r.state == rowIdle && !r.unsure && !r.again && l.ours(r)
}

// wasCancelled reports whether a row that has left the queue has also lost its fence. A handler that
// changes the Group or ProcessedAt of its own row keeps the fence, and continues.
func (l *lease) wasCancelled(r *row) bool {
	ctx, cancel := context.WithTimeout(l.renewing, PingTimeout)
	defer cancel()
	before, _ := l.running(r)
	kept, err := l.s.matches(ctx, l.s.queue.DB.DB, l.s.stmts.StillFenced, before)
	after, ok := l.running(r)
	return err == nil && !kept && ok && after.claimed == before.claimed // not renewed meanwhile
}

// renew is the renewal loop. It also watches for cancellations, and returns when no leases remain.
func (l *lease) renew() {
	if l.s.layout.Statements.Claim == "" { // a custom claim may move its rows out of the queue
		defer l.s.watchCancellations(l.wasCancelled).close()
	}
	ctx := l.renewing
	ticker := time.NewTicker(l.span / renewSteps)
	defer ticker.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
		}
		if l.stopIfIdle() {
			l.reportRecovery()
			return
		}
		if l.s.txs.busy() {
			l.s.txs.overdue(ctx)
			continue // renewal would wait for a handler whose settlement waits for renewal
		}
		age := l.span/2 - l.span/renewSteps
		if rows := l.s.inFlight.due(time.Since(l.s.epoch) - age); len(rows) > 0 {
			l.renewRows(ctx, rows)
		}
	}
}

// renewRows extends the rows' leases, fenced like a settlement. It reports rows that were lost or
// whose lease expired before renewal. One rejected row does not affect the others.
func (l *lease) renewRows(ctx context.Context, rows []*row) {
	s := l.s
	within, cancel := context.WithTimeout(ctx, l.span/2)
	defer cancel()
	limit := min(s.lockTimeout(), l.span/4)
	kept := make([]bool, len(rows))
	next := make([]any, len(rows))
	var at time.Duration
	// Times are computed from the claim's token, so rounding errors do not accumulate.
	advance := func() {
		at = time.Since(s.epoch)
		for i, r := range rows {
			next[i] = s.queue.DB.Dialect.Advance(s.layout.Column(schema.RoleLockedUntil), r.first, at-r.firstAt)
		}
	}
	advance() // the later tries need tokens even if the first transaction never begins
	// Try all rows together first.
	err := s.withLockTimeout(within, limit, func(ctx context.Context) error {
		return l.renewSome(ctx, rows, next, kept, advance)
	})
	if driver.IsUnsure(err) { // they may have been renewed, so check again
		s.inFlight.propose(rows, next)
	}
	// Then skip rows that others have locked, and bisect if a row is rejected.
	late := make([]error, len(rows)) // why each row was not renewed
	if err != nil && s.classify(err).Waited && s.stmts.LockFreeToRenew != nil {
		s.operation("renew").Failed(len(rows), err).Repeat(func() bool {
			err = s.withLockTimeout(within, l.span/2, func(ctx context.Context) error {
				return l.renewUnlocked(ctx, rows, next, kept, late)
			})
			return err == nil && !slices.Contains(kept, false)
		})
	}
	if err != nil {
		s.operation("renew").Failed(len(rows), err).Repeat(func() bool {
			late = s.queue.DB.bisect(len(rows), err, func(from, to int) error {
				return s.withLockTimeout(within, limit, func(ctx context.Context) error {
					return l.renewSome(ctx, rows[from:to], next[from:to], kept[from:to], func() {})
				})
			})
			return cmp.Or(late...) == nil && !slices.Contains(kept, false)
		})
	}
	if slices.Contains(kept, true) {
		s.accepted.Add(1)
	}
	// An untouched row is lost, unless it is unchanged: then the write was suppressed.
	for i, r := range rows {
		if late[i] == nil && !kept[i] && !r.unsure {
			there, err := s.stillClaimed(within, s.queue.DB.DB, r)
			switch {
			case there || err != nil:
				late[i] = cmp.Or(err, ErrSuppressed)
				continue
			}
			switch err := s.lossReason(within, r); {
			case errors.Is(err, settle.ErrCancelled):
				s.notifyCancelled(r)
			case !errors.Is(err, settle.ErrLeaseLost):
				late[i] = err
			}
		}
	}
	l.reportUnrenewed(ctx, rows, late, slices.Contains(kept, true))
	for _, i := range l.renewedRows(rows, kept, late, next, at) {
		if cancelled, _ := s.inFlight.status(rows[i]); cancelled { // its handler was notified
			continue
		}
		cause := lostRow(s.source, rows[i].id)
		if late[i] != nil {
			cause = fmt.Errorf("%w: lease expired after failed renewals: %w", cause, late[i])
		}
		s.reg.Notify(settle.Notice{Kind: settle.NoticeLeaseLost, Delivery: &rows[i].Delivery, Err: cause})
	}
}

// reportUnrenewed reports rows that were not renewed. It names them if other rows succeeded.
func (l *lease) reportUnrenewed(ctx context.Context, rows []*row, late []error, others bool) {
	s := l.s
	var away []error
	for i, err := range late {
		if err == nil {
			continue
		}
		class := s.classify(err)
		reason := class.Reason
		switch {
		case errors.Is(err, ErrSuppressed):
			reason = schema.SuppressorReason(s.layout)
		case !class.Answered || class.Kind != schema.Refused && !others:
			away = append(away, err)
			continue
		}
		refused := &settle.RefusedError{Reason: reason, Err: fmt.Errorf("%s: renewing the lease of row %s: %w", s.source, schema.IDText(rows[i].id), err)}
		s.reg.Notify(settle.Notice{Kind: settle.NoticeRefused, ID: rows[i].ID, Err: refused})
	}
	switch {
	case len(away) == 0:
		l.reportRecovery()
	case ctx.Err() == nil && l.late.Begins():
		s.reg.Logger.Warn("lease renewal failed; retrying", "rows", len(away), "error", errors.Join(slices.Compact(away)...))
	}
}

// reportRecovery reports the end of an outage, once all leases are renewed or no longer need
// renewal.
func (l *lease) reportRecovery() {
	if after := l.late.Ends(); after > 0 {
		l.s.reg.Logger.Info("lease renewal recovered", "after", after)
	}
}

// renewSome renews rows in one transaction. It calls first when the transaction begins.
func (l *lease) renewSome(ctx context.Context, rows []*row, next []any, kept []bool, first func()) (err error) {
	defer func() {
		if err != nil {
			clear(kept)
		}
	}()
	if l.s.stmts.RenewMany == nil {
		return l.s.run.run(ctx, func(ex driver.Execer) error {
			first()
			clear(kept)
			return l.renewOn(ctx, ex, rows, next, kept)
		})
	}
	return l.s.run.batch(ctx, func() []driver.Step {
		first()
		clear(kept)
		return []driver.Step{l.renewStep(rows, next, kept)}
	})
}

// renewStep renews all rows in one statement.
func (l *lease) renewStep(rows []*row, next []any, kept []bool) driver.Step {
	e, of := renewals(rows, next)
	return l.s.step(l.s.stmts.RenewMany, e, func(n int) { kept[of[n]] = true })
}

// renewals returns the renewal entries for rows, and the row of each entry.
func renewals(rows []*row, next []any) (e *entries, of []int) {
	e = &entries{}
	for i, r := range rows {
		e.addRow(nil, r)
		for len(of) < e.len() {
			of = append(of, i)
			e.nextTokens = append(e.nextTokens, next[i])
		}
	}
	return e, of
}

// renewOn renews rows on ex, one by one if there is no batch statement.
func (l *lease) renewOn(ctx context.Context, ex driver.Execer, rows []*row, next []any, kept []bool) error {
	s := l.s
	if s.stmts.RenewMany != nil {
		return ex.Batch(ctx, []driver.Step{l.renewStep(rows, next, kept)})
	}
	for i, r := range rows {
		vs := s.valuesOf(r)
		vs.NextToken = next[i]
		for vs.Token = range r.tokens {
			n, err := s.stmts.Renew.Exec(s.statementContext(ctx), ex, &vs)
			if err != nil {
				return err
			}
			if kept[i] = n > 0; kept[i] {
				break
			}
		}
	}
	return nil
}

// renewedRows returns renewed rows to the in-flight state and reports which were lost.
func (l *lease) renewedRows(rows []*row, kept []bool, late []error, next []any, at time.Duration) (lost []int) {
	w := &l.s.inFlight
	now := time.Since(l.s.epoch)
	w.mu.Lock()
	defer w.mu.Unlock()
	for i, r := range rows {
		r.state = rowIdle
		switch err := late[i]; {
		case err == nil && kept[i]:
			r.token = next[i]
			r.proposed = nil
			r.claimed = at
			r.expired = false
			w.unlink(r)
			w.push(r)
		case err == nil && r.unsure:
			// Either our settlement committed or the row is lost. Settle determines which.
		case err == nil:
			r.state = rowLost
			w.remove(r)
			lost = append(lost, i)
		default:
			if driver.IsUnsure(err) {
				r.propose(next[i])
			}
			if now-r.claimed >= l.span && !r.expired {
				r.expired = true
				lost = append(lost, i)
			}
		}
	}
	close(w.renewed)
	w.renewed = nil
	return lost
}

// ours reports whether the lease of r is certain not to have expired.
func (l *lease) ours(r *row) bool { return time.Since(l.s.epoch)-r.claimed < l.span }

func (l *lease) settle(ctx context.Context, jobs []job) { l.s.settleTogether(ctx, jobs) }

func (l *lease) abandon(ctx context.Context, left []*row) error {
	return l.s.freeAll(ctx, left)
}

func (l *lease) freed(*row) {}

func (l *lease) close() {
	l.mu.Lock()
	l.closed = true // a late claim must not restart renewal
	l.mu.Unlock()
	l.stop()
	l.renewal.Wait()
	l.s.listener.close()
}

// claimInTwoSteps locks rows and then marks them, for databases that cannot do both in one
// statement. It uses one transaction and two round trips.
func (l *lease) claimInTwoSteps(ctx context.Context, steps func() []driver.Step, rows *[]*row) error {
	db := l.s.queue.DB
	return RetryTx(ctx, db, func() error {
		conn, err := db.DB.Conn(ctx)
		if err != nil {
			return err
		}
		over := driver.Connected(ctx, conn.Cancel)
		err = l.writeClaim(ctx, conn, steps(), rows)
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

func (l *lease) writeClaim(ctx context.Context, conn driver.Conn, steps []driver.Step, rows *[]*row) error {
	s := l.s
	var guarded any = true
	if s.stmts.Guard != nil && s.stmts.Unguard != nil {
		steps[0].Rows = func(r driver.Rows) error { return driver.ScanOne(r, &guarded) }
	}
	tx, err := conn.Begin(ctx, steps...)
	if err != nil {
		return err
	}
	if !isTrue(guarded) {
		return errors.Join(errGuarded, tx.Rollback(ctx))
	}
	var last, after []driver.Step
	marked := int64(len(*rows))
	if len(*rows) > 0 {
		vs := s.values()
		vs.Token = (*rows)[0].token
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
	var behind *driver.AfterError
	switch {
	case errors.As(err, &behind), err == nil && !isTrue(unguarded):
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

// renewUnlocked renews the rows that nobody else has locked, and records the others in late. A
// batch statement would wait for a row locked by a manual FOR UPDATE or a handler's own
// transaction, and all other leases would expire with it.
func (l *lease) renewUnlocked(ctx context.Context, rows []*row, next []any, kept []bool, late []error) error {
	s := l.s
	e, of := renewals(rows, next)
	return s.run.run(ctx, func(ex driver.Execer) error {
		clear(kept)
		clear(late)
		step, h := s.lockFreeStep(s.stmts.LockFreeToRenew, e)
		if err := ex.Batch(ctx, []driver.Step{step}); err != nil {
			return err
		}
		var free []*row
		var at []int
		var tokens []any
		for n, ours := range h.mine {
			i := of[n]
			if ours {
				free = append(free, rows[i])
				at = append(at, i)
				tokens = append(tokens, next[i])
			} else {
				late[i] = ErrForeign
			}
		}
		if len(free) == 0 {
			return nil
		}
		renewed := make([]bool, len(free))
		if err := l.renewOn(ctx, ex, free, tokens, renewed); err != nil {
			return err
		}
		for n, i := range at {
			kept[i] = renewed[n]
		}
		return nil
	})
}
