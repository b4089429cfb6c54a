package engine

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
	"github.com/settlemq/settle/sqlq"
)

// leaseForm holds a row by a time in its table. The claim counts the attempt and writes that time, the token; only who
// knows both can settle the row.
type leaseForm struct{ sqlq.Lease }

func (f leaseForm) check(t *Table, source string) error {
	switch {
	case f.For < 0 || f.For > 0 && f.For < minLease:
		return refuse(source, "Lease.For", fmt.Sprintf("%v is too short", f.For), fmt.Sprintf("use at least %v, or zero for %v", minLease, defaultLease))
	case t.LockedUntil == "":
		return refuse(source, "LockedUntil", "required by the Lease form", "set the column name, or use another form")
	}
	return nil
}

func (leaseForm) build(b *builder) {
	l, own := b.l, &b.l.Statements
	c := l.d.Claim(l)
	if own.Claim != "" {
		c = Claim{Rows: own.Claim}
	}
	b.guard, b.claim, b.second, b.claimWrite = b.make("", c.Guard), b.make("Statements.Claim", c.Rows), b.make("", c.Second), b.make("", c.Write)
	b.single, b.writeSingle, b.unguard = b.make("", c.Single), b.make("", c.WriteSingle), b.make("", c.Unguard)
	b.renew = b.make("Statements.Renew", firstOf(own.Renew, l.update(l.renewal(one))))
	if b.server != nil {
		if own.Renew == "" {
			b.renewMany = b.make("", b.server.Many(l, l.renewal(PerRow)))
		}
		b.lockFree, b.lockFreeToRenew = b.make("", b.server.LockFree(l, false)), b.make("", b.server.LockFree(l, true))
	}
}

func (leaseForm) rules(t *Table, _ settle.Registration) rules {
	return rules{unblocks: t.FIFO, joins: true, writes: true}
}

func (leaseForm) open(ctx context.Context, s *session) (holder, error) {
	if err := s.checkClaimShape(ctx); err != nil {
		return nil, err
	}
	if err := s.queue.db.starved(s.source, s.reg); err != nil {
		s.reg.Notify(settle.Notice{Kind: settle.NoticeWeakened, Err: err})
	}
	return openLease(s), nil
}

// lease holds rows for a session. A goroutine renews what stays in work.
type lease struct {
	s    *session
	span time.Duration

	renewing context.Context // ends with the session
	stop     context.CancelFunc
	renewal  sync.WaitGroup
	late     outage.Memory // leases that could not be renewed

	mu     sync.Mutex // guards what follows
	renews bool       // the goroutine runs
	closed bool
}

// Renewal looks renewSteps times a lease, and renews what the next look would
// find beyond the half of its life.
const renewSteps = 10

func openLease(s *session) *lease {
	l := &lease{s: s, span: s.layout.lease()}
	l.renewing, l.stop = context.WithCancel(context.Background())
	if s.layout.FIFO {
		s.listen()
	}
	return l
}

func (l *lease) claim(ctx context.Context, n int, in scope) ([]*row, error) {
	s := l.s
	call, cancel := s.patient(ctx)
	defer cancel()
	rows, began, err := l.claimRows(call, n, in)
	if err != nil {
		return nil, err
	}
	s.work.add(rows, began)
	l.keep()
	return rows, nil
}

// keep has rows that are in work now renewed as long as they are.
func (l *lease) keep() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.renews && !l.closed {
		l.renews = true
		l.renewal.Go(l.renew)
	}
}

// rests ends renewing if there is nothing to renew, and reports whether that is so.
func (l *lease) rests() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.renews = !l.s.work.empty()
	return !l.renews
}

