package consume

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file orders the messages of a unique key; see [schema.PredecessorKey].

const (
	predecessorPause = 200 * time.Millisecond // how long a row is deferred for its predecessor
	cancelledHold    = 30 * time.Second       // how long a cancelled handler without a lease delays its successor
)

var errSuperseded = errors.New("superseded by a later message with the same unique key")

// startable returns the claimed rows that may start. It drops superseded rows, and defers
// rows whose predecessor has not ended. A claim without unique keys needs no query.
func (s *consumer) startable(ctx context.Context, rows []*row) []*row {
	if s.stmts.Predecessors.Running == nil || !slices.ContainsFunc(rows, func(r *row) bool { return r.unique != "" }) {
		return rows
	}
	running, err := s.runningPredecessors(ctx, rows[0])
	s.reportOrdering(err)
	var withheld []settle.Settlement
	var blocked []string                                             // FIFO keys with a deferred row; with Table.Runs, later rows of theirs follow
	rows = slices.DeleteFunc(slices.Clone(rows), func(r *row) bool { // a pinned connection shares the slice
		precedes := func(key any) bool { return strings.HasPrefix(schema.IDText(key), schema.PredecessorPrefix(r.unique)) }
		v := settle.Verdict{Action: settle.ActionSnooze, Deferred: true, Delay: predecessorPause}
		switch {
		case schema.IsPredecessorKey(r.unique):
			v = settle.Verdict{Action: settle.ActionDrop, Cause: errSuperseded}
		case r.ordered && slices.Contains(blocked, r.Key):
			v = settle.Verdict{Action: settle.ActionRelease}
		case r.unique == "", err == nil && !slices.ContainsFunc(running, precedes):
			return false
		case r.ordered:
			blocked = append(blocked, r.Key)
		}
		withheld = append(withheld, settle.Settlement{Delivery: &r.Delivery, Verdict: v})
		return true
	})
	s.settleWithheld(withheld)
	return rows
}

// reportOrdering logs the first of consecutive failures to check, drop or defer a row.
func (s *consumer) reportOrdering(err error) {
	if err == nil {
		s.ordering.Ends()
	} else if s.ordering.Begins() {
		s.reg.Logger.Warn("unique jobs delayed by a database error", "error", err, "hint", "check the connection and the privileges on the table")
	}
}

// runningPredecessors returns the keys of the predecessors that have not ended. first is a claimed
// row, whose transaction may hold the last connection of a single-writer database.
func (s *core) runningPredecessors(ctx context.Context, first *row) ([]any, error) {
	ctx, cancel := s.callContext(ctx)
	defer cancel()
	var ex driver.Execer = s.queue.DB.DB
	if first.tx != nil {
		ex = first.tx.exec
	}
	vs := s.values()
	vs.Unique = &schema.UniqueKey{Group: schema.HoldGroup(vs.Group)}
	return s.stmts.Predecessors.Running.Column(s.statementContext(ctx), ex, &vs)
}

// settleWithheld settles rows that the runtime never received. Like the runtime, it retries until
// each result is final, which it is after Close at the latest.
func (s *consumer) settleWithheld(batch []settle.Settlement) {
	if len(batch) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
	defer cancel()
	s.Settle(ctx, batch)
	batch = slices.DeleteFunc(batch, func(one settle.Settlement) bool {
		return one.Err == nil || isGone(one.Err) || settle.IsPermanent(one.Err) || isDeferred(one.Err)
	})
	if len(batch) > 0 {
		s.reportOrdering(batch[0].Err)
		time.AfterFunc(time.Second, func() { s.settleWithheld(batch) })
	}
}

// changeCancelHold extends or releases the hold of a cancelled row. It ignores errors, because the
// hold expires anyway.
func (s *core) changeCancelHold(st *schema.Statement, r *row) {
	if st == nil || r.unique == "" {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), PingTimeout)
	defer cancel()
	vs := s.values()
	vs.Unique = schema.CancelHold(&s.layout.Table, r.unique, r.id, cancelledHold)
	_ = s.queue.DB.Batch(ctx, s.queue.DB.DB, func() []driver.Step { return []driver.Step{{SQL: st.SQL, Args: st.Args(&vs)}} })
}

// releaseCancelHolds lets the successors of cancelled rows start, once their handlers have returned.
func (s *core) releaseCancelHolds(batch []settle.Settlement) {
	for i := range batch {
		if r, ok := batch[i].Delivery.Native.(*row); ok && r.unique != "" && errors.Is(batch[i].Err, settle.ErrCancelled) {
			s.changeCancelHold(s.stmts.Predecessors.Release, r)
		}
	}
}
