package control

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/hook"
	"github.com/settlemq/settle/internal/ops/symptom"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/internal/util/ctxtime"
	"github.com/settlemq/settle/settlemem"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/internal/driver"
)

func (f *fleet) overview(o FleetOptions) Fleet {
	f.t.Helper()
	state, err := f.ctl.Fleet(f.t.Context(), o)
	require.NoError(f.t, err)
	return state
}

func (f *fleet) history(span Span, queue string) History {
	f.t.Helper()
	all, err := f.ctl.History(f.t.Context(), span, queue)
	require.NoError(f.t, err)
	require.Len(f.t, all, 1)
	return all[0]
}

func (f *fleet) rowsOf(parent string) int {
	return sqltest.One[int](f.t, f.db.Database(), "SELECT count(*) FROM settle_control WHERE parent = '"+parent+"'")
}

// faultyDB counts the transactions of a SQLite pool, and makes them fail.
type faultyDB struct {
	engine.DB
	writes          atomic.Int64
	reject, hang    atomic.Bool
	loseCommitReply atomic.Bool
}

type faultyConn struct {
	driver.Conn
	db *faultyDB
}

type lostReplyTx struct{ driver.Tx }

func (db *faultyDB) Conn(ctx context.Context) (driver.Conn, error) {
	db.writes.Add(1)
	if db.hang.Load() {
		<-ctx.Done()
		return nil, ctx.Err()
	}
	if db.reject.Load() {
		return nil, errors.New("disk full")
	}
	c, err := db.DB.Conn(ctx)
	return faultyConn{c, db}, err
}

func (c faultyConn) Begin(ctx context.Context, first ...driver.Step) (driver.Tx, error) {
	tx, err := c.Conn.Begin(ctx, first...)
	if c.db.loseCommitReply.Load() {
		tx = lostReplyTx{tx}
	}
	return tx, err
}

func (tx lostReplyTx) Commit(ctx context.Context, steps, after []driver.Step) error {
	return errors.Join(tx.Tx.Commit(ctx, steps, after), errors.New("connection reset"))
}

// startFaulty starts a replica that acks the messages of the sources.
func (f *fleet) startFaulty(sources ...settle.Source) (*replica, *faultyDB) {
	db := f.open(f.url)
	faulty := &faultyDB{DB: db.Database().DB}
	db.Database().DB = faulty
	return f.run(New(db, Options{Logger: silent}), func(rt *settle.Runtime) (sub *settle.Subscription) {
		for _, source := range sources {
			sub = rt.Handle(source, ack, options(2))
		}
		return sub
	}), faulty
}

// countedDepth counts the depth queries of a queue.
type countedDepth struct {
	*settlemem.Queue
	calls *atomic.Int64
}

func (q countedDepth) Depth(ctx context.Context, deadLetter string) (settle.Depth, error) {
	q.calls.Add(1)
	return q.Queue.Depth(ctx, deadLetter)
}

func TestReports_SurviveAConcurrentStop(t *testing.T) {
	eachDatabase(t, func(t *testing.T, f *fleet) {
		const name = "r\u00e9sum\u00e9 \U0001F4E8 '\\\x00"
		var replicas []*replica
		for range 4 {
			replicas = append(replicas, f.run(New(f.db, Options{Logger: silent, Version: "v1.2.3"}), func(rt *settle.Runtime) *settle.Subscription {
				return rt.Handle(f.queue, ack, options(3))
			}))
		}
		f.await("four reports", func() bool { return f.rowsOf(workersParent) == 4 })
		state := f.overview(FleetOptions{})
		host, _ := os.Hostname()
		w := state.Workers[0]
		assert.Equal(t, []any{host, os.Getpid(), "v1.2.3", WorkerLive}, []any{w.Host, w.PID, w.Version, w.State})
		assert.WithinRange(t, w.Seen, w.Started, state.Now)
		assert.Equal(t, []int{4, 12}, []int{state.Queues[0].Processes, state.Queues[0].Workers})

		f.publish(200, settle.Message{Type: name})
		f.finished()
		var stopping sync.WaitGroup
		for _, r := range replicas {
			stopping.Go(r.stop)
		}
		stopping.Wait()
		f.await("four last reports", func() bool { return f.overview(FleetOptions{}).Workers[0].State == WorkerStopped })
		for span, steps := range map[Span]int{Hour: 120, Day: 96, Week: 168} {
			h := f.history(span, "jobs")
			assert.Len(t, h.Points, steps)
			require.Len(t, h.Types, 1)
			assert.Equal(t, name, h.Types[0].Type)
			assert.EqualValues(t, 200, h.Total.Completed, span)
		}

		sqltest.Exec(t, f.db.Database(), "UPDATE settle_control SET expires_at = 1 WHERE parent = 'workers'")
		f.start(ack, options(1))
		f.await("the old rows to be deleted", func() bool { return f.rowsOf(workersParent) == 1 })
	})
}

