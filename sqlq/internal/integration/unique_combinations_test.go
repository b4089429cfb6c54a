package integration_test

import (
	"context"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/faults"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/postgres"
)

func debounced(body string) settle.Message {
	return settle.Message{Key: "account", Body: []byte(body), Unique: settle.Unique{Key: "k", Replace: true}}
}

// holdFirst serves q. Its first handler call returns fail after proceed is called, and all others ack.
func holdFirst(t *testing.T, q *engine.Queue, o settle.Options, fail settle.Outcome) (ran chan string, proceed func()) {
	ran = make(chan string, 8)
	held, proceed := context.WithCancel(t.Context())
	sqltest.Serve(t, func(rt *settle.Runtime) {
		rt.Handle(q, failingOnce(ran, func() settle.Outcome { <-held.Done(); return fail }), o)
	})
	return ran, proceed
}

func TestDebounce_RejectedSuccessorLeavesTheRunningJob(t *testing.T) {
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		table := sqlq.Standard("jobs", "main")
		table.IDType = "varchar(64)"
		q := sqltest.Create(t, db, table)
		m := debounced("old")
		m.ID = "same"
		require.NoError(t, q.Publish(t.Context(), m))
		ran, proceed := holdFirst(t, q, limited, settle.Retry(errDeclined))
		take(t, ran, 1)

		require.Error(t, q.Publish(t.Context(), m), "the running row has this id")
		proceed()
		assert.Equal(t, []string{"old"}, take(t, ran, 1))
	})
}

// supersede publishes two debounced messages, the second while the first seems to be running. Then
// both are due.
func supersede(t *testing.T, q *engine.Queue) {
	require.NoError(t, q.Publish(t.Context(), debounced("old")))
	sqltest.Exec(t, q.Database(), "UPDATE jobs SET attempt = 2")
	require.NoError(t, q.Publish(t.Context(), debounced("new")))
}

func TestDebounce_KeepsTheOrderOfARun(t *testing.T) {
	t.Parallel()
	table := fifoTable("main")
	table.Runs = true
	q := sqltest.Create(t, open(t, sqltest.SQLite), table)
	ran := make(chan string, 8)
	supersede(t, q)
	publishKeyed(t, q, "account", "", "later")
	sqltest.Serve(t, func(rt *settle.Runtime) {
		rt.HandleBatch(q, func(_ context.Context, batch []*settle.Delivery) (outcomes []settle.Outcome) {
			for _, d := range batch {
				ran <- string(d.Body)
				outcomes = append(outcomes, settle.Ack())
			}
			return outcomes
		}, settle.Options{})
	})
	assert.Equal(t, []string{"new", "later"}, take(t, ran, 2))
}

// The claim's rows also belong to its connection, which goes through them when it is lost.
func TestDebounce_SurvivesALostConnectionAfterDroppingARow(t *testing.T) {
	t.Parallel()
	line := faults.Proxy(t, sqltest.NewDatabase(t, sqltest.Postgres))
	db, err := postgres.Open(line.URL(), postgres.Options{})
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, db.Close()) })
	table := sqlq.Standard("jobs", "main")
	table.Form = sqlq.AdvisoryLock{Key: t.Name() + "-{id}"}
	q := sqltest.Create(t, db.Database(), table)
	supersede(t, q)
	publishKeyed(t, q, "account", "", "other")
	cut := sync.OnceFunc(func() { line.Sever() })
	sqltest.Serve(t, func(rt *settle.Runtime) {
		rt.HandleBatch(q, func(_ context.Context, batch []*settle.Delivery) []settle.Outcome {
			cut()
			return slices.Repeat([]settle.Outcome{settle.Ack()}, len(batch))
		}, settle.Options{})
	})
	sqltest.Eventually(t, db.Database(), 0, "SELECT count(*) FROM jobs")
}

// waitingInPlace publishes m to a FIFO queue, and returns once it has failed and waits for an hour.
func waitingInPlace(t *testing.T, db *engine.Database, m settle.Message) (*engine.Queue, chan string) {
	q := sqltest.Create(t, db, fifoTable("main"))
	require.NoError(t, q.Publish(t.Context(), m))
	ran, proceed := holdFirst(t, q, limited, settle.RetryAfter(time.Hour, errDeclined))
	proceed()
	take(t, ran, 1)
	sqltest.Eventually(t, db, 1, "SELECT count(*) FROM jobs WHERE cause IS NOT NULL")
	return q, ran
}

func TestDebounce_ReplacesAJobThatWaitsInPlace(t *testing.T) {
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		q, ran := waitingInPlace(t, db, debounced("old"))
		require.NoError(t, q.Publish(t.Context(), debounced("new")))
		assert.Equal(t, []string{"new"}, take(t, ran, 1))
	})
}

func TestUnique_TransactionHoldsBackAJobThatWaitsInPlace(t *testing.T) {
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		if db.OneWriter {
			return // the transaction blocks every claim
		}
		m := settle.Message{Key: "account", Unique: settle.Unique{Key: "k", Scope: settle.UniqueWhileWaiting}}
		q, _ := waitingInPlace(t, db, m)
		require.NoError(t, db.Commit(t.Context(), func(tx engine.Execer) error {
			err := q.PublishIn(t.Context(), tx, m)
			claimable := sqltest.One[int](t, db, "SELECT count(*) FROM (SELECT payload FROM jobs FOR UPDATE SKIP LOCKED) AS free")
			assert.Zero(t, claimable)
			return err
		}))
	})
}

func TestCancel_HoldsTheKeyWithBinaryIDs(t *testing.T) {
	t.Parallel()
	table := sqlq.Standard("jobs", "main")
	table.IDType = "binary(16)"
	db := open(t, sqltest.MySQL)
	q := sqltest.Create(t, db, table)
	receipts, err := q.Enqueue(t.Context(), settle.Message{Unique: settle.Unique{Key: "k"}})
	require.NoError(t, err)
	ran, proceed := holdFirst(t, q, limited, settle.Retry(errDeclined))
	defer proceed()
	take(t, ran, 1)

	require.NoError(t, q.Cancel(t.Context(), receipts[0].ID))
	assert.Equal(t, 1, sqltest.One[int](t, db, "SELECT count(*) FROM jobs WHERE queue = 'main/unique'"))
}
