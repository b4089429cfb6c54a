package schedule

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file reads the jobs of stored schedules from their queue tables.

// jobReader is a queue that can read the jobs of its whole table.
type jobReader interface {
	sqlq.Queue
	StatesIn(ctx context.Context, tx engine.Execer, ids []string, deadLetter string) (map[string]sqlq.Job, error)
	MayBeDeadIn(ctx context.Context, tx engine.Execer, deadLetter string, limit int) ([]string, error)
}

// targetTable returns the table of s.To, and its queue. They are zero unless that is a queue table.
func (s *Store) targetTable(ctx context.Context, ex driver.Execer) (table jobTable, queue jobReader, err error) {
	queue, ok := s.To.(jobReader)
	if !ok {
		return table, nil, nil
	}
	db := s.DB.Database()
	table.name = queue.Table().Name
	own, ownErr := db.SchemaOf(ctx, ex, s.TableSchema, s.tableName())
	if table.schema, err = db.SchemaOf(ctx, ex, queue.Table().Schema, table.name); table.schema == own {
		table.schema = ""
	}
	return table, queue, cmp.Or(ownErr, err)
}

// readJobs calls read with a queue of a table, unless the table no longer exists. An error leaves the
// caller's transaction usable.
func (s *Store) readJobs(ctx context.Context, t *storeTable, ex driver.Execer, table jobTable, read func(jobReader) error) error {
	work := func() error {
		switch target, queue, err := s.targetTable(ctx, ex); {
		case err != nil:
			return err
		case target == table:
			return read(queue)
		}
		queue, err := standardQueue(ctx, t.DB, ex, cmp.Or(table.schema, t.Schema), table.name)
		if queue == nil {
			return err
		}
		return read(queue)
	}
	if s.inTx {
		_, err := attempt(ctx, ex, work)
		return err
	}
	return work()
}

// standardQueue returns a queue of a table with the standard columns, or nil if the table does not exist.
func standardQueue(ctx context.Context, db *database.Database, ex driver.Execer, home, name string) (jobReader, error) {
	found, err := db.Dialect.Found(ctx, ex, home, name)
	if err != nil || len(found) == 0 {
		return nil, err
	}
	t := sqlq.Jobs(name, "queue")
	if !slices.ContainsFunc(found, func(c schema.Column) bool { return c.Name == t.FinalState }) {
		t = sqlq.Standard(name, "queue")
	}
	t.Schema = home
	t.Priority = "" // the table may lack it
	return engine.NewQueue(db, t), nil
}

// attempt runs work under a savepoint, and undoes it if it fails. usable reports whether tx can continue.
func attempt(ctx context.Context, tx driver.Execer, work func() error) (usable bool, err error) {
	if _, err := tx.Exec(ctx, "SAVEPOINT settle_link"); err != nil {
		return false, err
	}
	if err = work(); err != nil {
		if _, failed := tx.Exec(ctx, "ROLLBACK TO SAVEPOINT settle_link"); failed != nil {
			return false, err
		}
	}
	_, failed := tx.Exec(ctx, "RELEASE SAVEPOINT settle_link")
	return failed == nil, errors.Join(err, failed)
}

// foundJobs are some jobs of one table.
type foundJobs struct {
	byID  map[string]sqlq.Job
	table sqlq.Table
	err   error
}

// findJobs reads the last jobs of rows, and the jobs that hold their keys, with one query for each table.
func (s *Store) findJobs(ctx context.Context, t *storeTable, ex driver.Execer, rows []*storedRow) map[jobTable]foundJobs {
	wanted := make(map[jobTable][]string)
	for _, r := range rows {
		if ids := r.jobIDs(); len(ids) > 0 {
			wanted[r.jobTable] = append(wanted[r.jobTable], ids...)
		}
	}
	all := make(map[jobTable]foundJobs)
	for table, ids := range wanted {
		var found foundJobs
		err := s.readJobs(ctx, t, ex, table, func(queue jobReader) (err error) {
			found.table = queue.Table()
			found.byID, err = queue.StatesIn(ctx, s.tx, ids, s.DeadLetter)
			return err
		})
		found.err = err
		all[table] = found
	}
	return all
}

// state returns the state of a job that was sent to a queue.
func (f foundJobs) state(id, queue string) LastJob {
	j, exists := f.byID[id]
	switch {
	case id == "":
		return LastJob{}
	case f.err != nil:
		return LastJob{ID: id, Err: f.err}
	}
	// Without the job record, a dead letter is a job that has failed and left its queue.
	moved := f.table.FinalState == "" && f.table.Group != "" && j.Group != queue && (j.Cause != "" || f.table.Cause == "")
	if exists && j.Status != sqlq.JobCompleted && (j.Final == sqlq.FinalDead || moved) {
		j.Status = sqlq.JobDead
	}
	return LastJob{ID: id, State: j.Status, Final: j.Final, Attempts: j.Attempts, Cause: j.Cause, Gone: !exists}
}

// isRejected reports whether an available database has rejected a statement, as for a missing privilege.
func isRejected(db *database.Database, err error) bool {
	class := database.Classify(db, err)
	return class.Reason != "" && !class.Uncertain && !class.Unavailable() && !class.Locked && !class.Waited && !class.Conflict
}
