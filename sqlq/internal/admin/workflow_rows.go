package admin

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/internal/consume"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file reads and writes jobs by their ids, in whichever queue of the table they are. A workflow spans queues.

// jobsOn is like [Queue.jobs], but reads the table's columns on ex. It fails unless the table can hold a waiting job.
func (q *Queue) jobsOn(ctx context.Context, ex driver.Execer) (*jobs, error) {
	j, err := q.anyJobsOn(ctx, ex)
	if err != nil {
		return nil, err
	}
	for _, r := range []schema.Role{schema.RoleGroup, schema.RoleKey, schema.RoleSnoozes, schema.RoleFinalState, schema.RoleSteps} {
		if !j.l.Has(r) {
			return nil, fmt.Errorf("%s: the table has no %s column; describe it with sqlq.Jobs, and call Migrate: %w", q.name, r, errors.ErrUnsupported)
		}
	}
	return j, nil
}

// anyJobsOn is like jobsOn for a table with any columns.
func (q *Queue) anyJobsOn(ctx context.Context, ex driver.Execer) (*jobs, error) {
	m, err := q.messages(ctx, ex, "")
	if err != nil {
		return nil, err
	}
	return &jobs{messages: m, l: m.l}, nil
}

// rowLock is the clause that ends a query.
type rowLock string

const (
	noLock      rowLock = ""
	waitForLock rowLock = " FOR UPDATE"
	skipLocked  rowLock = " FOR UPDATE SKIP LOCKED"
)

// readByID calls scan for the fields of each row t among ids. In the fields, :delay is minus one lease.
func (j *jobs) readByID(ctx context.Context, tx driver.Execer, ids []any, fields []string, lock rowLock, scan func(driver.Rows) error) error {
	if len(ids) == 0 {
		return nil
	}
	if j.q.db.OneWriter {
		lock = noLock
	}
	text := fmt.Sprintf("SELECT %s FROM %s WHERE %s%s", strings.Join(fields, ", "), schema.TableByID(j.l), j.l.Among("t"), lock)
	args := schema.Args{"among": j.q.db.Dialect.List(ids), "delay": -schema.Micros(schema.LeaseOf(&j.q.table))}
	return j.runOn(ctx, tx, driver.Step{ByID: true}, text, args, scan)
}

// rowWrite is a statement that changes rows by their ids.
type rowWrite struct {
	text  string
	args  schema.Args
	least int64 // how many rows it must change
}

// writeRows runs statements in one round trip.
func (j *jobs) writeRows(ctx context.Context, tx driver.Execer, writes []rowWrite) (err error) {
	if len(writes) == 0 {
		return nil
	}
	suppressed := false
	steps := make([]driver.Step, len(writes))
	for i, w := range writes {
		steps[i] = driver.Step{ByID: true, Touched: func(rows int64) { suppressed = suppressed || rows < w.least }}
		w.args["now"] = time.Now().UnixMicro()
		if steps[i].SQL, steps[i].Args, err = schema.Bind(j.q.db.Dialect, w.text, w.args); err != nil {
			return err
		}
	}
	if err := tx.Batch(database.StatementContext(ctx, j.q.db), steps); err != nil || !suppressed {
		return err
	}
	return &settle.RefusedError{Reason: schema.SuppressorReason(j.l), Err: consume.ErrSuppressed}
}
