package batch

import (
	"context"
	"errors"
	"fmt"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// cancelRows is the number of members that are read and cancelled at a time.
const cancelRows = 1000

// Cancel stops an open or closed batch. It cancels the waiting and running members as
// [sqlq.Queue.Cancel] does, and the child batches. The service then finishes the batch as
// [Cancelled]. Cancel returns [ErrFinished] if the batch has finished in another state.
//
// Cancel first stores the state [Cancelling]. If it fails after that, or ctx ends, the service
// cancels the remaining members.
func (b *Batch) Cancel(ctx context.Context) error {
	return b.bs.run(ctx, b.bs.db.DB, b.doing("cancelling"), func(s *store) error { return s.cancel(ctx, b.id) })
}

func (s *store) cancel(ctx context.Context, id string) error {
	var state State
	err := s.db.Commit(ctx, func(tx engine.Execer) (err error) {
		state, err = s.move(ctx, tx, id, Cancelling, Open, Closed)
		return err
	})
	switch {
	case err != nil, state == Cancelled:
		return err
	case state != Cancelling:
		return settle.Permanent(ErrFinished)
	}
	return s.cancelMembers(ctx, id)
}

// cancelMembers cancels the members and children of a batch that have not ended.
func (s *store) cancelMembers(ctx context.Context, id string) error {
	err := s.cancelJobs(ctx, id)
	children, failed := s.ids(ctx, fmt.Sprintf("SELECT id FROM %s WHERE parent_id = :id AND %s", s.batches, in("state", Open, Closed)), schema.Args{"id": id})
	for _, child := range children {
		if err := s.cancel(ctx, child); failed == nil && !errors.Is(err, ErrFinished) {
			failed = err
		}
	}
	return errors.Join(err, failed)
}

func (s *store) cancelJobs(ctx context.Context, id string) error {
	text := fmt.Sprintf("SELECT %s, %s FROM %s LIMIT %d", s.layout.Out(schema.RoleID, "t"), s.group(), s.pending(":id"), cancelRows)
	for {
		byQueue := make(map[string][]string)
		err := s.query(ctx, s.db.DB, text, schema.Args{"id": id}, func(rows driver.Rows) error {
			var row any
			var queue string
			err := rows.Scan(&row, &queue)
			byQueue[queue] = append(byQueue[queue], schema.IDText(row))
			return err
		})
		if err != nil {
			return err
		}
		progress := false
		failed := error(nil)
		for queue, rows := range byQueue {
			result, err := s.jobs.WithQueue(queue).ChangeJobs(ctx, rows, sqlq.JobChange{Action: sqlq.JobCancel})
			if err != nil {
				return err
			}
			progress = progress || result.Done > 0
			for _, e := range result.Errors {
				progress = progress || errors.Is(e.Err, sqlq.ErrNotFound)
				if !e.Skipped {
					failed = e.Err
				}
			}
		}
		if !progress { // the rest are FIFO members whose handlers keep running
			return failed
		}
	}
}