// claimRows takes up to n rows and commits that. They are ours from the time it returns with them.
func (l *lease) claimRows(ctx context.Context, n int, in scope) (rows []*row, began time.Duration, err error) {
	look := in.look(&l.s.floor, in.claim)
	for second := false; ; {
		rows, began, err = l.claimBy(ctx, in, second, &look, n)
		if err != nil || len(rows) > 0 {
			break
		}
		if look.again() {
			continue
		}
		if second || in.second == nil {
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

// claimBy takes rows by the claim's first statement, or its second.
func (l *lease) claimBy(ctx context.Context, in scope, second bool, look *look, n int) (rows []*row, began time.Duration, err error) {
	s := l.s
	scan := newScanner(s.layout)
	stepsOf := func(single bool) []Step {
		began = time.Since(s.epoch)
		in := in.now() // it may have waited for its turn
		st := in.claim
		switch {
		case second:
			st = in.second
		case single:
			st = in.single
		}
		vs := s.values()
		vs.limit, vs.scan, vs.among = int64(n), int64(64+4*n), in.ids
		look.bind(&vs)
		all := in.first
		if s.texts.guard != nil {
			all = append(all, Step{SQL: s.texts.guard.sql, Args: s.texts.guard.args(&vs)})
		}
		return append(all, s.claimStep(st, &vs, &rows, scan))
	}
	steps := func() []Step { return stepsOf(false) }
	switch {
	case n == 1 && !second && in.single != nil:
		err = l.claimSingle(ctx, stepsOf, &rows)
		return rows, began, err
	case s.texts.claimWrite != nil:
		err = l.claimInTwoSteps(ctx, steps, &rows)
		return rows, began, err
	case s.layout.Statements.Claim == "":
		err = s.run.batch(ctx, steps)
		return rows, began, err
	}
	err = s.run.run(ctx, func(ex Execer) error {
		if err := ex.Batch(s.bound(ctx), steps()); err != nil {
			return err
		}
		if len(rows) > n { // so it is not committed
			return fmt.Errorf("Statements.Claim returned %d rows, but :limit was %d", len(rows), n)
		}
		return nil
	})
	return rows, began, err
}

// claimSingle reads a row by the steps, and writes its claim in the same transaction.
func (l *lease) claimSingle(ctx context.Context, steps func(single bool) []Step, rows *[]*row) error {
	s := l.s
	return s.run.run(ctx, func(ex Execer) error {
		if err := ex.Batch(s.bound(ctx), steps(true)); err != nil || len(*rows) == 0 {
			return err
		}
		vs := s.valuesOf((*rows)[0])
		if n, err := s.texts.writeSingle.exec(s.bound(ctx), ex, &vs); err != nil || n > 0 {
			return err
		}
		// A trigger has swallowed it. The usual claim returns only what it has written.
		return ex.Batch(s.bound(ctx), steps(false))
	})
}

// claimStep is a claim whose rows are collected into rows.
func (s *core) claimStep(st *statement, vs *values, into *[]*row, scan *scanner) Step {
	return Step{SQL: st.sql, Args: st.args(vs), Walk: true, Rows: func(rows Rows) (err error) {
		*into, err = s.collect((*into)[:0], rows, scan)
		return err
	}}
}

// renew is the loop that holds leases for longer. It ends when there are none.
func (l *lease) renew() {
	ctx := l.renewing
	ticker := time.NewTicker(l.span / renewSteps)
	defer ticker.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
		}
		if l.rests() {
			l.inTime()
			return
		}
		if l.s.txs.busy() {
			l.s.txs.overdue(ctx)
			continue // it would wait for a handler, and the settlement of that for it
		}
		age := l.span/2 - l.span/renewSteps
		if rows := l.s.work.due(time.Since(l.s.epoch) - age); len(rows) > 0 {
			l.renewRows(ctx, rows)
		}
	}
}

// renewRows holds rows for another lease from now on, fenced as a settlement
// is. It tells of those that are lost, and of those whose lease has ended while they could
// not be renewed. One that the database does not renew takes no other with it.
func (l *lease) renewRows(ctx context.Context, rows []*row) {
	s := l.s
	within, cancel := context.WithTimeout(ctx, l.span/2)
	defer cancel()
	kept, next := make([]bool, len(rows)), make([]any, len(rows))
	var at time.Duration
	// All together first. Times reckon from what the claim wrote, so that what a column rounds off does not add up.
	err := s.briefly(within, s.short(), func(ctx context.Context) error {
		return l.renewSome(ctx, rows, next, kept, func() {
			at = time.Since(s.epoch)
			for i, r := range rows {
				next[i] = s.queue.db.Dialect.Advance(s.layout.Column(RoleLockedUntil), r.first, at-r.firstAt)
			}
		})
	})
	if unknown(err) { // they may be renewed, and are looked for again
		s.work.propose(rows, next)
	}
	// Then around those that somebody else has locked; and if a row is refused, in ever smaller parts.
	late := make([]error, len(rows)) // what kept each from being renewed
	if err != nil && s.waited(err) && len(rows) > 1 && s.texts.lockFreeToRenew != nil {
		err = l.renewUnlocked(within, rows, next, kept, late)
	}
	if err != nil {
		late = s.queue.db.apart(len(rows), err, func(from, to int) error {
			return s.briefly(within, s.short(), func(ctx context.Context) error {
				return l.renewSome(ctx, rows[from:to], next[from:to], kept[from:to], func() {})
			})
		})
	}
	if slices.Contains(kept, true) {
		s.passed.Add(1)
	}
	// A row that was not touched is lost, unless it is there as it was: then something swallows what is written.
	for i, r := range rows {
		if late[i] == nil && !kept[i] && !r.unsure {
			there, err := s.still(within, s.queue.db.DB, r)
			switch {
			case there || err != nil:
				late[i] = cmp.Or(err, errSwallowed)
				continue
			}
			switch err := s.parted(within, r); {
			case errors.Is(err, settle.ErrCancelled):
				s.tellCancelled(r)
			case !errors.Is(err, settle.ErrLeaseLost):
				late[i] = err
			}
		}
	}
	l.tellLate(ctx, rows, late, slices.Contains(kept, true))
	for _, i := range l.renewedRows(rows, kept, late, next, at) {
		if cancelled, _ := s.work.knows(rows[i]); cancelled { // its handler knows
			continue
		}
		cause := lostRow(s.source, rows[i].id)
		if late[i] != nil {
			cause = fmt.Errorf("%w: lease expired after failed renewals: %w", cause, late[i])
		}
		s.reg.Notify(settle.Notice{Kind: settle.NoticeLeaseLost, Delivery: &rows[i].Delivery, Err: cause})
	}
}

// tellLate tells of rows that were not renewed: by name if they are at fault, because others were.
func (l *lease) tellLate(ctx context.Context, rows []*row, late []error, others bool) {
	s := l.s
	var away []error
	for i, err := range late {
		if err == nil {
			continue
		}
		answer, reason := s.queue.db.answer(err)
		switch {
		case errors.Is(err, errSwallowed):
			reason = s.layout.swallower()
		case !s.queue.db.Answered(err) || answer != Refused && !others:
			away = append(away, err)
			continue
		}
		refused := &settle.RefusedError{Reason: reason, Err: fmt.Errorf("%s: renewing the lease of row %s: %w", s.source, idText(rows[i].id), err)}
		s.reg.Notify(settle.Notice{Kind: settle.NoticeRefused, ID: rows[i].ID, Err: refused})
	}
	switch {
	case len(away) == 0:
		l.inTime()
	case ctx.Err() == nil && l.late.Begins():
		s.reg.Logger.Warn("lease renewal failed; retrying", "rows", len(away), "error", errors.Join(slices.Compact(away)...))
	}
}

// inTime tells that an outage is over, if there was one: all leases are renewed, or none has to be any more.
func (l *lease) inTime() {
	if after := l.late.Ends(); after > 0 {
		l.s.reg.Logger.Info("lease renewal recovered", "after", after)
	}
}

// renewSome renews rows in one transaction. first is called when that begins.
func (l *lease) renewSome(ctx context.Context, rows []*row, next []any, kept []bool, first func()) (err error) {
	defer func() {
		if err != nil {
			clear(kept)
		}
	}()
	if l.s.texts.renewMany == nil {
		return l.s.run.run(ctx, func(ex Execer) error {
			first()
			clear(kept)
			return l.renewOn(ctx, ex, rows, next, kept)
		})
	}
	return l.s.run.batch(ctx, func() []Step {
		first()
		clear(kept)
		return []Step{l.renewStep(rows, next, kept)}
	})
}

// renewStep renews all rows in one statement.
func (l *lease) renewStep(rows []*row, next []any, kept []bool) Step {
	e, of := renewals(rows, next)
	return l.s.step(l.s.texts.renewMany, e, func(n int) { kept[of[n]] = true })
}

// renewals are rows on their way to be renewed, and the row of each entry.
func renewals(rows []*row, next []any) (e *entries, of []int) {
	e = &entries{}
	for i, r := range rows {
		e.addRow(nil, r)
		for len(of) < e.len() {
			of, e.nextTokens = append(of, i), append(e.nextTokens, next[i])
		}
	}
	return e, of
}

// renewOn renews rows on ex: one by one, if there is no statement for many.
func (l *lease) renewOn(ctx context.Context, ex Execer, rows []*row, next []any, kept []bool) error {
	s := l.s
	if s.texts.renewMany != nil {
		return ex.Batch(ctx, []Step{l.renewStep(rows, next, kept)})
	}
	for i, r := range rows {
		vs := s.valuesOf(r)
		vs.nextToken = next[i]
		for vs.token = range r.tokens {
			n, err := s.texts.renew.exec(s.bound(ctx), ex, &vs)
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

// renewedRows puts the rows of a renewal back to work and returns which of them are lost.
func (l *lease) renewedRows(rows []*row, kept []bool, late []error, next []any, at time.Duration) (lost []int) {
	w := &l.s.work
	now := time.Since(l.s.epoch)
	w.mu.Lock()
	defer w.mu.Unlock()
	for i, r := range rows {
		r.state = rowIdle
		switch err := late[i]; {
		case err == nil && kept[i]:
			r.token, r.proposed, r.claimed, r.expired = next[i], nil, at, false
			w.unlink(r)
			w.push(r)
		case err == nil && r.unsure:
			// Our own settlement was committed, or it is lost: Settle finds out which.
		case err == nil:
			r.state = rowLost
			w.remove(r)
			lost = append(lost, i)
		default:
			if unknown(err) {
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

// ours reports whether nobody else can have taken r yet.
func (l *lease) ours(r *row) bool { return time.Since(l.s.epoch)-r.claimed < l.span }

func (l *lease) settle(ctx context.Context, jobs []job) { l.s.settleTogether(ctx, jobs) }

func (l *lease) giveBack(ctx context.Context, left []*row) error {
	return l.s.freeAll(ctx, left)
}

func (l *lease) freed(*row) {}

func (l *lease) close() {
	l.mu.Lock()
	l.closed = true // a claim that overstays begins nothing
	l.mu.Unlock()
	l.stop()
	l.renewal.Wait()
	l.s.listener.close()
}
