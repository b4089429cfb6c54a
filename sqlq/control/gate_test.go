package control

import (
	"context"
	"database/sql"
	"slices"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/hook"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/sqlite"
)

func TestConcurrency_HoldsAcrossProcessesAndChanges(t *testing.T) {
	eachDatabaseIn(t, nil, func(t *testing.T, f *fleet) {
		m := newMeter()
		f.limit(Limit{Concurrency: 2})
		all := []*replica{f.start(m.handle, options(3)), f.start(m.handle, options(3)), f.start(m.handle, options(3))}
		f.publish(60, settle.Message{})
		usage := func(running, waiting int) func() bool {
			return func() bool {
				q, err := f.ctl.Queue(t.Context(), "jobs")
				return err == nil && q.Known && slices.Equal(q.Usage, []Usage{{Running: running, Waiting: waiting, AtLimit: true}})
			}
		}
		f.await("two to run and seven to wait", usage(2, 7))
		assert.Equal(t, 2, m.get(m.peak, ""))
		for _, r := range all {
			assert.True(t, r.Status().Limited)
		}

		f.limit(Limit{Concurrency: 5})
		f.await("the higher limit", usage(5, 4))

		// A drain releases the messages that wait, without spending their attempts.
		late := f.start(m.handle, options(3))
		f.await("the new process to wait", usage(5, 7))
		late.stop()
		assert.Equal(t, settle.Counts{Release: 3}, late.Status().Counts)

		close(m.proceed)
		f.finished()
		assert.Equal(t, 5, m.get(m.peak, ""))
		assert.Equal(t, 60, m.get(m.done, ""))

		for _, r := range all {
			r.stop()
		}
		assert.Equal(t, 1, sqltest.One[int](t, f.db.Database(), "SELECT count(*) FROM settle_control WHERE parent NOT IN ('workers', 'history')"), "all permits are returned")
	})
}

func TestConcurrency_ProcessesTakeTurns(t *testing.T) {
	t.Parallel()
	for _, fields := range [][]By{{ByQueue}, {ByQueue, ByKey}} {
		f := newFleet(t, sqltest.SQLite)
		for _, by := range fields {
			f.limit(Limit{By: by, Concurrency: 1})
		}
		busy := func(context.Context, *settle.Delivery) settle.Outcome { return settle.Snooze(0) }
		o := options(4)
		o.Lane = func(d *settle.Delivery) string { return d.ID } // nothing is deferred
		a := f.start(busy, o)
		f.publish(100, settle.Message{Key: "k"})
		f.await("the first process to work", func() bool { return a.Status().Counts.Snooze > 0 })
		b := f.start(busy, o)
		f.await("the second process to get a turn", func() bool { return b.Status().Counts.Snooze > 0 })
		a.stop()
		b.stop()
	}
}

func TestWaiting_EndsBeforeTheBrokersTimeout(t *testing.T) {
	t.Parallel()
	f := newFleet(t, sqltest.SQLite)
	f.limit(Limit{Concurrency: 1})
	g, err := f.ctl.Join(t.Context(), hook.GateMember[*settle.Delivery]{Queue: "jobs", Workers: 2, Batch: 1, Logger: silent, Pause: func(bool) {}})
	require.NoError(t, err)
	defer g.Close()
	old := time.Now().Add(-maxHold)
	batch := []*settle.Delivery{{}}
	running := g.Pass()
	defer running.Release()
	assert.Equal(t, hook.Admitted, running.Acquire(t.Context(), batch, old)[0].Kind)
	assert.Equal(t, hook.Deferred, g.Pass().Acquire(t.Context(), batch, old)[0].Kind)
}

func TestTables_KeepTheirOrderUnderALimit(t *testing.T) {
	t.Parallel()
	for _, fifo := range []bool{false, true} {
		f := newFleet(t, sqltest.SQLite)
		table := sqlq.Standard("jobs", "")
		o := settle.Options{Workers: 2}
		table.FIFO = fifo
		if !fifo {
			o.Lane = func(d *settle.Delivery) string { return d.Key }
		}
		queue := sqltest.Create(t, f.db.Database(), table)
		f.limit(Limit{By: ByType, Key: "charge", Rate: 3})
		const accounts = 4
		for _, kind := range []string{"charge", "refund"} {
			for i := range accounts {
				require.NoError(t, queue.Publish(t.Context(), settle.Message{Key: strconv.Itoa(i), Type: kind}))
			}
		}
		var charged sync.Map
		r := f.run(f.ctl, func(rt *settle.Runtime) *settle.Subscription {
			return rt.Handle(queue, func(_ context.Context, d *settle.Delivery) settle.Outcome {
				_, before := charged.Swap(d.Key, true)
				assert.Equal(t, d.Type == "refund", before, "FIFO %v, account %s", fifo, d.Key)
				return settle.Ack()
			}, o)
		})
		f.await("all acks", func() bool { return r.Status().Counts.Ack == 2*accounts })
		assert.Equal(t, fifo, r.Status().Counts.Release > 0, "only a FIFO table can defer and keep the order")
	}
}

