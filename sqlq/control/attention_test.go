package control

import (
	"context"
	"database/sql"
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/ops/symptom"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/inbox"
	"github.com/settlemq/settle/sqlq/sqlite"
)

var (
	emailJob  = job.Define[int]("email")
	reportJob = job.Define[int]("report")
)

func kinds(f Fleet) (all []settle.SymptomKind) {
	for _, a := range f.Attention {
		all = append(all, a.Kind)
	}
	return all
}

func routerOf(types ...*job.Type[int]) *job.Router {
	r := job.NewRouter()
	for _, t := range types {
		t.Work(r, func(context.Context, int, *settle.Delivery) error { return nil })
	}
	return r
}

func TestAttention_BacklogGrowsWithoutWorkersAndThenShrinks(t *testing.T) {
	t.Parallel()
	onFakeClock(t, "sqlite", func(t *testing.T, f *fleet) {
		var recording sync.WaitGroup
		recording.Go(func() {
			f.ctl.RecordBacklog(t.Context(), func(context.Context) []Watched { return []Watched{{Source: f.queue}} })
		})
		t.Cleanup(recording.Wait) // its last report needs the database and the clock
		r := f.start(ack, options(1))
		f.advance(35 * time.Second)
		r.stop()
		f.advance(20 * time.Second)
		state := f.overview(FleetOptions{})
		require.Len(t, state.Workers, 1, "RecordBacklog is not a worker")
		assert.Equal(t, WorkerStopped, state.Workers[0].State)
		assert.Empty(t, state.Attention, "the queue is empty")

		for range 120 {
			f.publish(5, settle.Message{})
			f.advance(time.Second)
		}
		state = f.overview(FleetOptions{})
		require.Equal(t, []settle.SymptomKind{symptom.NoWorkers, symptom.Growing}, kinds(state))
		assert.Contains(t, state.Attention[0].Text, "do not report")
		assert.InEpsilon(t, 300, state.Queues[0].Trend.PerMinute, .1)

		m := newMeter()
		f.start(m.handle, options(3))
		for range 120 {
			m.proceed <- struct{}{}
			f.advance(time.Second)
		}
		state = f.overview(FleetOptions{})
		assert.Empty(t, state.Attention)
		assert.Equal(t, 3, state.Queues[0].Busy)
		assert.InEpsilon(t, 8*time.Minute, state.Queues[0].Trend.EmptyIn, .2)
		close(m.proceed)
	})
}

func TestAttention_UsesDepthsOfTheCaller(t *testing.T) {
	t.Parallel()
	onFakeClock(t, "sqlite", func(t *testing.T, f *fleet) {
		table := sqlq.Standard("jobs", "mail")
		table.ControlName = "db"
		r := f.run(f.ctl, func(rt *settle.Runtime) *settle.Subscription {
			return rt.Handle(sqltest.Create(t, f.db.Database(), table), ack, settle.Options{MaxAttempts: 3, DeadLetter: "failed"})
		})
		f.advance(time.Second)
		r.stop()
		f.advance(time.Minute)
		state := f.overview(FleetOptions{Overdue: []string{"nightly"}, Depths: map[string]settle.Depth{
			"db/mail":     {Unsettled: new(250)},
			"jobs/mail":   {Ready: new(250)},
			"jobs/failed": {Ready: new(9)},
			"db/failed":   {Ready: new(9)},
			"jobs/old":    {Ready: new(9), InWork: new(1)}, // consumed by a process that does not report
		}})
		require.Equal(t, []settle.SymptomKind{symptom.NoWorkers, symptom.Growing, symptom.Overdue}, kinds(state))
		assert.Equal(t, []string{"db/mail", "db/mail", "nightly"}, []string{state.Attention[0].Queue, state.Attention[1].Queue, state.Attention[2].Name})
	})
}

func TestAttention_JobTypeWithoutAHandler(t *testing.T) {
	t.Parallel()
	onFakeClock(t, "sqlite", func(t *testing.T, f *fleet) {
		f.start(routerOf(emailJob).Handler(), options(1))
		_, err := reportJob.Enqueue(t.Context(), f.queue, 1)
		require.NoError(t, err)
		f.advance(15 * time.Second)
		state := f.overview(FleetOptions{})
		require.Equal(t, []settle.SymptomKind{symptom.Unhandled}, kinds(state))
		assert.Equal(t, "report", state.Attention[0].Name)

		newer := f.start(routerOf(emailJob, reportJob).Handler(), options(1))
		f.advance(time.Second)
		assert.Empty(t, f.overview(FleetOptions{}).Attention, "a rolling deploy has reached one process")
		f.advance(3 * time.Minute)
		newer.stop()
		assert.Zero(t, f.queue.Len())
		assert.Empty(t, f.overview(FleetOptions{}).Attention, "no such job is left")
	})
}

