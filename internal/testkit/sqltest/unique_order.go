package sqltest

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/util/ctxtime"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// UniqueOrder tests when the messages of one unique key start: after a replacement, after a
// cancellation and with Unique.MaxWait.
func UniqueOrder(t *testing.T, db *engine.Database) {
	queues := 0
	run := func(name string, table sqlq.Table, test func(*testing.T, *engine.Queue)) {
		queues++
		table.GroupValue = fmt.Sprint("q", queues)
		t.Run(fmt.Sprintf("%s/%s/%T", name, table.Name, table.Form), func(t *testing.T) { test(t, Create(t, db, table)) })
	}
	lease := In(sqlq.Standard("jobs", "main"), sqlq.Lease{For: time.Hour})
	advisory := In(sqlq.Standard("jobs", "main"), sqlq.AdvisoryLock{})
	fifo := lease
	named := lease
	fifo.Name = "fifo"
	fifo.FIFO = true
	named.Name = "named"
	named.IDType = "varchar(40)"
	named.ProcessedAt = "processed_at"
	for _, table := range []sqlq.Table{lease, advisory, fifo, named} {
		run("superseded", table, supersededEnds)
	}
	for _, table := range []sqlq.Table{lease, advisory, named} {
		run("cancelled", table, cancelledHoldsSuccessor)
	}
	short := In(lease, sqlq.Lease{For: 2 * time.Second})
	run("consumer closes", lease, supersededAfterClose)
	run("cancelled handler", advisory, cancelledHandlerReturns)
	if !db.OneWriter { // SQLite's locks belong to the process, and need no connection
		run("cancelled during a ping", advisory, cancelledDuringPing)
	}
	run("cancelled consumer closes", short, cancelHoldExpires)
	run("cancelled id is reused", named, cancelReusedID)
	run("due message", lease, dueKeepsPosition)
	run("longest wait", lease, maxWaitLimits)
}

// nothingStarts checks that c has claimed the queue's due messages without delivering them.
func nothingStarts(t *testing.T, q *engine.Queue, c settle.Consumer, why string) {
	t.Helper()
	require.NoError(t, q.Publish(t.Context(), settle.Message{Body: []byte("unrelated"), Unique: settle.Unique{Key: "other"}}))
	require.Equal(t, []string{"unrelated"}, Drain(t, c, 1), why)
}

func supersededEnds(t *testing.T, q *engine.Queue) {
	r := settle.Registration{Workers: 2}
	first := Open(t, q, r)
	second := Open(t, q, r)
	for _, v := range []settle.Verdict{Ack, Retry, RetryAfter(time.Millisecond), Release, {Action: settle.ActionSnooze, Delay: time.Millisecond}} {
		enqueueKeyed(t, q, "old", replacing)
		old := Receive(t, first, 1)[0]
		enqueueKeyed(t, q, "replaced", replacing)
		nothingStarts(t, q, second, "the superseded message is in flight")
		enqueueKeyed(t, q, "new", replacing)
		require.NoError(t, Settle(first, old, v))
		d := Receive(t, second, 1)[0]
		require.Equal(t, "new", string(d.Body), v)
		assert.Equal(t, []int{1, 0}, []int{d.Attempt, d.Snoozes}, "waiting is neither an attempt nor a snooze")
		require.NoError(t, Settle(second, d, Ack))
		nothingStarts(t, q, second, "the superseded message has ended")
	}
	require.Eventually(t, func() bool {
		RequireNoDelivery(t, second, "only superseded messages are left")
		n, err := q.Len(t.Context())
		return err == nil && n == 0
	}, Deadline, time.Millisecond)
}

func supersededAfterClose(t *testing.T, q *engine.Queue) {
	enqueueKeyed(t, q, "old", replacing)
	c, err := q.Open(t.Context(), Registration(settle.Registration{}))
	require.NoError(t, err)
	Receive(t, c, 1)
	enqueueKeyed(t, q, "new", replacing)
	marked := One[string](t, q.Database(), fmt.Sprintf("SELECT unique_key FROM jobs WHERE queue = '%s' AND unique_key <> 'k'", q.Table().GroupValue))
	assert.ErrorContains(t, q.Publish(t.Context(), settle.Message{Unique: settle.Unique{Key: marked}}), "is reserved")
	require.NoError(t, c.Close(t.Context()))
	assert.Equal(t, []string{"new"}, Drain(t, Open(t, q, settle.Registration{}), 1))
	requireLen(t, q, 0)
}

