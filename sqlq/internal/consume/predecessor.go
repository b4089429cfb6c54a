package consume

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/util/ctxtime"
	"github.com/settlemq/settle/internal/util/outage"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file orders the messages of a unique key; see [schema.PredecessorKey].

const (
	predecessorPause    = 200 * time.Millisecond // how long a row is deferred for its predecessor
	maxPredecessorPause = 5 * time.Second        // the same if that is not due; it may be cancelled meanwhile
	cancelledHold       = 30 * time.Second       // how long a cancelled handler without a lease delays its successor
)

var errSuperseded = errors.New("superseded by a later message with the same unique key")

// errYields is the cause of the only snooze that moves a FIFO row behind others. The row's predecessor is
// behind it, so each would otherwise wait for the other.
var errYields = errors.New("waiting for an earlier message with the same unique key")

// startable returns the claimed rows that may start. It drops superseded rows without steps, and
// defers rows whose predecessor has not ended. A claim without unique keys and expiries needs no query.
func (s *consumer) startable(ctx context.Context, rows []*row) []*row {
	err := s.readExpiries(ctx, rows)
	keyed := s.stmts.Predecessors.Running != nil && slices.ContainsFunc(rows, func(r *row) bool { return r.unique != "" })
	if err == nil && !keyed {
		return rows
	}
	var unended map[string]predecessor
	var ended []string
	if err == nil {
		unended, ended, err = s.predecessors(ctx, rows)
	}
	if err == nil {
		s.reportOrdering(s.retire(ctx, rows, ended, unended))
	} else {
		s.reportOrdering(err)
	}
	var withheld []settle.Settlement
	var blocked []string                                             // FIFO keys with a deferred row; with Table.Runs, later rows of theirs follow
	rows = slices.DeleteFunc(slices.Clone(rows), func(r *row) bool { // a pinned connection shares the slice
		superseded := keyed && schema.IsPredecessorKey(r.unique)
		before, found := predecessorOf(unended, r.unique)
		v := settle.Verdict{Action: settle.ActionSnooze, Deferred: true, Delay: min(max(time.Until(before.due), predecessorPause), maxPredecessorPause)}
		switch {
		case superseded && (s.stmts.Predecessors.Begun == nil || err == nil && !unended[r.unique].begun):
			v = settle.Verdict{Action: settle.ActionDrop, Cause: errSuperseded}
		case r.ordered && slices.Contains(blocked, r.Key):
			v = settle.Verdict{Action: settle.ActionRelease}
		case r.unique == "" && !r.mayExpire(), err == nil && (r.unique == "" || superseded || !found):
			return false
		case r.ordered:
			blocked = append(blocked, r.Key)
			if before.begun && before.key.String == r.Key {
				v.Deferred = false
				v.Cause = errYields
			}
		}
		withheld = append(withheld, settle.Settlement{Delivery: &r.Delivery, Verdict: v})
		return true
	})
	s.settleWithheld(s.background, withheld)
	return rows
}

// confirmSuperseded locks a row that tx is about to drop as superseded. If its successor has been removed since
// the claim, the row has its key back, and the verdict becomes a release.
func (s *settler) confirmSuperseded(ctx context.Context, tx driver.Execer, j *job) error {
	l := s.layout
	text := fmt.Sprintf("SELECT %s FROM %s WHERE %s = %s", l.Out(schema.RoleUnique, ""), l.Ref(), l.Q(schema.RoleID), l.In(schema.RoleID, ":id"))
	if !s.queue.DB.OneWriter {
		text += " FOR UPDATE"
	}
	st, err := schema.CompileStatement(s.queue.DB.Dialect, text)
	if err != nil {
		return err
	}
	vs := s.valuesOf(j.row)
	var key sql.NullString
	if _, err := driver.QueryOne(s.statementContext(ctx), tx, st.SQL, st.Args(&vs), &key); err != nil {
		return err
	}
	if key.Valid && !schema.IsPredecessorKey(key.String) {
		j.s.Verdict = settle.Verdict{Action: settle.ActionRelease}
	}
	return nil
}

// reportOrdering logs the first of consecutive failures to check, drop or defer a row.
func (s *consumer) reportOrdering(err error) {
	if err == nil {
		s.ordering.Ends()
	} else if s.ordering.Begins() {
		s.reg.Logger.Warn("claimed jobs delayed by a database error", "error", err, "hint", "check the connection and the privileges on the table")
	}
}

// predecessor is a message that has lost its unique key and has not ended.
type predecessor struct {
	begun bool           // it has steps
	due   time.Time      // zero unless begun
	key   sql.NullString // its key in a FIFO queue; empty unless begun
}

// predecessorOf returns a predecessor of a unique key, preferably one that has steps.
func predecessorOf(unended map[string]predecessor, unique string) (p predecessor, found bool) {
	prefix := schema.PredecessorPrefix(unique)
	for key, candidate := range unended {
		if strings.HasPrefix(key, prefix) && !p.begun {
			p = candidate
			found = true
		}
	}
	return p, found
}