func TestReports_OneWritePerInterval(t *testing.T) {
	t.Parallel()
	onFakeClock(t, "sqlite", func(t *testing.T, f *fleet) {
		sources := []settle.Source{f.queue}
		for i := range 30 {
			sources = append(sources, f.broker.Queue(strconv.Itoa(i)))
		}
		_, db := f.startFaulty(sources...)
		f.advance(time.Second)
		before := db.writes.Load()
		for range 60 {
			f.publish(20, settle.Message{})
			f.advance(time.Second)
		}
		assert.EqualValues(t, 6, db.writes.Load()-before)
		assert.Len(t, f.overview(FleetOptions{}).Queues, 31)
	})
}

func TestReports_FailureDoesNotAffectConsuming(t *testing.T) {
	t.Parallel()
	for name, fault := range map[string]func(*faultyDB) *atomic.Bool{
		"rejected":   func(db *faultyDB) *atomic.Bool { return &db.reject },
		"hanging":    func(db *faultyDB) *atomic.Bool { return &db.hang },
		"reply lost": func(db *faultyDB) *atomic.Bool { return &db.loseCommitReply },
	} {
		onFakeClock(t, name, func(t *testing.T, f *fleet) {
			r, db := f.startFaulty(f.queue)
			f.advance(time.Second)
			fault(db).Store(true)
			for range 6 {
				f.publish(10, settle.Message{})
				f.advance(10 * time.Second)
				assert.Zero(t, f.queue.Len())
				assert.NoError(t, r.rt.Ready())
			}
			fault(db).Store(false)
			f.advance(20 * time.Second)
			assert.EqualValues(t, 60, f.history(Hour, "jobs").Total.Completed, "each delivery counts once")

			fault(db).Store(true)
			began := time.Now()
			r.stop()
			assert.LessOrEqual(t, time.Since(began), stopTimeout)
		})
	}
}

func TestWorkers_LostWithin30Seconds(t *testing.T) {
	t.Parallel()
	onFakeClock(t, "sqlite", func(t *testing.T, f *fleet) {
		_, db := f.startFaulty(f.queue)
		f.advance(time.Second)
		db.reject.Store(true)
		f.advance(21 * time.Second)
		assert.Equal(t, WorkerLive, f.overview(FleetOptions{}).Workers[0].State, "one missed report is tolerated")
		f.advance(5 * time.Second)
		state := f.overview(FleetOptions{})
		assert.Equal(t, WorkerLost, state.Workers[0].State)
		require.Equal(t, []settle.SymptomKind{symptom.NoWorkers}, kinds(state))
		assert.Contains(t, state.Attention[0].Text, "backlog is unknown")
		assert.Empty(t, f.overview(FleetOptions{Depths: map[string]settle.Depth{"jobs": {Ready: new(0)}}}).Attention)
	})
}

func TestBacklog_SampledByOneProcess(t *testing.T) {
	t.Parallel()
	onFakeClock(t, "sqlite", func(t *testing.T, f *fleet) {
		require.NoError(t, f.ctl.Pause(t.Context(), "jobs"))
		f.publish(7, settle.Message{})
		var calls [4]atomic.Int64
		var replicas []*replica
		for i := range calls {
			r, _ := f.startFaulty(countedDepth{f.queue, &calls[i]})
			replicas = append(replicas, r)
			f.advance(time.Second)
		}
		f.advance(time.Minute)
		assert.EqualValues(t, []int64{7, 0, 0, 0}, []int64{calls[0].Load(), calls[1].Load(), calls[2].Load(), calls[3].Load()})
		replicas[0].stop()
		f.advance(time.Minute)
		assert.Less(t, calls[1].Load()+calls[2].Load()+calls[3].Load(), int64(7))
		points := f.history(Hour, "jobs").Points
		for _, p := range points[len(points)-5 : len(points)-1] {
			assert.Equal(t, new(7), p.Backlog)
		}
		assert.Greater(t, *points[len(points)-2].Age, time.Minute)
		assert.Nil(t, points[0].Backlog)
	})
}