// cancelRunning cancels a running message from another process, and publishes its key again.
func cancelRunning(t *testing.T, q *engine.Queue, id string) {
	t.Helper()
	elsewhere := engine.NewQueue(OtherProcess(q.Database()), q.Table())
	require.NoError(t, elsewhere.Cancel(t.Context(), id))
	require.False(t, enqueueKeyed(t, elsewhere, "next", settle.Unique{Key: "k"}).Duplicate)
}

func cancelledHoldsSuccessor(t *testing.T, q *engine.Queue) {
	c := Open(t, q, settle.Registration{Workers: 2})
	id := enqueueKeyed(t, q, "cancelled", settle.Unique{Key: "k"}).ID
	running := Receive(t, c, 1)[0]
	cancelRunning(t, q, id)
	nothingStarts(t, q, c, "the cancelled message is in flight")
	require.ErrorIs(t, Settle(c, running, Ack), settle.ErrCancelled)
	assert.Equal(t, []string{"next"}, Drain(t, c, 1))
}

func cancelledHandlerReturns(t *testing.T, q *engine.Queue) {
	events := make(chan string, 4)
	finish := make(chan struct{})
	holds := fmt.Sprintf("SELECT count(*) FROM jobs WHERE queue = '%s/unique'", q.Table().GroupValue)
	stop := Serve(t, func(rt *settle.Runtime) {
		rt.Handle(q, func(ctx context.Context, d *settle.Delivery) settle.Outcome {
			events <- string(d.Body)
			if string(d.Body) == "cancelled" {
				<-ctx.Done()
				events <- "noticed"
				<-finish
			}
			return settle.Ack()
		}, settle.Options{Workers: 2})
	})
	id := enqueueKeyed(t, q, "cancelled", settle.Unique{Key: "k"}).ID
	require.Equal(t, "cancelled", await(t, events))
	cancelRunning(t, q, id)
	assert.Equal(t, "noticed", await(t, events))
	Publish(t, q, "unrelated")
	assert.Equal(t, "unrelated", await(t, events))
	assert.Equal(t, 1, One[int](t, q.Database(), holds))
	close(finish)
	assert.Equal(t, "next", await(t, events))
	assert.Zero(t, One[int](t, q.Database(), holds+" AND unique_key IS NOT NULL"), "the hold is released before it expires")
	require.NoError(t, stop())
}

// A consumer pings its connections and polls for cancellations at the same interval, so every poll can
// coincide with a ping.
func cancelledDuringPing(t *testing.T, q *engine.Queue) {
	db := OtherProcess(q.Database())
	db.DB = slowPings{db.DB}
	cancelledHandlerReturns(t, engine.NewQueue(db, q.Table()))
}

// slowPings is a pool whose connections take longer for a ping than for a query.
type slowPings struct{ engine.DB }

func (db slowPings) Conn(ctx context.Context) (engine.Conn, error) {
	conn, err := db.DB.Conn(ctx)
	if err != nil {
		return nil, err
	}
	return slowPingConn{conn}, nil
}

type slowPingConn struct{ engine.Conn }

func (c slowPingConn) Ping(ctx context.Context) error {
	const latency = 200 * time.Millisecond
	if !ctxtime.Sleep(ctx, latency) {
		return ctx.Err()
	}
	return c.Conn.Ping(ctx)
}

func cancelHoldExpires(t *testing.T, q *engine.Queue) {
	id := enqueueKeyed(t, q, "cancelled", settle.Unique{Key: "k"}).ID
	c, err := q.Open(t.Context(), Registration(settle.Registration{}))
	require.NoError(t, err)
	Receive(t, c, 1)
	cancelRunning(t, q, id)
	require.NoError(t, c.Close(t.Context()))
	assert.Equal(t, []string{"next"}, Drain(t, Open(t, q, settle.Registration{}), 1))
}

