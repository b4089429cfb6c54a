package consume

import (
	"context"
	"errors"
	"slices"

	"github.com/settlemq/settle/internal/format/steplog"
	"github.com/settlemq/settle/internal/util/fallback"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file lets the steps of concurrent jobs share a statement and a commit. A shared transaction
// only reports which rows it has written. Every other row is written again alone, which finds out
// whether it is locked, rejected or lost. That is safe, because a write applies to one revision.

// stepWrite is one row's part of a shared transaction.
type stepWrite struct {
	values  schema.Values // the fence and the column
	rows    []driver.Step // run only if the column is written
	written bool
}

// write applies w in tx, or in a durable transaction if tx is nil. It reports whether the row
// had the fence in vs and the column that w expects.
func (st *stepStore) write(ctx context.Context, tx driver.Execer, vs *schema.Values, w *steplog.Write) (written bool, err error) {
	s := st.r.sess
	vs.Steps = schema.ValuesOfSteps(w)
	changes, err := st.rowChangesOf(w)
	if err != nil {
		return false, err
	}
	alone := func() (err error) {
		written, err = st.apply(ctx, tx, s.stmts.Steps.Write, vs, changes)
		return err
	}
	// Another session may have locked the row of a signal, and a group must not wait for that.
	if tx != nil || st.failed || w.Taken != "" || changes.large || !s.sharesSteps() {
		err = alone()
		return written, err
	}
	hasRows := len(changes.steps) > 0 // such writes form their own groups, because they need a second round trip
	var mine *stepWrite
	shared, err := database.CommitInGroup(ctx, &s.stepCommits, hasRows, database.GroupCall[*stepWrite]{
		Parallel: min(concurrentCalls, database.ParallelCommits(s.queue.DB)),
		Size:     w.Size(),
		MaxSize:  database.MaxSharedSize,
		Alone:    alone,
		Commit: func(ctx context.Context, parts func() []*stepWrite) error {
			return s.tasks.do(func(context.Context) error { return s.commitSteps(ctx, hasRows, parts) })
		},
		Join: func() *stepWrite {
			mine = &stepWrite{values: *vs, rows: changes.steps}
			return mine
		},
	})
	switch {
	case !shared, driver.IsUnsure(err):
	case err == nil && mine.written:
		written = true
	default:
		s.missedGroup(err).RepeatPart(func() bool {
			err = alone()
			return err == nil && written
		})
	}
	st.failed = err != nil
	return written, err
}

// errStepSkipped is common on MariaDB, where a claim keeps the running rows that it has scanned locked
// until it commits. Waiting instead would let one locked row delay the steps of all other jobs.
var errStepSkipped = errors.New("the shared statement skipped a row that another session had locked")

// missedGroup returns the group of a row that a shared transaction with the result err has not written.
func (s *core) missedGroup(err error) *fallback.Group {
	if err == nil {
		return s.operation("write steps").Failed(1, errStepSkipped)
	}
	return database.GroupOf(err)
}

// sharesSteps reports whether the steps of different jobs may be written in one transaction. They may not if each
// caller can have its own session settings. A database with concurrent writers also needs WriteMany, which skips
// locked rows, because one locked row would otherwise delay the steps of all the other jobs.
func (s *core) sharesSteps() bool {
	db := s.queue.DB
	return !db.SessionsVary && (db.OneWriter || s.stmts.Steps.WriteMany != nil)
}

// commitSteps runs a shared transaction.
func (s *core) commitSteps(ctx context.Context, hasRows bool, parts func() []*stepWrite) (err error) {
	var writes []*stepWrite
	columns := func() (statements []driver.Step) {
		writes = parts()
		for _, w := range writes {
			w.written = false
		}
		if len(writes) > 0 && s.stmts.Steps.WriteMany != nil {
			return []driver.Step{s.writeStepsMany(writes)}
		}
		for _, w := range writes {
			statements = append(statements, writeStepsOne(s.stmts.Steps.Write, &w.values, &w.written))
		}
		return statements
	}
	rows := func() (statements []driver.Step) {
		for _, w := range writes {
			if w.written {
				statements = append(statements, w.rows...)
			}
		}
		return statements
	}
	if db := s.queue.DB; hasRows {
		err = s.commitWithRows(ctx, columns, rows)
	} else {
		err = db.Batch(ctx, db.Durable, columns)
	}
	return s.operation("write steps").SharedError(len(writes), err)
}

func writeStepsOne(st *schema.Statement, vs *schema.Values, written *bool) driver.Step {
	return driver.Step{SQL: st.SQL, Args: st.Args(vs), ByID: true, Touched: func(n int64) { *written = n > 0 }}
}

func (s *core) writeStepsMany(writes []*stepWrite) driver.Step {
	server := s.queue.DB.Dialect.(schema.Server)
	st := s.stmts.Steps.WriteMany
	rows := make([][]any, len(writes))
	for i, w := range writes {
		rows[i] = slices.Concat([]any{w.values.ID, w.values.Attempt, w.values.Token}, w.values.Steps[:])
	}
	vs := s.values()
	if st.Names(schema.ParamRows) {
		vs.Lists = &schema.RowLists{Rows: server.Pack(rows)}
	} else {
		lists := columnLists(server, rows)
		vs.Lists = &schema.RowLists{IDs: lists[0], Attempts: lists[1], Tokens: lists[2]}
		vs.Steps = (*schema.StepsValues)(lists[3:])
	}
	return positionsStep(st, &vs, len(writes), func(n int) { writes[n].written = true })
}

// columnLists returns one list parameter for each column of rows.
func columnLists(server schema.Server, rows [][]any) []any {
	lists := make([]any, len(rows[0]))
	for at := range lists {
		column := make([]any, len(rows))
		for i, row := range rows {
			column[i] = row[at]
		}
		lists[at] = server.List(column)
	}
	return lists
}
