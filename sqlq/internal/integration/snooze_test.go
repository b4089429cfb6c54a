package integration_test

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/internal/schema"
	"github.com/settlemq/settle/sqlq/mysql"
	"github.com/settlemq/settle/sqlq/postgres"
	"github.com/settlemq/settle/sqlq/sqlite"
)

func snooze(d time.Duration) settle.Verdict {
	return settle.Verdict{Action: settle.ActionSnooze, Delay: d}
}

func deferral(d time.Duration) settle.Verdict {
	return settle.Verdict{Action: settle.ActionSnooze, Deferred: true, Delay: d, Cause: settle.ErrLimited}
}

func settleAll(t *testing.T, c settle.Consumer, v settle.Verdict, ds ...*settle.Delivery) {
	t.Helper()
	require.NoError(t, errors.Join(sqltest.SettleAll(c, v, ds...)...))
}

// receiveAll receives exactly n deliveries.
func receiveAll(t *testing.T, c settle.Consumer, n int) (all []*settle.Delivery) {
	t.Helper()
	for len(all) < n {
		all = append(all, sqltest.Receive(t, c, n-len(all))...)
	}
	return all
}

// formsOf returns the claim forms of a database. Lock names contain name, because tests share them.
func formsOf(dialect, name string) map[string]sqlq.Form {
	forms := map[string]sqlq.Form{"lease": sqlq.Lease{}, "advisory": sqlq.AdvisoryLock{Key: name + schema.NewID() + "-{id}"}}
	if dialect != "sqlite" {
		forms["row_lock"] = sqlq.RowLock{}
	}
	return forms
}

func TestSnooze_KeepsAttemptAndCauseOnEveryForm(t *testing.T) {
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		tables := make(map[string]sqlq.Table)
		for name, f := range formsOf(db.Dialect.Name(), "snooze") {
			table := sqlq.Standard("jobs", name)
			table.Form = f
			tables[name] = table
		}
		fifo := sqlq.Standard("lines", "fifo")
		runs := sqlq.Standard("lines", "runs")
		fifo.FIFO = true
		runs.FIFO = true
		runs.Runs = true
		tables["fifo"] = fifo
		tables["runs"] = runs
		for name, table := range tables {
			q := sqltest.Create(t, db, table)
			sqltest.Publish(t, q, "a", "b")
			c := sqltest.Open(t, q, settle.Registration{Batch: 2})
			require.True(t, c.Traits().Snoozes, name)
			for _, v := range []settle.Verdict{{Action: settle.ActionRetry, Cause: errors.New("oops")}, snooze(time.Millisecond), deferral(0), deferral(time.Millisecond), snooze(time.Hour)} {
				for left := 2; left > 0; {
					ds := sqltest.Receive(t, c, 2)
					if len(ds) < left && v.Delay < time.Hour { // the other row is not due yet
						settleAll(t, c, sqltest.Release, ds...)
						continue
					}
					settleAll(t, c, v, ds...)
					left -= len(ds)
				}
			}
			page, _, err := q.List(t.Context(), sqlq.ListQuery{})
			require.NoError(t, err)
			require.Len(t, page, 2, name)
			for _, info := range page {
				assert.Equal(t, []any{sqlq.StateDelayed, 1, 2, "oops"}, []any{info.State, info.Attempts, info.Snoozes, info.Cause}, name)
				assert.WithinDuration(t, time.Now().Add(time.Hour), info.Due, 10*time.Minute, name)
			}
		}
	})
}

func TestSnooze_DeferralKeepsPosition(t *testing.T) {
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		for name, delay := range map[string]time.Duration{"plain": 0, "fifo": 50 * time.Millisecond} {
			table := sqlq.Standard(name, "main")
			table.FIFO = name == "fifo"
			q := sqltest.Create(t, db, table)
			require.NoError(t, q.Publish(t.Context(), settle.Message{Key: "k", Body: []byte("a")}, settle.Message{Key: "k", Body: []byte("b")}))
			c := sqltest.Open(t, q, settle.Registration{})
			settleAll(t, c, deferral(delay), sqltest.Receive(t, c, 1)...)
			assert.Equal(t, []string{"a", "b"}, sqltest.Drain(t, c, 2), name)
		}
	})
}