func TestWorkers_ListJobTypes(t *testing.T) {
	t.Parallel()
	onFakeClock(t, "sqlite", func(t *testing.T, f *fleet) {
		db := f.db.(*sqlite.DB)
		o := settle.Options{Workers: 1, Timeout: time.Second}
		table := db.Queue(sqlq.Standard("jobs", "tx"))
		marks := inbox.New(db, inbox.Options{Consumer: "c", Logger: silent})
		require.NoError(t, errors.Join(table.CreateTable(t.Context()), marks.CreateTable(t.Context())))
		tx := job.NewTxRouter[*sql.Tx]()
		wrapped := routerOf(reportJob).Handler()
		job.WorkTx(tx, emailJob, func(context.Context, *sql.Tx, int, *settle.Delivery) error { return nil })
		f.run(f.ctl, func(rt *settle.Runtime) *settle.Subscription {
			rt.Handle(f.broker.Queue("router"), routerOf(reportJob, emailJob).Handler(), o)
			rt.Handle(f.broker.Queue("plain"), ack, o)
			marks.Handle(rt, f.broker.Queue("inbox"), tx.Handler(), o)
			sqlite.HandleTx(rt, table, tx.Handler(), o)
			return rt.Handle(f.queue, func(ctx context.Context, d *settle.Delivery) settle.Outcome { return wrapped(ctx, d) }, o)
		})
		_, err := reportJob.Enqueue(t.Context(), f.queue, 1)
		require.NoError(t, err)
		f.advance(15 * time.Second)
		types := make(map[string][]string)
		for _, q := range f.overview(FleetOptions{}).Workers[0].Queues {
			types[q.Name] = q.Types
		}
		assert.Equal(t, map[string][]string{"router": {"email", "report"}, "plain": nil, "inbox": {"email"}, "jobs/tx": {"email"}, "jobs": {"report"}}, types)
	})
}

func TestAttention_BreakerDeadLettersAndPauses(t *testing.T) {
	t.Parallel()
	onFakeClock(t, "sqlite", func(t *testing.T, f *fleet) {
		o := options(1)
		o.Breaker = settle.Breaker{After: 2, Pause: time.Hour}
		f.start(func(context.Context, *settle.Delivery) settle.Outcome {
			return settle.Retry(errors.New("bank is down"))
		}, o)
		f.publish(2, settle.Message{})
		f.advance(15 * time.Second)
		state := f.overview(FleetOptions{})
		require.Equal(t, []settle.SymptomKind{symptom.Breaker, symptom.DeadLetters}, kinds(state))
		assert.Contains(t, state.Attention[0].Text, "bank is down")
		assert.Contains(t, state.Attention[1].Text, ": 2.")

		_, err := deadletter.Delete(t.Context(), f.queue.DeadLetters("jobs.dead"), deadletter.Filter{}, deadletter.Options{})
		require.NoError(t, err)
		f.advance(time.Minute)
		assert.Equal(t, []settle.SymptomKind{symptom.Breaker}, kinds(f.overview(FleetOptions{})), "the dead letters were deleted")
		require.NoError(t, f.broker.Queue("jobs.dead").Publish(t.Context(), settle.Message{}))
		f.advance(time.Minute)
		assert.Contains(t, kinds(f.overview(FleetOptions{})), symptom.DeadLetters, "of a process that does not report")
		f.advance(deadLetterWindow)
		assert.NotContains(t, kinds(f.overview(FleetOptions{})), symptom.DeadLetters)

		require.NoError(t, f.start(ack, options(1)).Pause(t.Context()))
		f.advance(15 * time.Second)
		assert.Equal(t, "The queue is paused in 1 of 2 live subscriptions.", f.overview(FleetOptions{}).Attention[1].Text)
		require.NoError(t, f.ctl.Pause(t.Context(), "jobs"))
		assert.Contains(t, f.overview(FleetOptions{}).Attention[1].Text, "paused in all processes")
	})
}

