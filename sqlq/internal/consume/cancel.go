package consume

import (
	"cmp"
	"context"
	"fmt"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/internal/admission"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/inflight"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file detects the cancellation of in-flight messages. A message counts as cancelled if its
// row has left the queue while no other consumer can have held it, which includes a manual DELETE.
// A Cancel in this process notifies the consumer directly. Otherwise the consumer polls for its
// long-running rows, and every renewal and settlement finds out.

// cancelledRow returns the error of a delivery whose message was cancelled.
func cancelledRow(source string, id any) error {
	return fmt.Errorf("%s: row %s: %w", source, schema.IDText(id), settle.ErrCancelled)
}

// lossReason explains why a row changed under its delivery: the message was cancelled, or another
// consumer took it. Any other error means that the reason is unknown.
func (s *core) lossReason(ctx context.Context, r *row) error {
	if r.standing() != inflight.Owned {
		return s.goneError(r)
	}
	gone, err := s.rowGone(ctx, r)
	switch {
	case err != nil:
		return fmt.Errorf("%s: row %s: checking whether it still exists: %w", s.source, schema.IDText(r.id), err)
	case gone && s.holder.ours(r):
		return cancelledRow(s.source, r.id)
	}
	return lostRow(s.source, r.id)
}

// notifyCancelled notifies the row's handler of the cancellation, at most once.
func (s *core) notifyCancelled(r *row) {
	if !r.flight.Cancel() {
		return
	}
	s.reg.Notify(settle.Notice{Kind: settle.NoticeCancelled, Delivery: &r.Delivery, Err: cancelledRow(s.source, r.id)})
	if s.span == 0 { // with a lease, the hold already outlasts it
		s.changeCancelHold(s.stmts.Predecessors.Extend, &s.checks.extendHold, r)
	}
}

// cancelled is called for each message of the queue that this process cancels.
func (s *core) cancelled(id any) {
	r, ok := s.inFlight.Find(id)
	if !ok {
		return
	}
	ctx, cancel := context.WithTimeout(s.background, database.PingTimeout)
	defer cancel()
	if gone, err := s.rowGone(ctx, r); gone && err == nil { // the id may have been reused
		s.notifyCancelled(r)
	}
}

// findCancelled notifies the handlers of rows that have left the queue while they were held.
func (s *core) findCancelled(ctx context.Context, rows []*row, held func(context.Context, *row) bool) {
	gone, err := s.missing(ctx, rows)
	s.checks.missing.Record(ctx, s.reg.Logger, missingTask, err)
	for _, r := range gone {
		if ctx.Err() == nil && held(ctx, r) {
			s.notifyCancelled(r)
		}
	}
}

// missing returns the rows that are no longer in the queue. After an error, there may be more.
func (s *core) missing(ctx context.Context, rows []*row) (gone []*row, err error) {
	ctx, end := database.Admit(ctx, s.queue.DB, admission.Poll, s.queue.Table.Name, database.PingTimeout)
	defer end()
	if s.stmts.Existing == nil { // SQLite uses the index for one id but scans the table for a list
		for _, r := range rows {
			out, failed := s.rowGone(ctx, r)
			err = cmp.Or(err, failed)
			if out {
				gone = append(gone, r)
			}
		}
		return gone, err
	}
	if gone, err = s.absent(ctx, s.queue.DB.DB, rows); len(gone) == 0 {
		return nil, err
	}
	suspected := len(gone)
	if gone, err = s.absent(ctx, database.Primary(s.queue.DB), gone); err != nil {
		return nil, err
	}
	if len(gone) < suspected {
		database.CheckForReplica(ctx, s.queue.DB)
	}
	if len(gone) > 0 {
		if err := s.hiddenRowsError(ctx); err != nil {
			return nil, err
		}
	}
	return gone, nil
}

// absent returns the rows that ex does not find in the queue.
func (s *core) absent(ctx context.Context, ex driver.Execer, rows []*row) (gone []*row, err error) {
	ids := make([]any, len(rows))
	for i, r := range rows {
		ids[i] = r.id
	}
	vs := s.values()
	vs.Among = s.queue.DB.Dialect.List(ids)
	there, err := s.stmts.Existing.Column(ctx, ex, &vs)
	if err != nil {
		return nil, err
	}
	known := make(map[any]bool, len(there))
	for _, id := range there {
		known[schema.MapKey(id)] = true
	}
	for _, r := range rows {
		if !known[schema.MapKey(r.id)] && r.flight.State().Phase.Held() { // otherwise it was settled meanwhile
			gone = append(gone, r)
		}
	}
	return gone, nil
}
