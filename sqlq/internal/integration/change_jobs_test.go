package integration_test

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

var bulkActions = []sqlq.JobAction{sqlq.JobSetPriority, sqlq.JobRunNow, sqlq.JobCancel}

// rowIDs returns the ids from 1 to n.
func rowIDs(n int) (ids []string) {
	for i := range n {
		ids = append(ids, strconv.Itoa(i+1))
	}
	return ids
}

// addDelayed enqueues n jobs that are due in an hour.
func addDelayed(t *testing.T, q *engine.Queue, n int) {
	require.NoError(t, q.Publish(t.Context(), slices.Repeat([]settle.Message{{Delay: time.Hour}}, n)...))
}

// addMixed inserts jobs in every state, with and without a unique key, and returns their ids.
func addMixed(t *testing.T, db *engine.Database, table sqlq.Table) []string {
	past := inHours(db, "0")
	later := inHours(db, future)
	rows := []string{
		"'a', 1, " + past + ", NULL, NULL",
		"'a', 1, " + later + ", NULL, NULL",
		"'a', 3, " + later + ", NULL, 'declined'",
		"'a', 3, " + past + ", NULL, 'declined'",
		"'a', 2, " + past + ", " + later + ", '[waiting for attempt 2] declined'",
		"'a.dead', 3, " + past + ", NULL, 'declined'",
	}
	if !table.FIFO { // only a consumer can cancel the head of a key
		rows = append(rows, "'a', 2, "+past+", "+later+", NULL")
	}
	for i, row := range rows {
		sqltest.Exec(t, db, fmt.Sprintf("INSERT INTO %s (queue, attempt, retry_after, locked_until, cause, payload, unique_key) VALUES (%s, '', NULL), (%[2]s, '', 'k%d')", table.Name, row, i))
	}
	if table.Priority != "" {
		sqltest.Exec(t, db, "UPDATE "+table.Name+" SET priority = 7 WHERE id = 2")
	}
	return rowIDs(2*len(rows) + 1)
}

// describeRows returns the rows of a table, with each time as past, present or future.
func describeRows(t *testing.T, db *engine.Database, table sqlq.Table) (all []string) {
	when := func(column string) string {
		return fmt.Sprintf("CASE WHEN %s IS NULL THEN '' WHEN %[1]s <= %s THEN 'past' WHEN %[1]s >= %[3]s THEN 'future' ELSE 'present' END", column, inHours(db, "0"), inHours(db, future))
	}
	fields := "queue, ' ', attempt, ' ', coalesce(cause, ''), ' ', coalesce(unique_key, ''), ' ', " + when("retry_after") + ", ' ', " + when("locked_until")
	if table.History != "" {
		fields += ", ' ', priority, ' ', coalesce(final_state, ''), ' ', length(coalesce(history, '')), ' ', " + when("processed_at")
	}
	rows, err := db.DB.Query(t.Context(), "SELECT concat("+fields+") FROM "+table.Name+" ORDER BY id")
	require.NoError(t, err)
	for rows.Next() {
		all = append(all, "")
		require.NoError(t, rows.Scan(&all[len(all)-1]))
	}
	require.NoError(t, rows.Close())
	return all
}

// changeInParts changes jobs in calls of the given size. It returns the number of changed jobs, and which of the
// others were skipped.
func changeInParts(t *testing.T, q *engine.Queue, ids []string, size int, c sqlq.JobChange) (done int, skipped map[string]bool) {
	skipped = make(map[string]bool)
	for part := range slices.Chunk(ids, size) {
		r, err := q.ChangeJobs(t.Context(), part, c)
		require.NoError(t, err)
		done += r.Done
		for _, e := range r.Errors {
			skipped[e.ID] = e.Skipped
		}
	}
	return done, skipped
}

func TestChangeJobs_BatchEqualsSingleChanges(t *testing.T) {
	services.Extended(t)
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		variants := map[string]func(name string) sqlq.Table{
			"jobs":     func(name string) sqlq.Table { return sqlq.Jobs(name, "a") },
			"standard": func(name string) sqlq.Table { return sqlq.Standard(name, "a") },
			"fifo": func(name string) sqlq.Table {
				table := sqlq.Standard(name, "a")
				table.FIFO = true
				return table
			},
			"custom": func(name string) sqlq.Table {
				table := sqlq.Standard(name, "a")
				table.Statements.Drop = []string{"UPDATE " + name + " SET queue = 'dropped', locked_until = NULL WHERE id = :id"}
				return table
			},
		}
		if !db.OneWriter {
			variants["advisory"] = func(name string) sqlq.Table { return sqltest.In(keeping(name), sqlq.AdvisoryLock{}) }
		}
		for name, variant := range variants {
			var outcomes [2][]any
			for i, size := range []int{1, 100} {
				table := variant(fmt.Sprint(name, i))
				table.GroupValue = "a"
				created := table
				created.Form = sqlq.Lease{}
				created.LockedUntil = "locked_until"
				sqltest.Create(t, db, created)
				q := engine.NewQueue(db, table)
				ids := addMixed(t, db, table)
				for _, action := range bulkActions {
					if action != sqlq.JobSetPriority || table.Priority != "" {
						done, skipped := changeInParts(t, q, ids, size, sqlq.JobChange{Action: action, Priority: 7})
						require.NotZero(t, done, name)
						outcomes[i] = append(outcomes[i], action, done, skipped, describeRows(t, db, table))
					}
				}
			}
			assert.Equal(t, outcomes[0], outcomes[1], name)
		}
	})
}

