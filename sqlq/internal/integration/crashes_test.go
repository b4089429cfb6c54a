package integration_test

import (
	"context"
	"database/sql"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/sqlite"
)

var countingCrashes = settle.Registration{MaxAttempts: 9, MaxCrashes: 2, DeadLetter: "main.dead"}

// expireLeases leaves the claimed rows as a crash does.
const expireLeases = "UPDATE jobs SET locked_until = created_at WHERE locked_until IS NOT NULL"

func TestMaxCrashes_CountAfterEachEnding(t *testing.T) {
	services.Extended(t)
	var crash settle.Verdict
	release := settle.Verdict{Action: settle.ActionRelease}
	deferral := settle.Verdict{Action: settle.ActionSnooze, Deferred: true, Delay: time.Millisecond}
	retry := settle.Verdict{Action: settle.ActionRetry, Cause: errDeclined, Delay: time.Millisecond}
	steps := []struct {
		attempt, crashes int // of the delivery
		started          bool
		ending           settle.Verdict
	}{
		{1, 0, false, retry},
		{2, 0, false, deferral},
		{2, 0, false, crash},
		{2, 1, false, crash},
		{2, 1, true, crash},
		{2, 2, false, deferral},
		{2, 2, false, deferral},
		{2, 2, false, crash},
		{2, 2, true, release},
		{2, 2, false, crash},
		{2, 2, true, deferral},
		{2, 2, true, crash},
		{2, 3, true, retry},
		{3, 0, false, crash},
		{3, 1, true, settle.Verdict{Action: settle.ActionSnooze, Delay: time.Millisecond}},
		{3, 0, false, deferral},
		{3, 0, false, crash},
		{3, 1, true, settle.Verdict{Action: settle.ActionSnooze}},
		{3, 0, false, sqltest.Ack},
	}
	for name, table := range map[string]sqlq.Table{"record": sqlq.Jobs("jobs", "main"), "FIFO": fifoTable("main")} {
		t.Run(name, func(t *testing.T) {
			eachDatabase(t, func(t *testing.T, db *engine.Database) {
				q := sqltest.Create(t, db, table)
				for rows := 1; rows <= 2; rows++ { // one row and several use different statements
					for key := range rows {
						publishKeyed(t, q, fmt.Sprint(key), "", "body")
					}
					for i, step := range steps {
						c, err := q.Open(t.Context(), sqltest.Registration(countingCrashes))
						require.NoError(t, err)
						ds := receiveAll(t, c, rows)
						for _, d := range ds {
							assert.Equal(t, [2]int{step.attempt, step.crashes}, [2]int{d.Attempt, d.Crashes}, "step %d with %d rows", i, rows)
							if step.started {
								assert.NoError(t, c.Traits().StoreCrashes(t.Context(), d, d.Crashes+1))
							}
						}
						if step.ending == crash {
							sqltest.Exec(t, db, expireLeases)
							assert.ErrorIs(t, c.Traits().StoreCrashes(t.Context(), ds[0], 9), settle.ErrLeaseLost)
						} else {
							settleAll(t, c, step.ending, ds...)
						}
						require.NoError(t, c.Close(t.Context()))
					}
				}
			})
		})
	}
}

// An event that only changes the group leaves its lease behind, which looks like one crash.
func TestMaxCrashes_EventResetsTheCount(t *testing.T) {
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		sqltest.Publish(t, sqltest.Create(t, db, sqlq.Standard("jobs", "stage0")), "healthy")
		for stage := range 3 {
			table := sqlq.Standard("jobs", fmt.Sprint("stage", stage))
			table.Events = map[string][]string{"next": {fmt.Sprintf("UPDATE jobs SET queue = 'stage%d' WHERE id = :id", stage+1)}}
			c := sqltest.Open(t, engine.NewQueue(db, table), countingCrashes)
			d := startWithCrashes(t, c, min(stage, 1))
			settleAll(t, c, settle.Verdict{Action: settle.ActionEvent, Event: &settle.NamedEvent{Name: "next"}}, d)
			sqltest.Exec(t, db, expireLeases)
		}
	})
}

// startWithCrashes receives one row, checks its count, and raises the count as the runtime does.
func startWithCrashes(t *testing.T, c settle.Consumer, want int) *settle.Delivery {
	t.Helper()
	d := sqltest.Receive(t, c, 1)[0]
	require.Equal(t, want, d.Crashes)
	if want > 0 {
		require.NoError(t, c.Traits().StoreCrashes(t.Context(), d, want+1))
	}
	return d
}

