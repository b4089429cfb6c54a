package integration_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

func TestHandleTx_FailedCommitWaitsForTheBackoff(t *testing.T) {
	t.Parallel()
	hour := settle.Backoff{Base: time.Hour, Min: time.Hour, Max: time.Hour}
	order := job.Define[int]("failed commit", job.Backoff(hour))
	fifo := sqlq.Standard("jobs", "main")
	fifo.FIFO = true
	for _, c := range []struct {
		name, kind string
		table      sqlq.Table
	}{
		{"sqlite", sqltest.SQLite, sqlq.Standard("jobs", "main")},
		{"postgres", sqltest.Postgres, sqlq.Standard("jobs", "main")},
		{"job record", sqltest.Postgres, sqlq.Jobs("jobs", "main")},
		{"FIFO", sqltest.Postgres, fifo},
		{"row lock", sqltest.Postgres, sqltest.In(sqlq.Standard("jobs", "main"), sqlq.RowLock{})},
		{"advisory lock", sqltest.Postgres, sqltest.In(sqlq.Standard("jobs", "main"), sqlq.AdvisoryLock{})},
		{"mysql", sqltest.MySQL, sqlq.Standard("jobs", "main")},
		{"mariadb", sqltest.MariaDB, sqlq.Standard("jobs", "main")},
	} {
		t.Run(c.name, func(t *testing.T) {
			sqltest.ExtendedOnMySQL.Declare(t, c.kind)
			t.Parallel()
			db, handleTx := openTx(t, c.kind)
			q := sqltest.Create(t, db, c.table)
			spoil := "KILL CONNECTION_ID()" // MySQL has no deferred constraints
			switch c.kind {
			case sqltest.SQLite: // it enforces no foreign keys by default
				sqltest.Exec(t, db, "CREATE TABLE customers (id int PRIMARY KEY)")
				spoil = "INSERT OR ROLLBACK INTO customers VALUES (7), (7)"
			case sqltest.Postgres:
				sqltest.Exec(t, db, "CREATE TABLE customers (id int PRIMARY KEY)")
				sqltest.Exec(t, db, "CREATE TABLE orders (customer int REFERENCES customers DEFERRABLE INITIALLY DEFERRED)")
				spoil = "INSERT INTO orders VALUES (7)"
			}
			publishKeyed(t, q, "a", order.Name(), "1")
			publishKeyed(t, q, "b", order.Name(), "2")

			ran := make(chan int, 100)
			router := job.NewTxRouter[engine.Execer]()
			job.WorkTx(router, order, func(ctx context.Context, tx engine.Execer, n int, _ *settle.Delivery) error {
				ran <- n
				if n == 1 {
					_, _ = tx.Exec(ctx, spoil) // the commit reports it
				}
				return nil
			})
			stop := sqltest.Serve(t, func(rt *settle.Runtime) {
				handleTx(rt, c.table, router.Handler(), settle.Options{Workers: 1, MaxAttempts: 25, DeadLetter: "main.dead", Timeout: 10 * time.Second})
			})
			assert.Equal(t, []int{1, 2}, take(t, ran, 2))
			assert.Eventually(t, func() bool {
				info, err := q.Get(t.Context(), "1")
				_, countsLater := c.table.Form.(sqlq.RowLock) // it stores the count of a failed commit with the next claim
				return err == nil && (countsLater || info.Attempts == 1) && info.Due.After(time.Now().Add(30*time.Minute))
			}, 20*time.Second, 20*time.Millisecond)
			assert.NoError(t, stop())
			assert.Empty(t, ran)
		})
	}
}
