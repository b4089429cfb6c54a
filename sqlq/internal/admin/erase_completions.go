package admin

import (
	"cmp"
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"slices"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/util/ctxtime"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file deletes the completion jobs that unfinished batches store. They count as waiting jobs.

// batchesPerRead is how many batches one query reads. Their completion jobs may be large.
const batchesPerRead = 200

// errJustFinished is the outcome of a stored completion job that may have become a row since it was selected.
var errJustFinished = fmt.Errorf("%w: its batch has just finished", sqlq.ErrInFlight)

// completions is the stored completion jobs of a selection. Its methods accept nil, which has none.
type completions struct {
	*erasure
	table   string // of the batches, quoted
	batches []selectedBatch
}

// selectedBatch is a batch with selected completion jobs.
type selectedBatch struct {
	id, parent string
	queues     map[int]string // of those jobs, by their index in the batch
}

// selectCompletions sets s.completions. AsOf excludes them, because they have not been enqueued yet.
func (s *selection) selectCompletions(ctx context.Context) error {
	f := s.Filter
	if !s.covers(sqlq.JobWaiting) || f.AsOf != "" || f.RowID != "" || f.Final != "" {
		return nil
	}
	e, err := s.q.newErasure(ctx, sqlq.JobChange{})
	if err != nil {
		return err
	}
	f.State = sqlq.JobWaiting
	scan, err := e.newSearch(f)
	if err != nil {
		return err
	}
	c := &completions{erasure: e}
	if c.table, err = e.batchTable(ctx); c.table == "" {
		return e.failed("looking for batches", err)
	}
	text := s.q.db.Dialect.First("SELECT id, parent_id, completions FROM "+c.table+" AS b WHERE finished_at IS NULL AND NOT ("+schema.HoldsChildren+") AND id > :after ORDER BY id", batchesPerRead)
	for after, n := "", batchesPerRead; n == batchesPerRead; {
		n = 0
		err := e.query(ctx, text, schema.Args{"after": after}, func(rows driver.Rows) error {
			n++
			var parent sql.NullString
			var stored string
			if err := rows.Scan(&after, &parent, &stored); err != nil {
				return err
			}
			queues, err := s.matchCompletions(scan, stored)
			if err != nil {
				return fmt.Errorf("batch %q: %w", after, err)
			}
			if len(queues) > 0 {
				c.batches = append(c.batches, selectedBatch{after, parent.String, queues})
			}
			return nil
		})
		if err != nil {
			return e.failed("reading the completion jobs of batches", err)
		}
	}
	s.completions = c
	return nil
}

// batchTable returns the quoted name of the table of batches, or "" if the job table has none.
func (e *erasure) batchTable(ctx context.Context) (string, error) {
	column := e.q.batchColumn(e.home)
	if column == "" {
		return "", nil
	}
	d := e.q.db.Dialect
	name, _ := schema.BatchTables(e.home.Name)
	ref := schema.QuotedName(d, e.home.Place(), name)
	switch found, err := d.Found(ctx, e.q.reader(), e.home.Place(), name); {
	case errors.As(err, new(*settle.ConfigError)): // no table can have that name
		return "", nil
	case err != nil:
		return "", err
	case len(found) > 0:
		return ref, nil
	}
	// MySQL gives an account without a privilege the same answer whether or not the table exists. The members of
	// batches in the job table then decide, so that a service without batches needs no privilege for them.
	denied := e.confirmNoBatchTable(ctx, e.q.reader(), name)
	if denied == nil {
		return "", nil
	}
	var unreadable error
	text := d.First(fmt.Sprintf("SELECT 1 FROM %s AS t WHERE %s IS NOT NULL", e.home.Ref(), column), 1)
	err := e.query(ctx, text, schema.Args{}, func(driver.Rows) error {
		unreadable = denied
		return nil
	})
	return "", cmp.Or(err, unreadable)
}

// matchCompletions returns the queues of the matching jobs of one batch, by index. A job matches as it was
// defined, or as middleware has prepared it.
func (s *selection) matchCompletions(scan *jobSearch, stored string) (map[int]string, error) {
	var all []schema.Completion
	if err := json.Unmarshal([]byte(stored), &all); err != nil {
		return nil, err
	}
	queues := make(map[int]string)
	for i, c := range all {
		for form := &c; form != nil && !c.IsErased(); form = form.Prepared {
			msg, err := form.Message()
			if err != nil {
				return nil, err
			}
			schema.Unpack(&msg)
			queue := cmp.Or(msg.To, s.q.table.Name)
			if id := scan.filter.ID; s.hasQueue(queue) && (id == "" || id == msg.ID) && scan.selects(&sqlq.Job{Status: sqlq.JobScheduled, Message: msg}) {
				queues[i] = queue
			}
		}
	}
	return queues, nil
}

func (c *completions) count() (n int) {
	for range c.queues {
		n++
	}
	return n
}

// queues yields the queue of each job.
func (c *completions) queues(yield func(string) bool) {
	if c == nil {
		return
	}
	for _, b := range c.batches {
		for _, queue := range b.queues {
			if !yield(queue) {
				return
			}
		}
	}
}

// erase deletes the jobs, and returns their counts.
func (c *completions) erase(ctx context.Context) (sqlq.JobResult, error) {
	if c == nil {
		return sqlq.JobResult{}, nil
	}
	db := c.q.db
	c.result.Total = c.count()
	for _, b := range c.batches {
		var outcome, err error
		if c.q.tx != nil {
			outcome, err = c.eraseFrom(ctx, c.q.tx, b)
		} else {
			err = ctxtime.Finish(ctx, func(ctx context.Context) error {
				return database.CommitLimited(ctx, db, func(tx driver.Execer) (err error) {
					outcome, err = c.eraseFrom(ctx, tx, b)
					return err
				})
			})
		}
		if err != nil {
			return c.result, c.failed(fmt.Sprintf("deleting completion jobs of batch %q", b.id), err)
		}
		for range b.queues {
			c.record("of batch "+b.id, outcome)
		}
		if outcome == nil {
			c.noteParent(b.parent)
		}
	}
	err := c.nameOpenParents(ctx)
	return c.result, err
}

// eraseFrom deletes the selected jobs of one batch. Its lock keeps the batch from finishing meanwhile.
func (c *completions) eraseFrom(ctx context.Context, tx driver.Execer, b selectedBatch) (outcome, err error) {
	db := c.q.db
	ctx = database.StatementContext(ctx, db)
	text := "SELECT completions, finished_at FROM " + c.table + " WHERE id = :id"
	if !db.OneWriter {
		text += " FOR UPDATE"
	}
	var stored string
	var finished sql.NullInt64
	err = c.runOn(ctx, tx, driver.Step{ByID: true}, text, schema.Args{"id": b.id}, func(rows driver.Rows) error { return rows.Scan(&stored, &finished) })
	if err != nil || stored == "" || finished.Valid {
		return errJustFinished, err
	}
	var all []json.RawMessage // the other jobs keep the fields that a later release has written
	if err := json.Unmarshal([]byte(stored), &all); err != nil {
		return nil, err
	}
	for i := range b.queues {
		var job schema.Completion
		if err := json.Unmarshal(all[i], &job); err != nil {
			return nil, err
		}
		if all[i], err = json.Marshal(job.Erased()); err != nil {
			return nil, err
		}
	}
	kept, err := json.Marshal(all)
	if err != nil {
		return nil, err
	}
	text, args, err := schema.Bind(db.Dialect, "UPDATE "+c.table+" SET completions = :kept WHERE id = :id", schema.Args{"id": b.id, "kept": string(kept)})
	if err == nil {
		_, err = tx.Exec(ctx, text, args...)
	}
	return nil, err
}

// parentOf returns the parent of the batch whose completion job a row is, unless that job has completed.
func parentOf(row *erasedRow) string {
	var status struct {
		Parent string `json:"parent"`
	}
	header := schema.HeaderValue(row.Headers, schema.BatchStatusHeader)
	if sqlq.State(row.state) == sqlq.StateCompleted || json.Unmarshal(header, &status) != nil {
		return ""
	}
	return status.Parent
}

// noteParent records the parent of a batch that has lost a completion job. id may be empty.
func (e *erasure) noteParent(id string) {
	if id == "" {
		return
	}
	if e.parents == nil {
		e.parents = make(map[string]bool)
	}
	e.parents[id] = true
}

// nameOpenParents adds the noted parents that are open to the result. The deleted job may have been meant
// to close them.
func (e *erasure) nameOpenParents(ctx context.Context) error {
	if len(e.parents) == 0 {
		return nil
	}
	table, err := e.batchTable(ctx)
	open := slices.Clone(e.result.OpenBatches)
	for id := range e.parents {
		if err == nil && table != "" {
			err = e.run(ctx, driver.Step{ByID: true}, "SELECT 1 FROM "+table+" WHERE id = :id AND state = 'open'", schema.Args{"id": id}, func(driver.Rows) error {
				open = append(open, id)
				return nil
			})
		}
	}
	slices.Sort(open)
	e.result.OpenBatches = slices.Compact(open)
	return e.failed("reading the parents of batches", err)
}