func TestChangeJobs_StatementsDoNotGrowWithTheBatch(t *testing.T) {
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		var statements atomic.Int64
		watchTransactions(db, func(n int) { statements.Add(int64(n)) }, func() {})
		for _, table := range []sqlq.Table{sqlq.Jobs("jobs", "a"), fifoTable("a")} {
			table.Name += fmt.Sprint("_", table.FIFO)
			q := sqltest.Create(t, db, table)
			addDelayed(t, q, 100)
			for _, action := range bulkActions {
				if action != sqlq.JobSetPriority || table.Priority != "" {
					statements.Store(0)
					done, _ := changeInParts(t, q, rowIDs(100), 100, sqlq.JobChange{Action: action, Priority: 7})
					assert.Equal(t, 100, done, action)
					parts := 100 / schema.RowsPerStatement(db.Dialect, 100)
					assert.InDelta(t, 1+2*parts, statements.Load(), float64(parts), action) // one locks the batch
				}
			}
		}
	})
}

func TestChangeJobs_ReportsTheJobsThatCannotChange(t *testing.T) {
	sqltest.AllowFallbacks(t, "change jobs")
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		q := sqltest.Create(t, db, sqlq.Jobs("jobs", "a"))
		addDelayed(t, q, 4)
		sqltest.Exec(t, db, "UPDATE jobs SET expires_at = "+inHours(db, "0")+" WHERE id = 2")
		done, skipped := changeInParts(t, q, rowIDs(4), 4, sqlq.JobChange{Action: sqlq.JobRunNow})
		assert.Equal(t, []any{3, map[string]bool{"2": false}}, []any{done, skipped})

		switch db.Dialect.Name() {
		case sqltest.SQLite:
			sqltest.Exec(t, db, "CREATE TRIGGER keep BEFORE UPDATE ON jobs WHEN old.id = 3 BEGIN SELECT RAISE(IGNORE); END")
		case sqltest.Postgres:
			sqltest.Exec(t, db, "CREATE FUNCTION keep() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END'")
			sqltest.Exec(t, db, "CREATE TRIGGER keep BEFORE UPDATE ON jobs FOR EACH ROW WHEN (old.id = 3) EXECUTE FUNCTION keep()")
		default:
			sqltest.Exec(t, db, "CREATE TRIGGER keep BEFORE UPDATE ON jobs FOR EACH ROW IF old.id = 3 THEN SIGNAL SQLSTATE '45000'; END IF")
		}
		for _, action := range []sqlq.JobAction{sqlq.JobSetPriority, sqlq.JobCancel} {
			done, skipped = changeInParts(t, q, rowIDs(4), 4, sqlq.JobChange{Action: action, Priority: 7})
			assert.Equal(t, []any{3, map[string]bool{"3": false}}, []any{done, skipped}, action)
		}
	})
}

// A planner may scan a small table instead of looking up the ids.
func TestChangeJobs_DoesNotWaitForOtherRows(t *testing.T) {
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		if db.OneWriter {
			t.Skip("it has no row locks")
		}
		q := sqltest.Create(t, db, sqlq.Standard("jobs", "a"))
		addDelayed(t, q, 50)
		require.NoError(t, db.Commit(t.Context(), func(tx engine.Execer) error {
			_, err := tx.Exec(t.Context(), "UPDATE jobs SET cause = 'locked' WHERE id = 50")
			for _, action := range bulkActions[1:] {
				done, _ := changeInParts(t, q, rowIDs(49), 100, sqlq.JobChange{Action: action})
				assert.Equal(t, 49, done, action)
			}
			return err
		}))
	})
}