// warnings opens a consumer and collects its warnings, which the test's own calls report.
func warnings(t *testing.T, q *engine.Queue) (settle.Consumer, *[]string) {
	var all []string
	return sqltest.Open(t, q, settle.Registration{Notify: func(n settle.Notice) {
		if n.Kind == settle.NoticeWeakened && strings.Contains(n.Err.Error(), "snoozes") {
			all = append(all, n.Err.Error())
		}
	}}), &all
}

func TestSnooze_OldTableWarnsAtFirstSnooze(t *testing.T) {
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		old := sqlq.Standard("jobs", "main")
		old.Snoozes = ""
		sqltest.Publish(t, sqltest.Create(t, db, old), "a")
		c, warned := warnings(t, engine.NewQueue(db, sqlq.Standard("jobs", "main")))
		settleAll(t, c, deferral(0), sqltest.Receive(t, c, 1)...)
		assert.Empty(t, *warned)
		for range 3 {
			d := sqltest.Receive(t, c, 1)[0]
			assert.Equal(t, []int{1, 0}, []int{d.Attempt, d.Snoozes})
			settleAll(t, c, snooze(time.Millisecond), d)
		}
		require.Len(t, *warned, 1)
		assert.Contains(t, (*warned)[0], "migration 6 adds it; run: ALTER TABLE")
	})
}

func TestSnooze_DeadLetterTablesAndRedrive(t *testing.T) {
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		q := sqltest.Create(t, db, sqlq.Standard("jobs", "main"))
		sqltest.Create(t, db, sqlq.Standard("dead_new", "main"))
		old := sqlq.Standard("dead_old", "main")
		old.Snoozes = ""
		sqltest.Create(t, db, old)
		for dead, kept := range map[string]int{"main.dead": 1, "table:dead_new": 1, "table:dead_old": 0} {
			sqltest.Publish(t, q, "a")
			c := sqltest.Open(t, q, settle.Registration{MaxAttempts: 3, DeadLetter: dead})
			settleAll(t, c, snooze(0), sqltest.Receive(t, c, 1)...)
			settleAll(t, c, sqltest.DeadLetter, sqltest.Receive(t, c, 1)...)
			page, _, err := q.List(t.Context(), sqlq.ListQuery{State: sqlq.StateDead, DeadLetter: dead})
			require.NoError(t, err)
			require.Len(t, page, 1, dead)
			assert.Equal(t, kept, page[0].Snoozes, dead)

			_, err = deadletter.Redrive(t.Context(), q.DeadLetters(dead), deadletter.Filter{}, deadletter.Options{})
			require.NoError(t, err)
			d := sqltest.Receive(t, c, 1)[0]
			assert.Zero(t, d.Snoozes, dead)
			settleAll(t, c, sqltest.Ack, d)
		}
	})
}

func TestSnooze_CustomStatements(t *testing.T) {
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		const fence = " WHERE id = :id AND attempt = :attempt AND locked_until = :token"
		table := sqlq.Standard("jobs", "main")
		table.Statements.Release = []string{"UPDATE jobs SET attempt = attempt - 1, locked_until = NULL, retry_after = created_at, msg_key = 'released'" + fence}
		q := sqltest.Create(t, db, table)
		sqltest.Publish(t, q, "a")
		c := sqltest.Open(t, q, settle.Registration{})
		settleAll(t, c, snooze(time.Hour), sqltest.Receive(t, c, 1)...)
		page, _, err := q.List(t.Context(), sqlq.ListQuery{})
		require.NoError(t, err)
		assert.Equal(t, []any{sqlq.StateDelayed, 0, 1, "released"}, []any{page[0].State, page[0].Attempts, page[0].Snoozes, page[0].Message.Key})

		table.RetryAfter = ""
		table.Statements.RetryAfter = []string{"UPDATE jobs SET locked_until = NULL" + fence}
		traits := sqltest.Open(t, engine.NewQueue(db, table), settle.Registration{}).Traits()
		assert.False(t, traits.Snoozes, "only the custom statement can delay a row")
		assert.Nil(t, traits.Exclude)
	})
}

func TestSnooze_CustomClaimMayReturnTheCount(t *testing.T) {
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		for n, count := range map[int]int{7: 0, 9: 0, 10: 1} {
			q := sqltest.Create(t, db, customClaimEnding(t, db, n, "snoozes"))
			sqltest.Publish(t, q, "a")
			c, warned := warnings(t, q)
			settleAll(t, c, snooze(0), sqltest.Receive(t, c, 1)...)
			d := sqltest.Receive(t, c, 1)[0]
			assert.Equal(t, []int{1, count}, []int{d.Attempt, d.Snoozes}, n)
			assert.Len(t, *warned, 1-count, n)
			settleAll(t, c, sqltest.Ack, d)
		}
	})
}

