package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/util/ctxtime"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// copiedPreview bounds the bodies that a batch of copies holds in memory. A larger one is read alone.
const copiedPreview = 64 << 10

// RunAgain applies [sqlq.JobRunAgain]. It publishes the copies in batches, in the order of the ids.
func (q *Queue) RunAgain(ctx context.Context, ids []string, c sqlq.JobChange, to settle.Publisher) (sqlq.JobResult, error) {
	ids = distinct(slices.Clone(ids))
	j, err := q.jobs(ctx, "")
	b := &bulkChange{jobs: j, JobChange: c, result: sqlq.JobResult{Total: len(ids)}}
	if err != nil {
		return b.result, err
	}
	if _, ok := j.parseAsOf(c.AsOf); !ok {
		return b.result, schema.ConfigError(q.name, "AsOf", fmt.Sprintf("%q is not valid for this table", c.AsOf), "pass the AsOf value of a page")
	}
	defer database.ClearCounts(ctx, q.db)
	for batch := range slices.Chunk(ids, changeBatch) {
		if err := b.copyAll(ctx, batch, to); err != nil {
			return b.result, err
		}
	}
	return b.result, nil
}

// copyAll copies the jobs of one batch. A large body ends a publish, so that only one is in memory.
func (b *bulkChange) copyAll(ctx context.Context, ids []string, to settle.Publisher) error {
	found, err := b.byIDs(ctx, b.l.ParseIDs(ids), extent{preview: copiedPreview})
	if err != nil && b.fatal(ctx, err) { // after any other error, copyOf reads each job alone
		return b.failed("reading the jobs", err)
	}
	whole := make(map[string]sqlq.Job, len(found))
	for _, job := range found {
		if job.Size < copiedPreview && job.Size == len(job.Message.Body) {
			whole[job.ID] = job
		}
	}
	var originals []string
	var copies []settle.Message
	for i, id := range ids {
		m, err := b.copyOf(ctx, id, whole)
		switch {
		case err == nil:
			originals = append(originals, id)
			copies = append(copies, m)
		case b.fatal(ctx, err):
			return err
		default:
			b.record(id, err)
		}
		if i == len(ids)-1 || len(m.Body) >= copiedPreview {
			if err := b.publishCopies(ctx, originals, copies, to); err != nil {
				return err
			}
			originals, copies = nil, nil
		}
	}
	return nil
}

// copyOf returns the copy of a job. It reads the job unless that is among the known ones.
func (b *bulkChange) copyOf(ctx context.Context, id string, known map[string]sqlq.Job) (m settle.Message, err error) {
	job, isKnown := known[id]
	if !isKnown {
		found, err := b.byIDs(ctx, b.l.ParseIDs([]string{id}), extent{})
		switch {
		case err != nil:
			return m, b.failed(fmt.Sprintf("job %q", id), err)
		case len(found) == 0:
			return m, b.notFound(ctx, b.q.db.DB, id)
		}
		job = found[0]
	}
	if job.Status != sqlq.JobCompleted {
		return m, skipError(fmt.Sprintf("it is %s, not completed", job.Status))
	}
	if err := b.skip(sqlq.JobCompleted); err != nil {
		return m, err
	}
	m = job.Message
	m.ID = "" // an inbox would discard the copy, and a text ID column would reject it
	m.Unique = b.copyKey(&job)
	return m, nil
}

// publishCopies publishes the copies of some jobs, and counts the outcomes. It returns a fatal error.
func (b *bulkChange) publishCopies(ctx context.Context, ids []string, copies []settle.Message, to settle.Publisher) (fatal error) {
	var err error
	if b.AsOf != "" && len(copies) > 0 && copies[0].Unique.Key != "" {
		if ids, copies, err = b.dropStale(ctx, ids, copies); err != nil {
			return err
		}
	}
	if len(copies) > 0 {
		err = database.Paced(ctx, b.q.db, func() error {
			return ctxtime.Finish(ctx, func(ctx context.Context) error { return to.Publish(ctx, copies...) })
		})
	}
	for i, err := range settle.PublishErrors(err, len(copies)) {
		if errors.Is(err, settle.ErrDuplicate) {
			err = errCopied
		}
		if err != nil && b.fatal(ctx, err) {
			fatal = cmp.Or(fatal, err)
		} else {
			b.record(ids[i], err)
		}
	}
	if b.Progress != nil {
		b.Progress(b.result)
	}
	return fatal
}

// errCopied is the reason why a job is skipped because of [sqlq.JobChange].Once or AsOf.
var errCopied = fmt.Errorf("%w: %w", skipError("it has already been enqueued again"), settle.ErrDuplicate)

// copyKey returns the key that admits one copy of a job for JobChange.AsOf, or else for Once. It returns
// zero if the table cannot hold the key.
func (b *bulkChange) copyKey(job *sqlq.Job) settle.Unique {
	key := againKey(b.Once, job.ID)
	if b.AsOf != "" {
		key = recordKey(job)
	}
	if b.Once+b.AsOf == "" || !b.canHold(key) {
		return settle.Unique{}
	}
	return settle.Unique{Key: key, For: sqlq.RunAgainMemory, Tell: true}
}
