package consume

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/util/fallback"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

const (
	maxSifted  = 1000 // candidates examined after a rejected claim
	fewLeft    = 8    // this few failing rows do not prove a server fault; with more, a test write must succeed
	maxDoubts  = 3    // tries before such a row is blamed
	pauseAlone = 10 * time.Millisecond
)

// isolate claims up to n rows in parts after a claim in the scope failed with cause. An error that
// may concern the server is treated as such unless another row succeeds.
func (s *claims) isolate(ctx context.Context, n int, in scope, cause error) ([]*row, error) {
	if !s.queue.DB.Refuses(cause) {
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
	jump := 1
	for rest := ids[first:]; len(rest) > 0 && len(v.rows) == 0 && v.lost == nil && len(v.bad) < max(n, 64); {
		part := rest[:min(n, len(rest))]
		if v.doubtful() { // sample other rows, near and far, to decide
			at := min(jump, len(rest))
			part = rest[at-1 : at]
			jump = 2 * jump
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
	case errors.Is(cause, database.ErrWaited) && (s.rules.joins || len(rows) == 0): // otherwise the bad row may be an untried one
		s.slow.Add(1)
	}
	return rows, err
}

// isolation is one search for claimable rows among candidates that include bad rows.
type isolation struct {
	s     *claims
	n     int  // rows wanted
	left  int  // number of candidates
	known bool // all candidates were rejected before

	rows []*row
	bad  []badRow
	none []any // ids that a claim silently skipped
	lost error // the database did not respond

	waits time.Time // when a single-row claim was first slow, or zero
}

// badRow is a row that was rejected when claimed alone.
type badRow struct {
	id  any
	err error
}

// claimParts claims the rows of ids, bisecting them if the database rejects them together. whole is
// the error for all of them, or nil if they were not tried.
func (v *isolation) claimParts(ctx context.Context, ids []any, whole error) {
	before := len(v.rows)
	exact := whole == nil // a claim of several of these very rows has failed
	if whole == nil || len(ids) == 1 {
		if whole = v.try(ctx, ids); whole == nil || len(ids) == 1 {
			return
		}
	}
	group := v.s.failedClaim(len(ids), whole)
	group.Repeat(func() bool {
		errs := database.Bisect(v.s.queue.DB, len(ids), whole, func(from, to int) error {
			err := v.try(ctx, ids[from:to])
			exact = exact || err != nil
			return err
		})
		if exact && len(v.rows)-before == len(ids) { // none of them is a bad row
			group.Routine = database.Contended(v.s.queue.DB, whole)
		}
		return cmp.Or(errs...) == nil
	})
}

// failedClaim returns the group of a claim of n rows. A rejection is routine, because smaller claims
// may not meet the bad row, or another consumer may have deferred it.
func (s *core) failedClaim(n int, err error) *fallback.Group {
	group := s.operation("claim").Failed(n, err)
	group.Routine = group.Routine || s.queue.DB.Refuses(err)
	return group
}

// try claims the rows of ids together.
func (v *isolation) try(ctx context.Context, ids []any) error {
	s := v.s
	if len(v.rows) >= v.n || len(v.rows) > 0 && !s.rules.joins {
		return nil // the next claim takes the rest
	}
	if !v.waits.IsZero() && time.Since(v.waits) > waitTime { // likewise; other rows go first
		for _, id := range ids {
			s.quarantine.delay(id, minPause, s.reg.MaxParked)
		}
		return nil
	}
	in, err := s.these(ids)
	if err != nil {
		return err
	}
	most := min(len(ids), v.n-len(v.rows))
	rows, err := s.tryClaim(ctx, most, in)
	if errors.Is(err, database.ErrWaited) {
		if len(ids) == 1 && v.waits.IsZero() {
			v.waits = time.Now()
		}
	} else if err != nil && len(ids) == 1 && s.queue.DB.Answered(err) && !s.queue.DB.Refuses(err) {
		time.Sleep(pauseAlone) // the error may be transient, such as a deadlock
		rows, err = s.tryClaim(ctx, most, in)
	}
	v.rows = append(v.rows, rows...)
	switch {
	case err == nil:
		s.quarantine.free(ids)
		if most == len(ids) {
			v.none = append(v.none, without(ids, rows)...)
		}
	case ctx.Err() != nil || !s.queue.DB.Answered(err):
		v.lost = err
	case len(ids) == 1:
		v.bad = append(v.bad, badRow{ids[0], err})
	}
	return err
}

// doubtful reports whether every error so far may concern the server.
func (v *isolation) doubtful() bool {
	return len(v.rows) == 0 && !slices.ContainsFunc(v.bad, func(b badRow) bool { return v.s.queue.DB.Refuses(b.err) })
}

// end defers the bad rows and returns the claimed rows. It returns cause if nothing was claimed and
// no row is to blame.
func (v *isolation) end(ctx context.Context, cause error) ([]*row, error) {
	s := v.s
	if v.lost != nil && len(v.rows) == 0 {
		return nil, v.lost
	}
	found := false
	written := len(v.rows) > 0 // a successful write shows that the server is healthy
	var last error
	for _, b := range v.bad {
		switch {
		case written, s.queue.DB.Refuses(b.err), v.known && s.probe(ctx) == nil:
			s.skipRow(ctx, b.id, b.err, false)
		case !v.known && s.quarantine.doubt(b.id) >= maxDoubts && s.skipRow(ctx, b.id, b.err, v.left > fewLeft):
			written = v.left > fewLeft
		default:
			last = fmt.Errorf("row %s, the first of %d: %w", schema.IDText(b.id), max(v.left, len(v.bad)), b.err)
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

// probe runs a claim's write against no rows. An error means that the server is at fault.
func (s *claims) probe(ctx context.Context) error { return s.probeBy(ctx, s.variants.Load().usual) }

// probeBy is like probe for the statements t, and runs further statements.
func (s *claims) probeBy(ctx context.Context, t *schema.Statements, more ...*schema.Statement) error {
	call, cancel := s.callContext(ctx)
	defer cancel()
	return s.run.run(call, func(ex driver.Execer) error {
		for _, st := range append(more, t.Claim, t.ClaimWrite, t.ClaimMany, t.ClaimOne, t.DeferUnclaimed) {
			if st == nil {
				continue
			}
			vs := s.values()
			vs.Lists = &schema.RowLists{IDs: s.queue.DB.Dialect.List([]any{nil})}
			rows, err := ex.Query(s.statementContext(call), st.SQL, st.Args(&vs)...)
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

// skipRow defers a row that cannot be claimed by updating its time columns. If that fails too, it
// quarantines the row in this process, unless the write is required as proof that the server is
// healthy. It reports whether the row was skipped.
func (s *claims) skipRow(ctx context.Context, id any, why error, mustWrite bool) bool {
	if s.quarantine.isOff(id) {
		return true // another claim has just done so
	}
	began := time.Now()
	pause := s.quarantine.pause(id)
	there := true
	done := false
	call, cancel := s.callContext(driver.WithTimeLimit(ctx, claimTime))
	defer cancel()
	in, err := s.these([]any{id})
	if waited := errors.Is(why, database.ErrWaited); err == nil && (mustWrite || !waited) { // otherwise it would block again
		err = s.run.run(call, func(ex driver.Execer) (err error) {
			vs := s.values()
			vs.ID = id
			vs.Limit = 1
			vs.Scan = 64
			vs.Among = in.ids
			vs.Delay = schema.Micros(pause)
			there = false
			done = false
			for _, st := range in.PeekLocked {
				if !there && err == nil {
					there, err = finds(s.statementContext(call), ex, st, &vs)
				}
			}
			if err != nil || !there || s.stmts.DeferUnclaimed == nil {
				return err
			}
			n, err := s.stmts.DeferUnclaimed.Exec(s.statementContext(call), ex, &vs)
			done = n > 0
			return err
		})
	}
	if err == nil && !there {
		s.quarantine.forget(id) // another consumer has it
		return !mustWrite
	}
	if mustWrite && !(done && err == nil) {
		return false
	}
	refused := s.refusal(why)
	refused.PutOff = done && err == nil
	s.quarantineRow(id, began, pause, !refused.PutOff)
	s.reg.Notify(settle.Notice{Kind: settle.NoticeRefused, ID: schema.IDText(id), Err: refused})
	return true
}

// errClaimSuppressed reports that a claim's update left the row unchanged.
var errClaimSuppressed = &settle.RefusedError{
	Reason: "a trigger, rule or row level security policy that suppresses updates of the row",
	Err:    errors.New("the statement succeeded but changed nothing"),
}

// marked returns the rows that the claim really changed, according to unmarked. If a trigger
// returns OLD, the database still reports the row as updated. Such a row is not held and its
// attempts would never count, so it is skipped.
func (s *claims) marked(rows []*row, unmarked func(*row) bool) []*row {
	return slices.DeleteFunc(rows, func(r *row) bool {
		if !unmarked(r) {
			return false
		}
		refused := *errClaimSuppressed
		s.quarantineRow(r.id, time.Now(), s.quarantine.pause(r.id), true) // deferring it would be suppressed too
		s.reg.Notify(settle.Notice{Kind: settle.NoticeRefused, ID: schema.IDText(r.id), Err: &refused})
		return true
	})
}

// checkUnclaimed skips rows that still exist although a claim for them returned nothing. Usually
// another consumer was faster, so the check is throttled.
func (s *claims) checkUnclaimed(ctx context.Context, ids []any) error {
	if len(ids) == 0 || !s.mayCheck() {
		return nil
	}
	in, err := s.these(ids)
	if err != nil {
		return err
	}
	call, cancel := s.callContext(ctx)
	defer cancel()
	still, err := s.peek(call, in, len(ids), true)
	found := false
	for _, id := range still {
		suppressed, err := s.claimSuppressed(call, id)
		if err != nil && !s.queue.DB.Answered(err) { // the next claim deals with a refusal
			return err
		}
		if suppressed {
			found = true
			s.skipRow(ctx, id, errClaimSuppressed, false)
		}
	}
	if !found {
		s.lastCheck.Store(int64(s.now()))
	}
	return err
}

// claimSuspects claims rows one by one after a claim missed a row that appears due. Either another
// consumer was faster, or the database silently suppresses the claim.
func (s *claims) claimSuspects(ctx context.Context, n int) ([]*row, error) {
	if !s.rules.writes || s.layout.Statements.Claim != "" || !s.mayCheck() {
		return nil, nil
	}
	call, cancel := s.callContext(ctx)
	defer cancel()
	ids, err := s.peek(call, s.scope(), n, true)
	if err != nil || len(ids) == 0 {
		s.lastCheck.Store(int64(s.now()))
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

// checkEvery is the minimum interval between checks for suppressed rows while none are found.
const checkEvery = 5 * time.Second

// mayCheck reports whether such a check is due.
func (s *claims) mayCheck() bool {
	last := s.lastCheck.Load()
	return last == 0 || s.now()-time.Duration(last) >= checkEvery
}

// claimSuppressed reports whether a claim returns nothing for a row that this very transaction has
// locked. Without that lock a claim may simply have skipped a row that another session held. The
// transaction is rolled back.
func (s *claims) claimSuppressed(ctx context.Context, id any) (suppressed bool, err error) {
	in, err := s.these([]any{id})
	if err != nil {
		return false, err
	}
	err = s.run.run(ctx, func(ex driver.Execer) error {
		suppressed = false
		call := s.statementContext(ctx)
		vs := s.values()
		vs.Limit = 1
		vs.Scan = 64
		vs.Among = in.ids
		vs.Lists = &schema.RowLists{IDs: in.ids}
		lock := func() (there bool, err error) {
			for _, st := range in.PeekLocked {
				if there, err = finds(call, ex, st, &vs); there || err != nil {
					break
				}
			}
			return there, err
		}
		if err := ex.Batch(call, in.first); err != nil {
			return err
		}
		if there, err := lock(); !there || err != nil {
			return err
		}
		for _, st := range []*schema.Statement{in.Claim, in.Second, in.ClaimMany} {
			if st == nil {
				continue
			}
			var rows []*row
			if err := ex.Batch(call, []driver.Step{s.claimStep(st, &vs, &rows, schema.NewScanner(s.layout))}); err != nil {
				return err
			}
			if len(rows) > 0 {
				return errDryRun
			}
		}
		var err error
		if suppressed, err = lock(); err != nil { // in a FIFO queue, another row of its key may have come first
			return err
		}
		return errDryRun
	})
	if errors.Is(err, errDryRun) {
		err = nil
	}
	return suppressed, err
}
