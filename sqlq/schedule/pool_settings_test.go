package schedule

import (
	"context"
	"database/sql"
	"errors"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/mysql"
	"github.com/settlemq/settle/sqlq/postgres"
	"github.com/settlemq/settle/sqlq/sqlite"
)

// runUntilWarned creates the tables through owner, and runs a scheduler on wrapped until the test ends. It
// waits for a warning about a setting of that pool, and returns the scheduler's queue.
func runUntilWarned(t *testing.T, owner, wrapped DB, setting string) *engine.Queue {
	table := sqlq.Standard("jobs", "main")
	queue := engine.NewQueue(owner.Database(), table)
	require.NoError(t, errors.Join(queue.CreateTable(t.Context()), (&Scheduler{DB: owner}).CreateTable(t.Context())))
	var warned atomic.Bool
	log := writer(func(line string) {
		if strings.Contains(line, "level=WARN") && strings.Contains(line, "guarantee weakened") && strings.Contains(line, setting) {
			warned.Store(true)
		}
	})
	s := &Scheduler{DB: wrapped, Logger: slog.New(slog.NewTextHandler(log, nil)), Entries: []Entry{{
		Name: "tick", When: Every(time.Second), To: engine.NewQueue(wrapped.Database(), table),
		Message: func(time.Time) settle.Message { return settle.Message{} },
	}}}
	var running sync.WaitGroup
	running.Go(func() { assert.NoError(t, s.Run(t.Context())) })
	t.Cleanup(running.Wait)
	require.Eventually(t, warned.Load, time.Minute, 10*time.Millisecond, "a warning about %s", setting)
	return queue
}

func awaitTwoRuns(t *testing.T, queue *engine.Queue) {
	require.Eventually(t, func() bool {
		n, err := queue.Len(t.Context())
		return err == nil && n >= 2
	}, time.Minute, 10*time.Millisecond)
}

func TestRun_WarnsOfMySQLPoolSettings(t *testing.T) {
	t.Parallel()
	for _, kind := range []string{sqltest.MySQL, sqltest.MariaDB} {
		for _, parameter := range []string{"sql_mode=%27%27", "autocommit=0", "charset=latin1", "sql_select_limit=1000"} {
			setting, _, _ := strings.Cut(parameter, "=")
			t.Run(kind+"/"+setting, func(t *testing.T) {
				sqltest.ExtendedOnMySQL.Declare(t, kind)
				t.Parallel()
				url := sqltest.NewDatabase(t, kind)
				pool, err := sql.Open("mysql", url+"?"+parameter)
				require.NoError(t, err)
				db, err := mysql.Wrap(pool, mysql.Options{})
				require.NoError(t, err)
				t.Cleanup(func() { assert.NoError(t, errors.Join(db.Close(), pool.Close())) })
				awaitTwoRuns(t, runUntilWarned(t, open(t, kind, url), db, setting))
			})
		}
	}
}

func TestRun_WarnsOfSQLiteJournalMode(t *testing.T) {
	t.Parallel()
	pool, err := sql.Open("sqlite", sqltest.NewDatabase(t, sqltest.SQLite)+"?_pragma=busy_timeout(30000)&_pragma=journal_mode(OFF)")
	require.NoError(t, err)
	db, err := sqlite.Wrap(pool, sqlite.Options{})
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, errors.Join(db.Close(), pool.Close())) })
	awaitTwoRuns(t, runUntilWarned(t, db, db, "journal_mode")) // a second pool could not use WAL mode
}

// A scheduler keeps running, because the server may become writable after a failover.
func TestRun_WarnsOfReadOnlySession(t *testing.T) {
	t.Parallel()
	url := sqltest.NewDatabase(t, sqltest.Postgres)
	pool, err := pgxpool.New(context.Background(), url+"&pool_max_conns=16&default_transaction_read_only=on")
	require.NoError(t, err)
	t.Cleanup(pool.Close)
	db, err := postgres.Wrap(pool, postgres.Options{})
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, db.Close()) })
	runUntilWarned(t, open(t, sqltest.Postgres, url), db, "default_transaction_read_only")
}
