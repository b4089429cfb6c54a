package batch

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file finishes a batch. One transaction at READ COMMITTED does all of it:
//
//  1. It locks the guard. No transaction is then adding members, and no other process is finishing.
//  2. It locks the batch's row against a cancellation, and the dead letters against a redrive.
//  3. It counts the members, and stops if one is pending.
//  4. It stores the state, deletes the guard and inserts the completion jobs. A batch of child jobs wakes their
//     parent instead, and does not finish while a worker holds that.
//
// It never waits for one of these locks. The service tries again.

// candidate is a batch that may be able to finish.
type candidate struct {
	surveyKey
	unsure bool // it has too many dead members to search for a pending one
}

// candidates returns those of the batches that are closed or cancelling, except those with an unfinished child
// or an evident pending member. It reads a bounded number of members of each batch, and usually one.
func (s *store) candidates(ctx context.Context, ids []string) (all []candidate, err error) {
	firstIsPending := fmt.Sprintf("(SELECT %s FROM %s LIMIT 1)", s.live(), s.byIndex(s.unprocessed("", "b.id"), "DESC"))
	for page := range slices.Chunk(ids, cancelRows) {
		among, args := s.among("b.id", page)
		text := fmt.Sprintf("SELECT b.id, b.state, %s FROM %s AS b WHERE %s AND CASE WHEN NOT %s THEN 0 WHEN %s THEN 0 WHEN %s THEN 0 WHEN %[1]s THEN 1 WHEN %[7]s THEN 0 ELSE 1 END = 1",
			s.hasMany(), s.batches, among, "("+in("b.state", Closed, Cancelling)+")", firstIsPending, s.hasActiveChild(), exists(s.pending("b.id")))
		err := s.query(ctx, database.Reader(s.db), text, args, func(rows driver.Rows) error {
			var c candidate
			err := rows.Scan(&c.id, (*string)(&c.state), &c.unsure)
			all = append(all, c)
			return err
		})
		if err != nil {
			return nil, err
		}
	}
	return all, nil
}

// tryFinish finishes a candidate unless it has a pending member, and records a failure.
func (s *store) tryFinish(ctx context.Context, c candidate) (result finishResult, err error) {
	var v survey
	if c.unsure {
		var reused bool
		search, cancel := context.WithTimeout(ctx, callTimeout)
		v, reused, err = s.findPending(search, s.polled, c.surveyKey)
		cancel()
		if err != nil || reused || len(v.pending) > 0 {
			return result, cmp.Or(err, v.failure)
		}
	}
	call, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	result, err = s.finish(call, c.id)
	if err != nil {
		v.failure = err
		s.polled.put(c.surveyKey, v)
		noteErr := s.noteFailure(ctx, c.id, err)
		s.noteCheck.Record(ctx, s.logger(ctx), noteTask, noteErr)
	}
	return result, err
}

// finishResult is the result of trying to finish a batch.
type finishResult struct {
	done       bool   // false if the batch must wait, or another process has finished it
	heldParent string // the id of the parent job, if the batch waits only for that
}

// finish finishes a batch if it can.
func (s *store) finish(ctx context.Context, id string) (finishResult, error) {
	var b *endedBatch
	var jobs []completion
	noting, wakeParent := s.db.Noting(ctx)
	err := database.CommitLimited(ctx, s.db, func(tx engine.Execer) (err error) {
		if b, err = s.verdict(ctx, tx, id); b == nil {
			return err
		}
		if jobs, err = completionsFor(b.completions, b.State); err != nil {
			return fmt.Errorf("reading its completion jobs: %w", err)
		}
		counts, _ := json.Marshal(b.Counts)
		args := schema.Args{"id": id, "state": string(b.State), "at": b.Finished.UnixMicro(), "counts": string(counts), "completions": withoutContent(jobs)}
		if b.completions == schema.WakesParent {
			args["completions"] = b.completions
			if err := s.wakeParent(noting, tx, b.parentJob, id, b.State); err != nil {
				return err
			}
		}
		update := "UPDATE " + s.batches + " SET state = :state, finished_at = :at, counts = :counts, completions = :completions WHERE id = :id"
		if err := s.send(ctx, tx, statement{text: update, args: args}, statement{text: "DELETE FROM " + s.guard(), args: args}); err != nil {
			return err
		}
		return s.enqueueCompletions(ctx, tx, jobs, &b.Status)
	})
	if b != nil && errors.Is(err, sqlq.ErrInFlight) {
		return finishResult{heldParent: b.parentJob}, nil
	}
	if err != nil || b == nil {
		return finishResult{}, err
	}
	wakeParent()
	if b.Parent != "" {
		s.announce(database.BatchNotice{ID: b.Parent})
	}
	for _, c := range jobs {
		s.jobs.WithQueue(cmp.Or(c.Prepared, &c).To).Wake()
	}
	return finishResult{done: true}, nil
}

// endedBatch is a locked batch that has no pending member.
type endedBatch struct {
	row                // with its final status
	completions string // as they are stored
	parentJob   string // the id of the job whose children it holds, or empty
}

// verdict locks a batch and returns it with its final status, or nil if it cannot finish now. It takes two round trips.
func (s *store) verdict(ctx context.Context, tx engine.Execer, id string) (*endedBatch, error) {
	b := new(endedBatch)
	args := schema.Args{"id": id}
	guards := 0
	lockGuard := statement{s.unlocked("SELECT 1 FROM " + s.guard()), args, countRows(&guards)}
	lockRow := statement{s.unlocked("SELECT " + rowFields + ", completions FROM " + s.batches + " WHERE id = :id"), args, func(rows driver.Rows) (err error) {
		b.row, err = scanRow(rows, &b.completions)
		return err
	}}
	if err := s.send(ctx, tx, lockGuard, lockRow); err != nil || guards == 0 || b.State != Closed && b.State != Cancelling {
		return nil, err
	}

	var reads []statement
	locked := 0
	for _, table := range slices.Compact([]string{"", b.deadTable}) {
		// InnoDB locks the row itself only if the query reads a column that is not in the index.
		text := s.unlocked(fmt.Sprintf("SELECT %s FROM %s", s.column(schema.RoleAttempt), s.unprocessed(table, ":id")))
		reads = append(reads, statement{text, args, countRows(&locked)})
	}
	var now int64
	count, fillIn := s.counting(&b.row)
	reads = append(reads, count, statement{"SELECT " + s.side.Clock(), args, into(&now)})
	if b.completions == schema.WakesParent {
		reads = append(reads, s.parentJobQuery(id, &b.parentJob))
	}
	if err := s.send(ctx, tx, reads...); err != nil {
		return nil, err
	}
	if deadRows := fillIn(); b.Pending > 0 || deadRows != locked {
		return nil, nil
	}
	b.Finished = time.UnixMicro(now).UTC()
	switch {
	case b.State == Cancelling:
		b.State = Cancelled
	case b.Failures() > 0:
		b.State = Failed
	case b.Unknown > 0:
		b.State = Unknown
	default:
		b.State = Succeeded
	}
	return b, nil
}
