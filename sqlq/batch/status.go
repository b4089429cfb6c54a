package batch

import (
	"cmp"
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/hook"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// State is the state of a batch.
type State string

// The states of a batch. The last four are final.
const (
	Open       State = "open"       // not closed yet, so it cannot finish
	Closed     State = "closed"     // waiting for its members
	Cancelling State = "cancelling" // its remaining members are being cancelled
	Succeeded  State = "succeeded"  // every member succeeded
	Failed     State = "failed"     // at least one member is known not to have succeeded
	Cancelled  State = "cancelled"  // it was cancelled with Batch.Cancel
	Unknown    State = "unknown"    // no member is known to have failed, but Counts.Unknown is not 0
)

// States returns all states in display order.
func States() []State {
	return []State{Open, Closed, Cancelling, Succeeded, Failed, Cancelled, Unknown}
}

// Status describes a batch. The counts of a finished batch never change.
type Status struct {
	ID string `json:"id"`
	// Name is the value of the option [Name], and Parent the id of the parent batch. Both may be
	// empty.
	Name   string `json:"name,omitempty"`
	Parent string `json:"parent,omitempty"`
	State  State  `json:"state"`
	Counts `json:"counts"`
	// Created and Finished are by the database's clock. Finished is zero until the batch finishes.
	Created  time.Time `json:"created"`
	Finished time.Time `json:"finished,omitzero"`
}

// header stores the Status in a completion job, as JSON.
const header = schema.BatchStatusHeader

// Finished returns the final status of the batch whose completion job d is, or false if d is
// another job. It does no I/O, and also works after the batch has been purged.
func Finished(d *settle.Delivery) (st Status, ok bool) {
	text, _ := d.Headers[header].(string)
	if json.Unmarshal([]byte(text), &st) != nil {
		return Status{}, false
	}
	return st, true
}

// AsCompletion makes a job the completion job of a batch with the given status, which [Finished] then
// returns unchanged. It is for unit tests of handlers:
//
//	st := batch.Status{State: batch.Failed, Counts: batch.Counts{Total: 3, Succeeded: 2, Dead: 1}}
//	outcome := jobtest.Run(t, router, ImportDone, Import{ID: 7}, batch.AsCompletion(st))
func AsCompletion(st Status) job.Option {
	return func(m *settle.Message) error {
		text, err := json.Marshal(st)
		setHeader(m, header, string(text))
		return err
	}
}

// Status returns the state and progress of the batch, or [ErrNotFound]. For an unfinished batch it
// counts the members' rows. Use [Batch.Members] to list them.
func (b *Batch) Status(ctx context.Context) (st Status, err error) {
	err = b.bs.runOnPool(ctx, b.doing("reading"), func(ctx context.Context, s *store) error {
		r, err := s.row(ctx, b.id)
		if err == nil && r.Finished.IsZero() {
			err = s.count(ctx, s.db.DB, &r)
		}
		st = r.Status
		return err
	})
	return st, err
}

// Query selects a page of batches. Every field that is set must match.
type Query struct {
	State State
	// Parent selects the children of the batch with this id.
	Parent string
	// After is the next value of the previous page. Leave it empty for the first page.
	After string
	// Limit is the page size. The default is 100 and the maximum 1,000.
	Limit int
}

func pageSize(limit int) int { return min(cmp.Or(max(limit, 0), 100), 1000) }

// List returns a page of batches, newest first, and the value of Query.After for the next page.
// next is empty after the last page.
func (bs *Batches) List(ctx context.Context, q Query) (page []Status, next string, err error) {
	if q.State != "" && !slices.Contains(States(), q.State) {
		return nil, "", bs.reject("State", fmt.Sprintf("%q is not a state of a batch", q.State), fmt.Sprintf("use one of %v", States()))
	}
	if schema.InvalidText(q.After) != "" { // PostgreSQL cannot compare it
		return nil, "", bs.reject(hook.SettingAfter, fmt.Sprintf("invalid position %.40q", q.After), "pass the next value of the previous page")
	}
	where := "1 = 1"
	limit := pageSize(q.Limit)
	for _, c := range [][2]string{{string(q.State), "state = :state"}, {q.Parent, "parent_id = :parent"}, {q.After, "id < :after"}} {
		if c[0] != "" {
			where += " AND " + c[1]
		}
	}
	err = bs.runOnPool(ctx, "listing batches", func(ctx context.Context, s *store) error {
		rows, err := s.rows(ctx, bs.db.DB, fmt.Sprintf("%s ORDER BY id DESC LIMIT %d", s.selectRows(where), limit+1),
			schema.Args{"state": string(q.State), "parent": q.Parent, "after": q.After})
		if len(rows) > limit {
			rows = rows[:limit]
			next = rows[limit-1].ID
		}
		if err == nil {
			err = s.countUnfinished(ctx, rows)
		}
		page = make([]Status, len(rows))
		for i, r := range rows {
			page[i] = r.Status
		}
		return err
	})
	if err != nil {
		return nil, "", err
	}
	return page, next, nil
}

// row is the stored part of a batch, without its completion jobs. Its counts are zero until the
// batch finishes.
type row struct {
	Status
	deadTable string
	notes     notes
}

// rowFields are the fields that scanRow reads.
const rowFields = "id, COALESCE(parent_id, ''), name, state, created_at, finished_at, dead_table, COALESCE(counts, '{}')"

func (s *store) selectRows(where string) string {
	return "SELECT " + rowFields + " FROM " + s.batches + " WHERE " + where
}

// scanRow reads rowFields, and any further fields into extra.
func scanRow(rows driver.Rows, extra ...any) (r row, err error) {
	var created, finished sql.NullInt64
	var counts string
	fields := []any{&r.ID, &r.Parent, &r.Name, (*string)(&r.State), &created, &finished, &r.deadTable, &counts}
	if err := rows.Scan(append(fields, extra...)...); err != nil {
		return r, err
	}
	r.Created = time.UnixMicro(created.Int64).UTC()
	if finished.Valid {
		r.Finished = time.UnixMicro(finished.Int64).UTC()
		err = json.Unmarshal([]byte(counts), &r.Counts)
	} else {
		err = json.Unmarshal([]byte(counts), &r.notes)
	}
	return r, err
}

// rows runs a query that starts with selectRows.
func (s *store) rows(ctx context.Context, ex driver.Execer, text string, args schema.Args) (all []row, err error) {
	err = s.query(ctx, ex, text, args, func(rows driver.Rows) error {
		r, err := scanRow(rows)
		all = append(all, r)
		return err
	})
	return all, err
}

// row returns one batch, or ErrNotFound.
func (s *store) row(ctx context.Context, id string) (row, error) {
	r, err := database.Confirm(s.db, ErrNotFound, func(ex driver.Execer) (row, error) {
		rows, err := s.rows(ctx, ex, s.selectRows("id = :id"), schema.Args{"id": id})
		if err != nil || len(rows) == 0 {
			return row{}, cmp.Or(err, ErrNotFound)
		}
		return rows[0], nil
	})
	if errors.Is(err, ErrNotFound) && !errors.Is(err, hook.ErrReplica) {
		err = settle.Permanent(err)
	}
	return r, err
}
