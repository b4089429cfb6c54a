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
func (s *store) tryFinish(ctx context.Context, c candidate) (done bool, err error) {
	var v survey
	if c.unsure {
		var reused bool
		search, cancel := context.WithTimeout(ctx, callTimeout)
		v, reused, err = s.findPending(search, s.polled, c.surveyKey)
		cancel()
		if err != nil || reused || len(v.pending) > 0 {
			return false, cmp.Or(err, v.failure)
		}
	}
	call, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	done, err = s.finish(call, c.id)
	if err != nil {
		v.failure = err
		s.polled.put(c.surveyKey, v)
		noteErr := s.noteFailure(ctx, c.id, err)
		s.noteCheck.Record(ctx, s.logger(ctx), noteTask, noteErr)
	}
	return done, err
}

// finish finishes a batch if it can. It returns false if the batch must wait, or another process
// has finished it.
func (s *store) finish(ctx context.Context, id string) (done bool, err error) {
	var jobs []completion
	var parent string
	noting, wakeParent := s.db.Noting(ctx)
	err = database.CommitLimited(ctx, s.db, func(tx engine.Execer) error {
		st, err := s.verdict(ctx, tx, id)
		if done = st != nil; !done {
			return err
		}
		parent = st.Parent
		var stored string
		var now int64
		if _, err := s.queryRow(ctx, tx, fmt.Sprintf("SELECT completions, %s FROM %s WHERE id = :id", s.side.Clock(), s.batches), schema.Args{"id": id}, &stored, &now); err != nil {
			return err
		}
		st.Finished = time.UnixMicro(now).UTC()
		if jobs, err = completionsFor(stored, st.State); err != nil {
			return fmt.Errorf("reading its completion jobs: %w", err)
		}
		counts, _ := json.Marshal(st.Counts)
		args := schema.Args{"id": id, "state": string(st.State), "at": now, "counts": string(counts), "completions": withoutContent(jobs)}
		if stored == schema.WakesParent {
			args["completions"] = stored
			if err := s.wakeParent(noting, tx, id, st.State); err != nil {
				return err
			}
		}
		for _, text := range []string{"UPDATE " + s.batches + " SET state = :state, finished_at = :at, counts = :counts, completions = :completions WHERE id = :id", "DELETE FROM " + s.guard()} {
			if _, err := s.exec(ctx, tx, text, args); err != nil {
				return err
			}
		}
		return s.enqueueCompletions(ctx, tx, jobs, st)
	})
	if errors.Is(err, sqlq.ErrInFlight) {
		return false, nil
	}
	if err != nil || !done {
		return false, err
	}
	wakeParent()
	if parent != "" {
		s.announce(database.BatchNotice{ID: parent})
	}
	for _, c := range jobs {
		s.jobs.WithQueue(cmp.Or(c.Prepared, &c).To).Wake()
	}
	return true, nil
}

// verdict locks a batch and returns its final status, or nil if it cannot finish now.
func (s *store) verdict(ctx context.Context, tx engine.Execer, id string) (*Status, error) {
	if locked, err := s.queryRow(ctx, tx, s.unlocked("SELECT 1 FROM "+s.guard()), schema.Args{"id": id}, new(int)); !locked {
		return nil, err
	}
	rows, err := s.rows(ctx, tx, s.unlocked(s.selectRows("id = :id")), schema.Args{"id": id})
	if err != nil || len(rows) == 0 || rows[0].State != Closed && rows[0].State != Cancelling {
		return nil, err
	}
	r := rows[0]
	locked := 0
	for _, table := range slices.Compact([]string{"", r.deadTable}) {
		// InnoDB locks the row itself only if the query reads a column that is not in the index.
		text := s.unlocked(fmt.Sprintf("SELECT %s FROM %s", s.column(schema.RoleAttempt), s.unprocessed(table, ":id")))
		if err := s.query(ctx, tx, text, schema.Args{"id": id}, func(driver.Rows) error { locked++; return nil }); err != nil {
			return nil, err
		}
	}
	if deadRows, err := s.count(ctx, tx, &r); err != nil || r.Pending > 0 || deadRows != locked {
		return nil, err
	}
	switch {
	case r.State == Cancelling:
		r.State = Cancelled
	case r.Failures() > 0:
		r.State = Failed
	case r.Unknown > 0:
		r.State = Unknown
	default:
		r.State = Succeeded
	}
	return &r.Status, nil
}