func TestConcurrency_ALowerLimitAppliesAsHandlersFinish(t *testing.T) {
	t.Parallel()
	f := newFleet(t, sqltest.SQLite)
	m := newMeter()
	f.limit(Limit{Concurrency: 3})
	r := f.run(f.ctl, func(rt *settle.Runtime) *settle.Subscription { return rt.Handle(f.queue, m.handle, options(4)) })
	f.publish(10, settle.Message{})
	f.await("three to run", m.runs("", 3))
	f.limit(Limit{Concurrency: 1})
	require.NoError(t, f.ctl.poll(t.Context(), f.ctl.poller.gates))
	for range 3 {
		m.proceed <- struct{}{}
	}
	f.await("one to run and three to wait", func() bool {
		q, err := f.ctl.Queue(t.Context(), "jobs")
		return err == nil && slices.Equal(q.Usage, []Usage{{Running: 1, Waiting: 3, AtLimit: true}}) && r.Status().Counts.Ack == 3
	})

	require.NoError(t, f.ctl.RemoveLimit(t.Context(), "jobs", ByQueue, ""))
	f.await("all workers to run", m.runs("", 4))
	close(m.proceed)
	f.finished()
}

func TestConcurrency_PerKeyLetsOtherKeysPass(t *testing.T) {
	t.Parallel()
	for _, by := range []By{ByKey, ByType, ByHeader("tenant")} {
		t.Run(string(by), func(t *testing.T) {
			t.Parallel()
			f := newFleet(t, sqltest.SQLite)
			m := newMeter()
			f.limit(Limit{By: by, Concurrency: 1})
			f.limit(Limit{By: by, Key: "large", Concurrency: 2})
			f.limit(Limit{By: by, Key: "free"})
			of := func(key string) settle.Message {
				return settle.Message{Key: key, Type: key, Headers: settle.Headers{"tenant": key}}
			}
			f.publish(20, of("large"))
			f.publish(20, of("small"))
			f.publish(20, of("free"))
			var snoozes sync.Map
			handle := func(ctx context.Context, d *settle.Delivery) settle.Outcome {
				snoozes.Store(d.Snoozes, true)
				return m.handle(ctx, d)
			}
			a := f.start(handle, options(4))
			b := f.start(handle, options(4))
			f.await("the last key to finish", func() bool { return m.get(m.done, "free") == 20 })
			f.await("the large key", m.runs("large", 2))
			f.await("the small key", m.runs("small", 1))
			close(m.proceed)
			f.finished()
			assert.Equal(t, 2, m.get(m.peak, "large"))
			assert.Equal(t, 1, m.get(m.peak, "small"))
			assert.Positive(t, a.Status().Counts.Release+b.Status().Counts.Release)
			assert.Zero(t, a.Status().Counts.Snooze+b.Status().Counts.Snooze)
			_, counted := snoozes.Load(1)
			assert.False(t, counted, "a deferral is not a snooze")
		})
	}
}

func TestConcurrency_KeepsTheOrderOfALane(t *testing.T) {
	t.Parallel()
	f := newFleet(t, sqltest.SQLite)
	f.limit(Limit{By: ByType, Rate: 50, Burst: 1})
	f.publish(10, settle.Message{Key: "k", Type: "t"})
	o := options(1)
	o.Prefetch = 10
	o.Lane = func(d *settle.Delivery) string { return d.Key }
	var order []string
	r := f.start(func(_ context.Context, d *settle.Delivery) settle.Outcome {
		order = append(order, d.ID)
		return settle.Ack()
	}, o)
	f.finished()
	r.stop()
	assert.Len(t, order, 10)
	assert.True(t, slices.IsSorted(order), order)
	assert.Zero(t, r.Status().Counts.Release)
}

func TestRate_HoldsAcrossProcesses(t *testing.T) {
	eachDatabase(t, func(t *testing.T, f *fleet) {
		const messages, rate, burst = 45, 40, 5
		f.limit(Limit{Rate: rate, Burst: burst})
		for range 3 {
			f.start(ack, options(3))
		}
		began := time.Now()
		f.publish(messages, settle.Message{})
		f.finished()
		assert.GreaterOrEqual(t, time.Since(began), (messages-burst)*time.Second/rate)
	})
}

func TestRate_ARaisedRateAppliesImmediately(t *testing.T) {
	t.Parallel()
	f := newFleet(t, sqltest.SQLite)
	f.limit(Limit{By: ByKey, Rate: 1.0 / 3600})
	f.publish(3, settle.Message{Key: "a"})
	f.publish(3, settle.Message{Key: "b"})
	r := f.start(ack, options(2))
	f.await("one message of each key", func() bool { s := r.Status(); return s.Counts.Ack == 2 && s.Counts.Release >= 4 })
	f.limit(Limit{By: ByKey, Rate: 1000})
	f.finished()
}