func cancelReusedID(t *testing.T, q *engine.Queue) {
	db := q.Database()
	c := Open(t, q, settle.Registration{Workers: 2})
	for range 2 {
		require.NoError(t, q.Publish(t.Context(), settle.Message{ID: "reused", Unique: settle.Unique{Key: "k"}}))
		Receive(t, c, 1)
		require.NoError(t, q.Cancel(t.Context(), "reused"))
		Exec(t, db, "DELETE FROM named WHERE id = 'reused'")
		// End the hold, but leave its row.
		Exec(t, db, fmt.Sprintf("UPDATE named SET retry_after = created_at WHERE queue = '%s/unique'", q.Table().GroupValue))
	}
}

func dueKeepsPosition(t *testing.T, q *engine.Queue) {
	enqueueKeyed(t, q, "old", replacing)
	Publish(t, q, "backlog")
	require.NoError(t, q.Publish(t.Context(), settle.Message{Body: []byte("new"), Delay: time.Hour, Unique: replacing}))
	assert.Equal(t, []string{"new", "backlog"}, Drain(t, Open(t, q, settle.Registration{}), 2))
}

func maxWaitLimits(t *testing.T, q *engine.Queue) {
	publish := func(body string, delay, maxWait time.Duration) sqlq.Info {
		require.NoError(t, q.Publish(t.Context(), settle.Message{Body: []byte(body), Delay: delay, Unique: settle.Unique{Key: "k", Replace: true, MaxWait: maxWait}}))
		info, err := q.GetUnique(t.Context(), "k")
		require.NoError(t, err)
		require.Equal(t, body, string(info.Message.Body))
		return info
	}
	first := publish("first", time.Hour, 3*time.Hour)
	postponed := publish("postponed", 2*time.Hour, 3*time.Hour)
	assert.GreaterOrEqual(t, postponed.Due.Sub(first.Due), time.Hour)
	assert.Equal(t, first.Published, postponed.Published, "the wait counts from the first version")
	assert.Equal(t, postponed.Due, publish("limited", 3*time.Hour, 3*time.Hour).Due)
	assert.True(t, publish("earlier", time.Hour, time.Hour).Due.Before(postponed.Due))
	unlimited := publish("unlimited", 4*time.Hour, 0)
	assert.GreaterOrEqual(t, unlimited.Due.Sub(first.Due), 3*time.Hour)
	assert.True(t, unlimited.Published.After(first.Published))

	table := q.Table()
	table.CreatedAt = ""
	err := engine.NewQueue(q.Database(), table).Publish(t.Context(), settle.Message{Unique: settle.Unique{Key: "k", Replace: true, MaxWait: time.Hour}})
	assert.ErrorContains(t, err, "set Table.CreatedAt")
}

// SupersededInTx tests that a consumer with handler transactions defers a successor and drops the
// superseded message. handleTx registers such a consumer of q, whose handler calls ran.
func SupersededInTx(t *testing.T, q *engine.Queue, handleTx func(rt *settle.Runtime, ran func(*settle.Delivery))) {
	require.NoError(t, q.CreateTable(t.Context()))
	enqueueKeyed(t, q, "old", replacing)
	c := Open(t, q, settle.Registration{})
	old := Receive(t, c, 1)[0]
	enqueueKeyed(t, q, "new", replacing)
	Publish(t, q, "unrelated")
	bodies := make(chan string, 3)
	stop := Serve(t, func(rt *settle.Runtime) { handleTx(rt, func(d *settle.Delivery) { bodies <- string(d.Body) }) })
	require.Equal(t, "unrelated", await(t, bodies))
	require.NoError(t, Settle(c, old, Retry))
	assert.Equal(t, "new", await(t, bodies))
	Eventually(t, q.Database(), 0, "SELECT count(*) FROM jobs")
	require.NoError(t, stop())
	assert.Empty(t, bodies)
}