// txHandler is a HandleTx handler for any database.
type txHandler func(context.Context, engine.Execer, *settle.Delivery) settle.Outcome

// openTx opens a database and returns its HandleTx.
func openTx(t *testing.T, kind string) (*engine.Database, func(*settle.Runtime, sqlq.Table, txHandler, settle.Options)) {
	const poll = 20 * time.Millisecond
	switch url := sqltest.NewDatabase(t, kind); kind {
	case sqltest.SQLite:
		db, err := sqlite.Open(url, sqlite.Options{Poll: poll})
		require.NoError(t, err)
		t.Cleanup(func() { assert.NoError(t, db.Close()) })
		return db.Database(), func(rt *settle.Runtime, table sqlq.Table, h txHandler, o settle.Options) {
			sqlite.HandleTx(rt, db.Queue(table), func(ctx context.Context, tx *sql.Tx, d *settle.Delivery) settle.Outcome {
				return h(ctx, sqlite.Tx(tx), d)
			}, o)
		}
	case sqltest.Postgres:
		db, err := postgres.Open(url, postgres.Options{Poll: poll})
		require.NoError(t, err)
		t.Cleanup(func() { assert.NoError(t, db.Close()) })
		return db.Database(), func(rt *settle.Runtime, table sqlq.Table, h txHandler, o settle.Options) {
			postgres.HandleTx(rt, db.Queue(table), func(ctx context.Context, tx pgx.Tx, d *settle.Delivery) settle.Outcome {
				return h(ctx, postgres.Tx(tx), d)
			}, o)
		}
	default:
		db, err := mysql.Open(url, mysql.Options{Poll: poll})
		require.NoError(t, err)
		t.Cleanup(func() { assert.NoError(t, db.Close()) })
		return db.Database(), func(rt *settle.Runtime, table sqlq.Table, h txHandler, o settle.Options) {
			mysql.HandleTx(rt, db.Queue(table), func(ctx context.Context, tx *sql.Tx, d *settle.Delivery) settle.Outcome {
				return h(ctx, mysql.Tx(tx), d)
			}, o)
		}
	}
}

func TestSnooze_RollsBackHandlerTransaction(t *testing.T) {
	t.Parallel()
	for _, kind := range []string{sqltest.SQLite, sqltest.Postgres, sqltest.MySQL, sqltest.MariaDB} {
		t.Run(kind, func(t *testing.T) {
			sqltest.ExtendedOnMySQL.Declare(t, kind)
			t.Parallel()
			db, handleTx := openTx(t, kind)
			sqltest.Exec(t, db, "CREATE TABLE effects (form varchar(20), attempt int, snoozes int)")
			for name, f := range formsOf(db.Dialect.Name(), "tx") {
				table := sqlq.Standard("jobs", name)
				if name != "lease" {
					table.Form = f
				} else {
					table.Form = sqlq.Lease{For: time.Hour}
				}
				sqltest.Publish(t, sqltest.Create(t, db, table), "a")
				stop := sqltest.Serve(t, func(rt *settle.Runtime) {
					handleTx(rt, table, func(ctx context.Context, tx engine.Execer, d *settle.Delivery) settle.Outcome {
						if _, err := tx.Exec(ctx, fmt.Sprintf("INSERT INTO effects VALUES ('%s', %d, %d)", name, d.Attempt, d.Snoozes)); err != nil {
							return settle.Retry(err)
						}
						if d.Snoozes < 2 {
							return settle.Snooze(0)
						}
						return settle.Ack()
					}, settle.Options{Workers: 1, Timeout: time.Minute, MaxAttempts: 1, DeadLetter: "dead"})
				})
				sqltest.Eventually(t, db, 0, "SELECT count(*) FROM jobs")
				require.NoError(t, stop())
				mine := "SELECT count(*) FROM effects WHERE form = '" + name + "'"
				assert.Equal(t, 1, sqltest.One[int](t, db, mine), name)
				assert.Equal(t, 1, sqltest.One[int](t, db, mine+" AND attempt = 1 AND snoozes = 2"), name)
			}
		})
	}
}