// retire gives a [schema.RetiredKey] to the ended predecessors of the claimed rows that are about to start. If
// that fails, it adds them to unended, so that only their successors are deferred.
func (s *core) retire(ctx context.Context, claimed []*row, ended []string, unended map[string]predecessor) (err error) {
	if len(ended) == 0 {
		return nil
	}
	starting := make(map[string]bool) // by the prefix of their predecessors
	for _, r := range claimed {
		if _, waits := predecessorOf(unended, r.unique); !waits && r.unique != "" && !schema.IsPredecessorKey(r.unique) {
			starting[schema.PredecessorPrefix(r.unique)] = true
		}
	}
	ended = slices.DeleteFunc(ended, func(key string) bool { return !starting[schema.PredecessorPrefix(key)] })
	if len(ended) == 0 {
		return nil
	}
	ctx, cancel := s.callContext(ctx)
	defer cancel()
	st := s.stmts.Predecessors.Retire
	steps := make([]driver.Step, len(ended))
	for i, key := range ended {
		vs := s.values()
		vs.Unique = &schema.UniqueKey{Key: key, Superseded: schema.RetiredKey(key)}
		steps[i] = driver.Step{SQL: st.SQL, Args: st.Args(&vs)}
	}
	if db := s.queue.DB; claimed[0].tx != nil { // it may hold the last connection of a single-writer database
		err = claimed[0].tx.exec.Batch(s.statementContext(ctx), steps)
	} else {
		err = database.TransactLimited(ctx, db, db.DB, func(tx driver.Execer) error { return tx.Batch(s.statementContext(ctx), steps) })
	}
	if err != nil {
		for _, key := range ended {
			unended[key] = predecessor{}
		}
	}
	return err
}

// predecessors returns the queue's unended predecessors by their keys, and the keys of those that only wait
// to be dropped.
func (s *core) predecessors(ctx context.Context, claimed []*row) (unended map[string]predecessor, ended []string, err error) {
	ctx, cancel := s.callContext(ctx)
	defer cancel()
	ex := database.Reader(s.queue.DB)
	switch {
	case claimed[0].tx != nil: // it may hold the last connection of a single-writer database
		ex = claimed[0].tx.exec
	case slices.ContainsFunc(claimed, func(r *row) bool { return schema.IsPredecessorKey(r.unique) }): // it may be dropped
		ex = database.Primary(s.queue.DB)
	}
	vs := s.values()
	vs.Unique = &schema.UniqueKey{Group: schema.HoldGroup(vs.Group)}
	unended = make(map[string]predecessor)
	var own []string
	running := s.stmts.Predecessors.Running
	err = driver.Sequence(s.statementContext(ctx), ex, []driver.Step{{SQL: running.SQL, Args: running.Args(&vs), Rows: func(rows driver.Rows) error {
		for rows.Next() {
			var id any
			var key string
			var runs int64
			if err := rows.Scan(&id, &key, &runs); err != nil {
				return err
			}
			// A row that was superseded after its claim is running, and does not wait for itself. Under a stream
			// of replacements, that happens to every row.
			itself := func(r *row) bool {
				return schema.MapKey(r.id) == schema.MapKey(id) && !schema.IsPredecessorKey(r.unique)
			}
			switch {
			case slices.ContainsFunc(claimed, itself):
				own = append(own, key)
			case runs == 1:
				unended[key] = predecessor{}
			default:
				ended = append(ended, key)
			}
		}
		return nil
	}}})
	begun := s.stmts.Predecessors.Begun
	if err != nil || len(unended) == 0 || begun == nil {
		return unended, ended, err
	}
	read := func(rows driver.Rows) error {
		for rows.Next() {
			var key string
			var due int64
			p := predecessor{begun: true}
			dest := []any{&key, &due}
			if s.layout.FIFO && s.layout.Has(schema.RoleKey) {
				dest = append(dest, &p.key)
			}
			if err := rows.Scan(dest...); err != nil {
				return err
			}
			p.due = time.UnixMicro(due)
			if !slices.Contains(own, key) {
				unended[key] = p
			}
		}
		return nil
	}
	return unended, ended, driver.Sequence(s.statementContext(ctx), ex, []driver.Step{{SQL: begun.SQL, Args: begun.Args(&vs), Rows: read}})
}

// settleWithheld settles rows that the runtime never received. Like the runtime, it retries until
// each result is final. Close releases the rows that remain.
func (s *consumer) settleWithheld(ctx context.Context, batch []settle.Settlement) {
	if len(batch) == 0 {
		return
	}
	ctx, cancel := ctxtime.Detach(ctx, database.CallTimeout, callGrace)
	defer cancel()
	s.Settle(ctx, batch)
	batch = slices.DeleteFunc(batch, func(one settle.Settlement) bool { return isFinal(one.Err) })
	if len(batch) > 0 {
		s.reportOrdering(batch[0].Err)
		s.tasks.after(time.Second, func(ctx context.Context) { s.settleWithheld(ctx, batch) })
	}
}

// changeCancelHold extends or releases the hold of a cancelled row. It does not retry, because the
// hold expires anyway.
func (s *core) changeCancelHold(st *schema.Statement, check *outage.Check, r *row) {
	if st == nil || r.unique == "" {
		return
	}
	ctx, cancel := context.WithTimeout(s.background, database.PingTimeout)
	defer cancel()
	vs := s.values()
	vs.Unique = schema.CancelHold(&s.layout.Table, r.unique, r.id, cancelledHold)
	err := s.queue.DB.Batch(ctx, s.queue.DB.DB, func() []driver.Step { return []driver.Step{{SQL: st.SQL, Args: st.Args(&vs)}} })
	check.Record(s.background, s.reg.Logger, holdTask, err)
}

// releaseCancelHolds lets the successors of cancelled rows start, once their handlers have returned.
func (s *core) releaseCancelHolds(batch []settle.Settlement) {
	for i := range batch {
		if r, ok := batch[i].Delivery.Native.(*row); ok && r.unique != "" && errors.Is(batch[i].Err, settle.ErrCancelled) {
			s.changeCancelHold(s.stmts.Predecessors.Release, &s.checks.releaseHold, r)
		}
	}
}
