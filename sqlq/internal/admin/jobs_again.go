package admin

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ctxtime"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// RunAgain applies [sqlq.JobRunAgain]. It publishes the copies one at a time, so that only one body
// is in memory and the result counts exactly the copies that exist.
func (q *Queue) RunAgain(ctx context.Context, ids []string, c sqlq.JobChange, to settle.Publisher) (sqlq.JobResult, error) {
	ids = distinct(slices.Clone(ids))
	j, err := q.jobs(ctx, "")
	b := &bulkChange{jobs: j, JobChange: c, result: sqlq.JobResult{Total: len(ids)}}
	if err != nil {
		return b.result, err
	}
	defer database.ClearCounts(ctx, q.db)
	for _, id := range ids {
		err := database.Paced(ctx, q.db, func() error { return b.publishCopy(ctx, id, to) })
		if err != nil && b.fatal(ctx, err) {
			return b.result, err
		}
		b.record(id, err)
		if c.Progress != nil {
			c.Progress(b.result)
		}
	}
	return b.result, nil
}

func (b *bulkChange) publishCopy(ctx context.Context, id string, to settle.Publisher) error {
	found, err := b.byIDs(ctx, b.l.ParseIDs([]string{id}), 0)
	switch {
	case err != nil:
		return b.failed(fmt.Sprintf("job %q", id), err)
	case len(found) == 0:
		return b.notFound(ctx, b.q.db.DB, id)
	case found[0].Status != sqlq.JobCompleted:
		return skipError(fmt.Sprintf("it is %s, not completed", found[0].Status))
	}
	if err := b.skip(sqlq.JobCompleted); err != nil {
		return err
	}
	m := found[0].Message
	m.ID = "" // an inbox would discard the copy, and a text ID column would reject it
	m.Unique = b.copyKey(found[0].ID)
	err = ctxtime.Finish(ctx, func(ctx context.Context) error { return to.Publish(ctx, m) })
	if errors.Is(err, settle.ErrDuplicate) {
		return errCopied
	}
	return err
}

// errCopied is the reason why a job is skipped if its copy for [sqlq.JobChange].Once exists.
var errCopied = fmt.Errorf("%w: %w", skipError("it has already been enqueued again"), settle.ErrDuplicate)

// copyKey returns the key that admits one copy of a job for JobChange.Once. It returns zero if the table
// cannot hold the key.
func (b *bulkChange) copyKey(id string) settle.Unique {
	sum := sha256.Sum256(fmt.Appendf(nil, "%q %q", b.Once, id))
	key := fmt.Sprintf("settle-again:%x", sum[:16])
	if b.Once == "" || !schema.StoresHolds(b.l) || b.l.Misfit(schema.RoleUnique, key) != nil {
		return settle.Unique{}
	}
	return settle.Unique{Key: key, For: sqlq.RunAgainMemory, Tell: true}
}