func TestHistory_CountsOutcomesByType(t *testing.T) {
	t.Parallel()
	onFakeClock(t, "sqlite", func(t *testing.T, f *fleet) {
		o := options(4)
		o.MaxAttempts = 2
		r := f.start(func(ctx context.Context, d *settle.Delivery) settle.Outcome {
			ctxtime.Sleep(ctx, 100*time.Millisecond)
			switch {
			case d.Type == "fails":
				return settle.RetryAfter(time.Second, errors.New("no"))
			case d.Type == "drops":
				return settle.Drop(nil)
			case d.Type == "snoozes" && d.Snoozes == 0:
				return settle.Snooze(time.Second)
			}
			return settle.Ack()
		}, o)
		f.publish(3, settle.Message{Type: "fails"})
		f.publish(2, settle.Message{Type: "snoozes"})
		f.publish(1, settle.Message{Type: "drops"})
		f.advance(15 * time.Second)
		h := f.history(Day, "jobs")
		assert.Equal(t, []TypeCounts{
			{"fails", Counts{Retried: 3, DeadLettered: 3, Calls: 6, Time: 600 * time.Millisecond}},
			{"snoozes", Counts{Completed: 2, Snoozed: 2, Calls: 4, Time: 400 * time.Millisecond}},
			{"drops", Counts{Dropped: 1, Calls: 1, Time: 100 * time.Millisecond}},
		}, h.Types)
		assert.InEpsilon(t, 100*time.Millisecond, h.P95, .1)
		assert.Equal(t, 100*time.Millisecond, h.Points[95].Mean())

		for i := range 3 * maxTypes {
			f.publish(1, settle.Message{Type: fmt.Sprint(i, strings.Repeat("x", 240))})
		}
		f.advance(time.Minute)
		r.stop()
		h = f.history(Week, "jobs")
		assert.LessOrEqual(t, len(h.Types), maxTypes+1)
		assert.Equal(t, OtherTypes, h.Types[0].Type)
		assert.EqualValues(t, 2+3*maxTypes, h.Total.Completed)
	})
}

func TestHistory_CountsFallIntoTheirStep(t *testing.T) {
	t.Parallel()
	onFakeClock(t, "sqlite", func(t *testing.T, f *fleet) {
		f.advance(5 * time.Second)
		f.start(ack, options(1)) // reports at 25 s and 35 s
		f.advance(23 * time.Second)
		f.publish(2, settle.Message{})
		f.advance(4 * time.Second)
		f.publish(3, settle.Message{})
		f.advance(10 * time.Second)
		points := f.history(Hour, "jobs").Points
		assert.Equal(t, []int64{2, 3}, []int64{points[118].Completed, points[119].Completed})
	})
}

func TestHistory_StorageIsBounded(t *testing.T) {
	t.Parallel()
	onFakeClock(t, "sqlite", func(t *testing.T, f *fleet) {
		for range 200 { // a restart every hour
			r := f.start(ack, options(1))
			f.publish(1, settle.Message{})
			f.advance(time.Second)
			r.stop()
			f.advance(time.Hour - time.Second)
		}
		assert.Equal(t, 1, f.rowsOf(workersParent))
		assert.LessOrEqual(t, f.rowsOf(historyParent), 120+96+168)
		assert.EqualValues(t, 167, f.history(Week, "jobs").Total.Completed)
		assert.EqualValues(t, 23, f.history(Day, "jobs").Total.Completed)
		assert.Zero(t, f.history(Hour, "jobs").Total)
		_, err := f.ctl.History(t.Context(), "month")
		assert.ErrorContains(t, err, "control.Week")
	})
}