func TestAttention_WorkerCannotReceive(t *testing.T) {
	t.Parallel()
	onFakeClock(t, "sqlite", func(t *testing.T, f *fleet) {
		f.run(f.ctl, func(rt *settle.Runtime) *settle.Subscription {
			return rt.Handle(sqltest.Create(t, f.db.Database(), sqlq.Standard("jobs", "mail")), ack, settle.Options{})
		})
		sqltest.Exec(t, f.db.Database(), "DROP TABLE jobs")
		f.advance(time.Minute)
		assert.Equal(t, []settle.SymptomKind{symptom.Failing}, kinds(f.overview(FleetOptions{})))
	})
}

func TestTrend_FromSamples(t *testing.T) {
	t.Parallel()
	now := time.Now()
	for _, c := range []struct {
		want      string
		backlogs  []int // 30 s apart
		completed int64
	}{
		{"unknown", nil, 0},
		{"unknown", []int{500}, 0},
		{"steady", []int{0, 3, 1, 8}, 0},
		{"steady", []int{5000, 5040, 4990, 5030, 5050}, 0},
		{"steady", []int{0, 0, 300}, 300_000}, // less than a second of work
		{"growing by 200 per minute", []int{0, 0, 0, 100, 200, 300}, 0},
		{"growing by 200 per minute", []int{900, 500, 100, 200, 300, 400}, 0},
		{"empty in about 4 min", []int{0, 1000, 900, 800}, 0},
		{"empty in about 42 h", []int{5002, 5001, 5000}, 0},
		{"steady", []int{100, 50, 0}, 0},
		{"growing", []int{depthLimit, depthLimit, depthLimit}, 0},
	} {
		var samples []sample
		for i, n := range c.backlogs {
			samples = append(samples, sample{At: now.Add(time.Duration(i+1-len(c.backlogs)) * 30 * time.Second), Backlog: &n, Age: new(time.Duration(i))})
		}
		assert.Equal(t, c.want, trendOf(samples, Counts{Completed: c.completed}, now).String(), c.backlogs)
		assert.False(t, trendOf(samples, Counts{}, now.Add(3*time.Minute)).Known)
	}
}

func TestTrend_PredictsNothingWithoutAConsumingWorker(t *testing.T) {
	t.Parallel()
	now := time.Now()
	open := WorkerQueue{State: settle.StateOpen.String()}
	// The backlog fell for two minutes. The worker's last report is ago, and later samples are 30 s apart.
	trend := func(state WorkerState, q WorkerQueue, ago time.Duration, later ...int) Trend {
		var e evidence
		e.addWorker(Worker{State: state, Seen: now.Add(-ago)}, q, false)
		for i, n := range []int{6200, 6150, 6100, 6050, 6000} {
			e.addSample(sample{At: now.Add(-ago - time.Duration(4-i)*30*time.Second), Backlog: &n})
		}
		for i, n := range later {
			e.addSample(sample{At: now.Add(time.Duration(i+1-len(later)) * 30 * time.Second), Backlog: &n})
		}
		return e.trend(now)
	}
	for name, still := range map[string]Trend{
		"killed":           trend(WorkerLost, open, 30*time.Second, 5990),
		"killed, recorded": trend(WorkerLost, open, time.Minute, 5990, 5990),
		"killed long ago":  trend(WorkerLost, open, 10*time.Minute, 5990),
		"stopped":          trend(WorkerStopped, open, 0),
		"paused":           trend(WorkerLive, WorkerQueue{State: settle.StatePaused.String()}, 0),
		"open breaker":     trend(WorkerLive, WorkerQueue{State: open.State, Breaker: true}, 0),
	} {
		assert.Equal(t, "not moving", still.String(), name)
		assert.Zero(t, still.EmptyIn, name)
	}
	assert.Equal(t, time.Hour, trend(WorkerLive, open, 0).EmptyIn)
	assert.Positive(t, trend(WorkerLost, open, time.Minute, 5950, 5900).EmptyIn, "a worker that does not report")
	assert.True(t, trend(WorkerLost, open, 90*time.Second, 7000, 8000, 9000).Growing)
	assert.False(t, trend(WorkerStopped, open, time.Minute, 0).Still)
}