// A consumer locks the front of its backlog. A cancel that then went job by job would follow it, and catch nothing.
func TestChangeJobs_ChangesOnlyALockedJobAlone(t *testing.T) {
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		if db.OneWriter {
			t.Skip("it has no row locks")
		}
		q := sqltest.Create(t, db, sqlq.Jobs("jobs", "a"))
		addDelayed(t, q, 99)
		conn, err := db.DB.Conn(t.Context())
		require.NoError(t, err)
		defer conn.Close()
		claim, err := conn.Begin(t.Context())
		require.NoError(t, err)
		_, err = claim.Exec(t.Context(), "UPDATE jobs SET cause = 'locked' WHERE id = 2")
		require.NoError(t, err)
		unlock := sync.OnceFunc(func() { assert.NoError(t, claim.Commit(t.Context(), nil, nil)) })
		defer unlock()
		commits := 0
		watchTransactions(db, func(int) {}, func() {
			commits++
			unlock()
		})

		done, skipped := changeInParts(t, q, rowIDs(100), 100, sqlq.JobChange{Action: sqlq.JobCancel})
		assert.Equal(t, 99, done)
		assert.Equal(t, map[string]bool{"100": true}, skipped)
		assert.Equal(t, 2, commits)
		assert.Equal(t, 99, sqltest.One[int](t, db, "SELECT count(*) FROM jobs WHERE final_state = 'cancelled'"))
	})
}

func TestChangeJobs_CancelsNoJobThatAConsumerHasClaimed(t *testing.T) {
	services.Extended(t)
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		const n = 600
		q := sqltest.Create(t, db, sqlq.Jobs("jobs", "a"))
		addDelayed(t, q, n)
		var ran atomic.Int64
		started := make(chan string, 1)
		signal := sync.OnceFunc(func() { started <- "" })
		stop := sqltest.Serve(t, func(rt *settle.Runtime) {
			rt.Handle(q, func(context.Context, *settle.Delivery) settle.Outcome {
				ran.Add(1)
				signal()
				return settle.Ack()
			}, settle.Options{Workers: 4})
		})
		done, _ := changeInParts(t, q, rowIDs(n), n, sqlq.JobChange{Action: sqlq.JobRunNow})
		require.Equal(t, n, done)
		take(t, started, 1)
		done, _ = changeInParts(t, q, rowIDs(n), n, sqlq.JobChange{Action: sqlq.JobCancel, IfState: sqlq.JobReady})
		sqltest.Eventually(t, db, n, "SELECT count(processed_at) FROM jobs")
		require.NoError(t, stop())
		assert.Equal(t, done, sqltest.One[int](t, db, "SELECT count(*) FROM jobs WHERE final_state = 'cancelled'"))
		assert.EqualValues(t, n-done, ran.Load())
	})
}

func TestChangeJobs_NeedsOnlyThePrivilegesOfSingleChanges(t *testing.T) {
	eachAccountIn(t, sqltest.ExtendedOnMariaDB, func(t *testing.T, owner *engine.Database, account func(string) *engine.Database) {
		table := keeping("jobs")
		addDelayed(t, sqltest.Create(t, owner, table), 5)
		db := account("SELECT, UPDATE (retry_after, locked_until, processed_at, cause, unique_key)")
		sqltest.FailOnFallback(t, db)
		for _, action := range bulkActions[1:] {
			done, _ := changeInParts(t, engine.NewQueue(db, table), rowIDs(5), 5, sqlq.JobChange{Action: action})
			assert.Equal(t, 5, done, action)
		}
	})
}

// watchTransactions calls ran with the number of statements of each call in a transaction on db, and
// committing before each commit.
func watchTransactions(db *engine.Database, ran func(statements int), committing func()) {
	db.DB = watchedDB{db.DB, ran, committing}
	db.Durable = watchedDB{db.Durable, ran, committing}
}

type watchedDB struct {
	engine.DB
	ran        func(int)
	committing func()
}

func (d watchedDB) Conn(ctx context.Context) (engine.Conn, error) {
	conn, err := d.DB.Conn(ctx)
	return watchedConn{conn, d}, err
}

type watchedConn struct {
	engine.Conn
	db watchedDB
}

func (c watchedConn) Begin(ctx context.Context, first ...engine.Step) (engine.Tx, error) {
	tx, err := c.Conn.Begin(ctx, first...)
	return watchedTx{tx, c.db}, err
}

type watchedTx struct {
	engine.Tx
	db watchedDB
}

func (x watchedTx) Exec(ctx context.Context, sql string, args ...any) (int64, error) {
	x.db.ran(1)
	return x.Tx.Exec(ctx, sql, args...)
}

func (x watchedTx) Query(ctx context.Context, sql string, args ...any) (engine.Rows, error) {
	x.db.ran(1)
	return x.Tx.Query(ctx, sql, args...)
}

func (x watchedTx) Batch(ctx context.Context, steps []engine.Step) error {
	x.db.ran(len(steps))
	return x.Tx.Batch(ctx, steps)
}

func (x watchedTx) Commit(ctx context.Context, last, after []engine.Step) error {
	x.db.committing()
	return x.Tx.Commit(ctx, last, after)
}