func TestMaxCrashes_CustomCauseColumn(t *testing.T) {
	t.Parallel()
	mysqlColumns := []string{
		"MODIFY cause CHAR(100) CHARACTER SET latin1 NOT NULL DEFAULT ''",
		"MODIFY cause TINYTEXT COLLATE utf8mb4_unicode_ci",
	}
	for kind, changes := range map[string][]string{
		sqltest.Postgres: {`ALTER cause TYPE varchar(100) COLLATE "C", ALTER cause SET DEFAULT '', ALTER cause SET NOT NULL`},
		sqltest.MySQL:    mysqlColumns,
		sqltest.MariaDB:  mysqlColumns,
	} {
		for i, change := range changes {
			t.Run(fmt.Sprint(kind, "/", i), func(t *testing.T) {
				sqltest.ExtendedOnMySQL.Declare(t, kind)
				t.Parallel()
				db := open(t, kind)
				q := sqltest.Create(t, db, fifoTable("main"))
				sqltest.Exec(t, db, "ALTER TABLE jobs "+change)
				publishKeyed(t, q, "key", "", "body")
				for crashes := range 4 {
					c := sqltest.Open(t, q, countingCrashes)
					settleAll(t, c, settle.Verdict{Action: settle.ActionSnooze, Deferred: true, Delay: time.Millisecond}, startWithCrashes(t, c, crashes))
					startWithCrashes(t, c, crashes)
					sqltest.Exec(t, db, expireLeases)
					require.NoError(t, c.Close(t.Context()))
				}
			})
		}
	}
}

func TestMaxCrashes_RejectsWideCharacterSet(t *testing.T) {
	t.Parallel()
	db := open(t, sqltest.MySQL)
	q := sqltest.Create(t, db, fifoTable("main"))
	sqltest.Exec(t, db, "ALTER TABLE jobs MODIFY cause TEXT CHARACTER SET utf16")
	assert.Contains(t, sqltest.OpenError(t, q, countingCrashes).Fix, "utf8mb4")
}

func TestMaxCrashes_RecordShowsEachCrash(t *testing.T) {
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		q := sqltest.Create(t, db, sqlq.Jobs("jobs", "main"))
		sqltest.Publish(t, q, "poison")
		for crashes := range 4 {
			startWithCrashes(t, sqltest.Open(t, q, countingCrashes), crashes)
			sqltest.Exec(t, db, expireLeases)
		}
		sqltest.Serve(t, func(rt *settle.Runtime) {
			rt.Handle(q, func(context.Context, *settle.Delivery) settle.Outcome { return settle.Ack() },
				settle.Options{MaxAttempts: 1, MaxCrashes: 1, DeadLetter: "main.dead"})
		})
		sqltest.Eventually(t, db, 1, "SELECT count(*) FROM jobs WHERE queue = 'main.dead'")
		assert.Contains(t, sqltest.One[string](t, db, "SELECT cause FROM jobs"), settle.ErrCrashed.Error()+": 4 crashes")
		assert.Regexp(t, `^(\n\d+ \S+ 1){4}$`, sqltest.One[string](t, db, "SELECT history FROM jobs"), "four runs of attempt 1 without an end")
	})
}

func TestMaxCrashes_CommitsTheCountBeforeSQLiteTransaction(t *testing.T) {
	t.Parallel()
	db, err := sqlite.Open(sqltest.NewDatabase(t, sqltest.SQLite), sqlite.Options{})
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, db.Close()) })
	table := sqlq.Standard("jobs", "main")
	sqltest.Publish(t, sqltest.Create(t, db.Database(), table), "interrupted")
	sqltest.Exec(t, db.Database(), "UPDATE jobs SET attempt = 2, locked_until = 1")
	committed := make(chan string, 1)
	sqltest.Serve(t, func(rt *settle.Runtime) {
		sqlite.HandleTx(rt, db.Queue(table), func(ctx context.Context, _ *sql.Tx, _ *settle.Delivery) settle.Outcome {
			var cause string
			assert.NoError(t, db.SQL().QueryRowContext(ctx, "SELECT cause FROM jobs").Scan(&cause))
			committed <- cause
			return settle.Ack()
		}, settle.Options{Timeout: 14 * time.Second, MaxAttempts: 1, MaxCrashes: 1, DeadLetter: "main.dead"})
	})
	assert.Equal(t, []string{"interrupted by crashes: 1, then started"}, take(t, committed, 1))
}

func TestMaxCrashes_UnsupportedTables(t *testing.T) {
	t.Parallel()
	db := open(t, sqltest.Postgres)
	q := sqltest.Create(t, db, sqlq.Standard("jobs", "main"))
	for want, change := range map[string]func(*sqlq.Table){
		"sqlq.Lease": func(t *sqlq.Table) { t.Form = sqlq.RowLock{} },
		"Cause":      func(t *sqlq.Table) { t.Cause = "" },
		"custom":     func(t *sqlq.Table) { t.Statements.Retry = []string{"SELECT 1"} },
		"Runs": func(t *sqlq.Table) {
			t.FIFO = true
			t.Runs = true
		},
	} {
		table := sqlq.Standard("jobs", "main")
		change(&table)
		err := engine.NewQueue(db, table).Check(sqltest.Registration(countingCrashes))
		assert.ErrorContains(t, err, "MaxCrashes")
		assert.ErrorContains(t, err, want)
	}
	sqltest.Exec(t, db, "ALTER TABLE jobs ALTER cause TYPE varchar(20)")
	assert.ErrorContains(t, sqltest.OpenError(t, q, countingCrashes), "cannot hold the crash count")
}