func TestBatch_CountsOnceForConcurrencyAndEachMessageForRate(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := newFleet(t, sqltest.SQLite)
		m := newMeter()
		close(m.proceed)
		const messages, rate, size = 40, 50, 8
		f.limit(Limit{Concurrency: 1, Rate: rate, Burst: 2}) // a burst below the batch size
		f.publish(messages, settle.Message{})
		began := time.Now()
		f.run(f.ctl, func(rt *settle.Runtime) *settle.Subscription {
			return rt.HandleBatch(f.queue, func(ctx context.Context, batch []*settle.Delivery) []settle.Outcome {
				return slices.Repeat([]settle.Outcome{m.handle(ctx, batch[0])}, len(batch))
			}, settle.Options{Workers: 3, BatchSize: size, BatchWait: time.Second, MaxAttempts: 1, DeadLetter: "jobs.dead"})
		})
		f.finished()
		assert.Equal(t, 1, m.get(m.peak, ""))
		assert.Less(t, m.get(m.done, ""), messages/2)
		assert.GreaterOrEqual(t, time.Since(began), (messages-size)*time.Second/rate)
	})
}

func TestOutage_LimitedQueuesWaitAndOthersContinue(t *testing.T) {
	t.Parallel()
	newFleet(t, sqltest.Postgres).onFakeClock(func(t *testing.T, f *fleet, connect func() (DB, *sqltest.ClockLine)) {
		m := newMeter()
		db, line := connect()
		f.limit(Limit{Concurrency: 1})
		other := f.broker.Queue("other")
		causes := make(chan error, 10)
		ctl := New(db, Options{Lease: time.Second, Logger: silent})
		r := f.run(ctl, func(rt *settle.Runtime) *settle.Subscription {
			rt.Handle(other, ack, settle.Options{})
			return rt.Handle(f.queue, func(ctx context.Context, d *settle.Delivery) settle.Outcome {
				assert.Equal(t, 1, d.Attempt, "a lost permit spends no attempt")
				o := m.handle(ctx, d)
				causes <- o.Cause()
				return o
			}, settle.Options{Workers: 2, Prefetch: 2, MaxAttempts: 2, DeadLetter: "jobs.dead"})
		})
		f.publish(3, settle.Message{})
		f.await("one to run", m.runs("", 1))

		line.Refuse()
		line.Sever()
		assert.ErrorIs(t, <-causes, settle.ErrPermitLost)
		f.await("the status", func() bool { return r.Status().State == settle.StateLost })
		assert.ErrorContains(t, r.Status().Err, "waiting for the control database")
		require.NoError(t, other.Publish(t.Context(), settle.Message{}))
		require.NoError(t, other.WaitEmpty(t.Context()))
		assert.Equal(t, settle.StateOpen, r.rt.Status()[0].State)
		assert.Equal(t, 1, m.get(m.done, ""))
		assert.Zero(t, m.get(m.running, ""))

		line.Restore()
		close(m.proceed)
		f.finished()
		f.await("the recovery", func() bool { return r.Status().State == settle.StateOpen })
	})
}

// A handler's transaction on SQLite begins with the claim, and blocks the writes that get a permit.
func TestLimits_WorkWithHandleTxInTheSameSQLiteFile(t *testing.T) {
	t.Parallel()
	for _, form := range []sqlq.Form{sqlq.Lease{For: 5 * time.Minute}, sqlq.AdvisoryLock{Key: "{id}"}} {
		f := newFleet(t, sqltest.SQLite)
		queue := f.db.(*sqlite.DB).Queue(sqltest.In(sqlq.Standard("jobs", "g"), form))
		require.NoError(t, queue.CreateTable(t.Context()))
		const messages, rate = 6, 20
		require.NoError(t, f.ctl.SetLimit(t.Context(), "jobs/g", Limit{Rate: rate, Burst: 1}))
		require.NoError(t, f.ctl.SetLimit(t.Context(), "jobs/g", Limit{By: ByKey, Concurrency: 1}))
		began := time.Now()
		for i := range messages {
			require.NoError(t, queue.Publish(t.Context(), settle.Message{Key: strconv.Itoa(i % 2)}))
		}
		r := f.run(f.ctl, func(rt *settle.Runtime) *settle.Subscription {
			return sqlite.HandleTx(rt, queue, func(context.Context, *sql.Tx, *settle.Delivery) settle.Outcome { return settle.Ack() },
				settle.Options{MaxAttempts: 1, DeadLetter: "dead", Timeout: time.Minute})
		})
		f.await("all acks", func() bool { return r.Status().Counts.Ack == messages })
		assert.GreaterOrEqual(t, time.Since(began), (messages-1)*time.Second/rate)
	}
}