func TestReports_FollowQueuesAtRunTime(t *testing.T) {
	t.Parallel()
	onFakeClock(t, "sqlite", func(t *testing.T, f *fleet) {
		r, _ := f.startFaulty(f.queue)
		f.advance(time.Second)
		f.publish(5, settle.Message{})
		f.advance(time.Second)
		r.rt.Handle(f.broker.Queue("later"), ack, options(1))
		require.NoError(t, r.Remove(t.Context()))
		f.advance(10 * time.Second)
		state := f.overview(FleetOptions{})
		require.Len(t, state.Workers[0].Queues, 1)
		assert.Equal(t, "later", state.Workers[0].Queues[0].Name)
		assert.Empty(t, state.Attention)
		assert.EqualValues(t, 5, f.history(Hour, "jobs").Total.Completed)
	})
}

func TestReports_CanBeDisabled(t *testing.T) {
	t.Parallel()
	onFakeClock(t, "sqlite", func(t *testing.T, f *fleet) {
		r := f.run(New(f.db, Options{DisableReports: true}), func(rt *settle.Runtime) *settle.Subscription { return rt.Handle(f.queue, ack, options(1)) })
		f.publish(1, settle.Message{})
		f.advance(time.Minute)
		r.stop()
		assert.Zero(t, f.rowsOf(workersParent)+f.rowsOf(historyParent))
	})
}

// skewedDB is a SQLite pool whose clock is three days ahead of the process.
type skewedDB struct{ engine.DB }

func (db skewedDB) Query(ctx context.Context, query string, args ...any) (engine.Rows, error) {
	for i, arg := range args {
		if arg == time.Now().UnixMicro() {
			args[i] = time.Now().Add(72 * time.Hour).UnixMicro()
		}
	}
	return db.DB.Query(ctx, query, args...)
}

func TestReports_UseTheClockOfTheDatabase(t *testing.T) {
	t.Parallel()
	onFakeClock(t, "sqlite", func(t *testing.T, f *fleet) {
		f.db.Database().DB = skewedDB{f.db.Database().DB}
		f.start(ack, options(1))
		f.publish(3, settle.Message{})
		f.advance(15 * time.Second)
		state := f.overview(FleetOptions{})
		assert.Equal(t, 72*time.Hour, time.Until(state.Now))
		assert.Equal(t, WorkerLive, state.Workers[0].State)
		assert.WithinDuration(t, state.Now, state.Workers[0].Started, 16*time.Second)
		assert.EqualValues(t, 3, state.Queues[0].Recent.Completed)
	})
}

func TestCount_DoesNotAllocate(t *testing.T) {
	g := new(queueGate)
	s := hook.Settled{Type: "email", Action: uint8(settle.ActionAck), Duration: time.Millisecond}
	assert.Zero(t, testing.AllocsPerRun(1000, func() { g.Count(s) }))
}

type tenantKey struct{}

// tenantDepth reports the depth that its context holds, and hangs without one.
type tenantDepth struct{ *settlemem.Queue }

func (tenantDepth) Depth(ctx context.Context, _ string) (settle.Depth, error) {
	if n, ok := ctx.Value(tenantKey{}).(int); ok {
		return settle.Depth{Ready: &n}, nil
	}
	<-ctx.Done()
	return settle.Depth{}, ctx.Err()
}

func TestBacklog_UsesTheContextOfRun(t *testing.T) {
	t.Parallel()
	onFakeClock(t, "sqlite", func(t *testing.T, f *fleet) {
		f.startFaulty(tenantDepth{f.broker.Queue("hangs")})
		rt := &settle.Runtime{Control: f.ctl, Logger: silent}
		rt.Handle(tenantDepth{f.queue}, ack, options(1))
		go func() { _ = rt.Run(context.WithValue(t.Context(), tenantKey{}, 42)) }()
		f.advance(time.Minute)
		state := f.overview(FleetOptions{})
		assert.Equal(t, []*int{nil, new(42)}, []*int{state.Queues[0].Backlog, state.Queues[1].Backlog})
		assert.Equal(t, 1, state.Queues[0].Processes, "a hanging query does not stop the reports")
		assert.NoError(t, rt.Shutdown(t.Context()))
	})
}
