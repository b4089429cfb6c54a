package app_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/testkit/fakeclock"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq/engine"
)

// eachFlowsOnFakeClock is like eachFlows, but statements take no time.
func eachFlowsOnFakeClock(t *testing.T, test func(*testing.T, *flows)) {
	t.Parallel()
	for _, kind := range []string{sqltest.SQLite, sqltest.Postgres, sqltest.MySQL, sqltest.MariaDB} {
		t.Run(kind, func(t *testing.T) {
			dsn := sqltest.NewDatabase(t, kind)
			fakeclock.Test(t, func(t *testing.T) { // the pools must be created in the bubble
				switch kind {
				case sqltest.SQLite:
					test(t, newFlows(t, openSQLite(t), app.Config{}))
				case sqltest.Postgres:
					test(t, newFlows(t, openPostgresAt(t, dsn), app.Config{}))
				default:
					test(t, newFlows(t, openMySQLAt(t, dsn), app.Config{}))
				}
			})
		})
	}
}

// insertedSteps counts the statements that insert into the table of steps.
func insertedSteps(steps []engine.Step) (n int) {
	for _, s := range steps {
		if strings.HasPrefix(s.SQL, "INSERT") && strings.Contains(s.SQL, "jobs_steps") {
			n++
		}
	}
	return n
}

// rowCommits records the transactions that insert into the table of steps.
type rowCommits struct {
	engine.DB
	beforeCommit func() // optional

	mu    sync.Mutex
	calls []int // of each transaction, including its beginning and its commit
}

func (db *rowCommits) all() []int {
	db.mu.Lock()
	defer db.mu.Unlock()
	return slices.Clone(db.calls)
}

func (db *rowCommits) Conn(ctx context.Context) (engine.Conn, error) {
	conn, err := db.DB.Conn(ctx)
	return rowCommitsConn{conn, db}, err
}

type rowCommitsConn struct {
	engine.Conn
	db *rowCommits
}

func (c rowCommitsConn) Begin(ctx context.Context, first ...engine.Step) (engine.Tx, error) {
	tx, err := c.Conn.Begin(ctx, first...)
	return &rowCommitsTx{Tx: tx, db: c.db, calls: 1}, err
}

type rowCommitsTx struct {
	engine.Tx
	db             *rowCommits
	calls, inserts int
}

func (tx *rowCommitsTx) note(steps ...engine.Step) {
	tx.calls++
	tx.inserts += insertedSteps(steps)
}

func (tx *rowCommitsTx) Exec(ctx context.Context, sql string, args ...any) (int64, error) {
	tx.note(engine.Step{SQL: sql})
	return tx.Tx.Exec(ctx, sql, args...)
}

func (tx *rowCommitsTx) Batch(ctx context.Context, steps []engine.Step) error {
	tx.note(steps...)
	return tx.Tx.Batch(ctx, steps)
}

func (tx *rowCommitsTx) Commit(ctx context.Context, last, after []engine.Step) error {
	if tx.note(last...); tx.inserts > 0 {
		tx.db.mu.Lock()
		tx.db.calls = append(tx.db.calls, tx.calls)
		tx.db.mu.Unlock()
		if tx.db.beforeCommit != nil {
			tx.db.beforeCommit()
		}
	}
	return tx.Tx.Commit(ctx, last, after)
}

func TestLargeStep_TakesTwoRoundTrips(t *testing.T) {
	eachFlows(t, app.Config{}, func(t *testing.T, f *flows) {
		if f.db.OneWriter {
			t.Skip("SQLite has no round trips")
		}
		commits := &rowCommits{DB: f.db.Durable}
		f.db.Durable = commits
		f.start()
		f.result(f.enqueue("large", withRows(nil)))
		assert.Equal(t, []int{2, 2, 2}, commits.all())
	})
}

func TestLargeSteps_ShareACommitWithoutTheRowsOfALostJob(t *testing.T) {
	eachFlowsOnFakeClock(t, func(t *testing.T, f *flows) {
		sqltest.FailOnFallback(t, f.db)
		const jobs, lost = 6, 5
		f.main = f.addQueue("wide", jobs)
		parallel := 2
		if f.db.OneWriter {
			parallel = 1
		}
		release := make(chan struct{})
		commits := &rowCommits{DB: f.db.Durable, beforeCommit: func() { <-release }}
		f.db.Durable = commits
		var ids [jobs]string
		var finish [jobs]chan struct{}
		var results [jobs]chan error
		var begun sync.WaitGroup
		begun.Add(jobs)
		for n := range jobs {
			finish[n] = make(chan struct{})
			results[n] = make(chan error, 1)
			ids[n] = f.enqueue(fmt.Sprint(n), func(ctx context.Context, _ *settle.Delivery) (string, error) {
				_, err := job.Step(ctx, "large", func(context.Context) (string, error) {
					begun.Done()
					<-finish[n]
					return strings.Repeat(fmt.Sprint(n), 20_000), nil
				})
				results[n] <- err
				<-t.Context().Done() // an idle worker would claim, which briefly locks running rows on MariaDB
				return "", err
			})
		}
		f.start()
		begun.Wait()
		sqltest.Exec(t, f.db, "UPDATE jobs SET attempt = attempt + 1 WHERE id = "+ids[lost])
		for n := range jobs { // the first jobs occupy the parallel transactions, and the others form a group
			close(finish[n])
			synctest.Wait()
		}
		assert.Len(t, commits.all(), parallel)
		close(release)

		for n, id := range ids[:lost] {
			require.NoError(t, <-results[n])
			entry := sqltest.One[[]byte](t, f.db, "SELECT entry FROM jobs_steps WHERE job_id = '"+id+"'")
			assert.Contains(t, string(entry), strings.Repeat(fmt.Sprint(n), 20_000))
		}
		assert.ErrorIs(t, <-results[lost], settle.ErrLeaseLost)
		assert.Zero(t, f.rows(ids[lost]))
		assert.Len(t, commits.all(), parallel+1)
	})
}

func TestTableOfSteps_UsesLZ4OnPostgres(t *testing.T) {
	t.Parallel()
	for name, create := range map[string]func(*testing.T, *flows){
		"Migrate": func(*testing.T, *flows) {},
		"migration files": func(t *testing.T, f *flows) {
			sqltest.Exec(t, f.db, "DROP TABLE jobs_steps")
			for _, statement := range engine.StepRowsMigrations(f.main)[0].Up {
				sqltest.Exec(t, f.db, statement)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFlows(t, openPostgresAt(t, sqltest.NewDatabase(t, sqltest.Postgres)), app.Config{})
			if !sqltest.One[bool](t, f.db, "SELECT count(*) > 0 FROM pg_settings WHERE name = 'default_toast_compression' AND 'lz4' = ANY(enumvals)") {
				t.Skip("the server lacks lz4")
			}
			create(t, f)
			f.start()
			f.result(f.enqueue("large", withRows(nil)))
			assert.EqualValues(t, 3, sqltest.One[int64](t, f.db, "SELECT count(*) FROM jobs_steps WHERE pg_column_compression(entry) = 'lz4'"))
		})
	}
}
