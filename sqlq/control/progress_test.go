package control

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/internal/util/ctxtime"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// These tests run on a fake clock. SQLite uses the clock of the process, so its limits follow it.

func onFakeClock(t *testing.T, name string, test func(*testing.T, *fleet)) {
	t.Run(name, func(t *testing.T) {
		t.Parallel()
		synctest.Test(t, func(t *testing.T) { test(t, newFleet(t, sqltest.SQLite)) })
	})
}

func (f *fleet) advance(d time.Duration) {
	ctxtime.Sleep(f.t.Context(), d)
	synctest.Wait()
}

// slowDB delays the result of each query, and with it the write that follows a read.
type slowDB struct {
	engine.DB
	delay func(query string) time.Duration
}

type slowRows struct {
	engine.Rows
	wait func()
}

func (db slowDB) Query(ctx context.Context, query string, args ...any) (engine.Rows, error) {
	rows, err := db.DB.Query(ctx, query, args...)
	if err != nil {
		return nil, err
	}
	return slowRows{rows, func() { ctxtime.Sleep(ctx, db.delay(query)) }}, nil
}

func (r slowRows) Close() error {
	defer r.wait()
	return r.Rows.Close()
}

// slowControl returns a Control whose queries take the time that delay returns.
func (f *fleet) slowControl(delay func(query string) time.Duration) *Control {
	db := f.open(f.url)
	db.Database().DB = slowDB{db.Database().DB, delay}
	return New(db, Options{Logger: silent})
}

// distant starts a replica whose syncs take the given time.
func (f *fleet) distant(latency time.Duration, source settle.Source, o settle.Options) *replica {
	ctl := f.slowControl(func(string) time.Duration { return latency })
	return f.run(ctl, func(rt *settle.Runtime) *settle.Subscription { return rt.Handle(source, ack, o) })
}

func acks(replicas ...*replica) (n int) {
	for _, r := range replicas {
		n += int(r.Status().Counts.Ack)
	}
	return n
}

func TestRate_ChangeAppliesUnderABacklog(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for _, c := range [][2]Limit{
		{{Rate: 300}, {Rate: 1}},
		{{Rate: 10, Burst: 600}, {Rate: 2}},
		{{Rate: 2, Burst: 600}, {Rate: 2}},
		{{Rate: 1.0 / 3600}, {Rate: 5}},
		{{By: ByKey, Rate: 10, Burst: 600}, {By: ByKey, Key: "k", Rate: 2}},
	} {
		from := c[0]
		to := c[1]
		onFakeClock(t, fmt.Sprint(from, " to ", to), func(t *testing.T, f *fleet) {
			f.limit(from)
			f.publish(1200, settle.Message{Key: "k"})
			o := options(8)
			o.Lane = func(d *settle.Delivery) string { return d.ID } // nothing is deferred
			a := f.start(ack, o)
			f.advance(250 * time.Millisecond) // the processes learn of the change at different times
			b := f.start(ack, o)
			f.advance(800 * time.Millisecond)
			before := acks(a, b)
			f.limit(to)
			f.advance(pollEvery)
			assert.LessOrEqual(t, float64(acks(a, b)-before), max(from.Rate, to.Rate)*(pollEvery+tokenTTL).Seconds()+1, "the change creates no tokens")
			before = acks(a, b)
			f.advance(2*time.Second - pollEvery)
			assert.Greater(t, acks(a, b), before)
			before = acks(a, b)
			f.advance(4 * time.Second)
			assert.InDelta(t, 4*to.Rate, acks(a, b)-before, 1)
		})
	}
}

func TestRate_IsReachedWithASlowDatabase(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	const rate, seconds = 15, 6
	for _, table := range []bool{false, true} {
		for _, workers := range []int{1, 8} {
			onFakeClock(t, fmt.Sprintf("table=%v,workers=%d", table, workers), func(t *testing.T, f *fleet) {
				f.limit(Limit{Rate: rate})
				var source settle.Source = f.queue
				f.publish(200, settle.Message{})
				if table {
					queue := sqltest.Create(t, f.db.Database(), sqlq.Standard("jobs", ""))
					require.NoError(t, queue.Publish(t.Context(), make([]settle.Message, 200)...))
					source = queue
				}
				r := f.distant(80*time.Millisecond, source, settle.Options{Workers: workers})
				f.advance(time.Second)
				before := acks(r)
				f.advance(seconds * time.Second)
				assert.InDelta(t, rate*seconds, acks(r)-before, 4)
			})
		}
	}
}

func TestRate_ProcessesTakeTurns(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for _, c := range []struct {
		limit   Limit
		latency time.Duration
		seconds int
	}{
		{Limit{Rate: 10}, 9 * time.Millisecond, 6},
		{Limit{Rate: 1}, 9 * time.Millisecond, 20},
		{Limit{Rate: 10, Burst: 1}, 40 * time.Millisecond, 6},
		{Limit{Rate: 100, Concurrency: 30}, 40 * time.Millisecond, 3},
		{Limit{By: ByKey, Rate: 100}, 40 * time.Millisecond, 3},
	} {
		onFakeClock(t, c.limit.String(), func(t *testing.T, f *fleet) {
			f.limit(c.limit)
			o := options(8)
			o.Lane = func(d *settle.Delivery) string { return d.ID } // nothing is deferred
			all := []*replica{f.distant(time.Millisecond, f.queue, o), f.distant(time.Millisecond, f.queue, o), f.distant(c.latency, f.queue, o)}
			f.publish(400, settle.Message{Key: "k"})
			f.advance(time.Duration(c.seconds) * time.Second)
			total := c.limit.Rate * float64(c.seconds)
			for i, r := range all {
				assert.Greater(t, float64(acks(r)), min(total/10, 2*float64(c.seconds)), "process %d", i)
			}
			assert.LessOrEqual(t, float64(acks(all...)), total+float64(c.limit.burst()))
			assert.Greater(t, float64(acks(all...)), 0.8*total)
		})
	}
}

func TestSweep_DoesNotDelayPermits(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	onFakeClock(t, "slow sweep", func(t *testing.T, f *fleet) {
		f.limit(Limit{By: ByKey, Rate: 1000})
		expired := make([]*change, 2*maxIDs)
		for i := range expired {
			expired[i] = &change{parent: digest("jobs"), id: strconv.Itoa(i), state: "{}", expires: 1}
		}
		require.NoError(t, f.ctl.store.swap(t.Context(), expired))
		ctl := f.slowControl(func(query string) time.Duration {
			if strings.Contains(query, "expires_at <") {
				return 4 * time.Second
			}
			return 0
		})
		r := f.run(ctl, func(rt *settle.Runtime) *settle.Subscription { return rt.Handle(f.queue, ack, options(1)) })
		for i := range 3 {
			f.publish(1, settle.Message{Key: strconv.Itoa(i)})
			f.advance(tick)
			assert.Equal(t, i+1, acks(r))
		}
		f.advance(5 * time.Second)
		assert.Zero(t, sqltest.One[int](t, f.db.Database(), "SELECT count(*) FROM settle_control WHERE expires_at = 1"))
	})
}

// overtaking returns a handler that takes the given time, and the number of other messages that had
// started before the one with the key "quiet". That is -1 until then.
func overtaking(takes time.Duration) (settle.Handler, *atomic.Int64) {
	var started, before atomic.Int64
	before.Store(-1)
	return func(ctx context.Context, d *settle.Delivery) settle.Outcome {
		n := started.Add(1)
		if d.Key == "quiet" {
			before.Store(n - 1)
		}
		ctxtime.Sleep(ctx, takes)
		return settle.Ack()
	}, &before
}

// tenants returns n messages that rotate through the given number of keys, and then a quiet one.
func tenants(keys, n int) []settle.Message {
	all := make([]settle.Message, n)
	for i := range all {
		all[i].Key = strconv.Itoa(i % keys)
	}
	return append(all, settle.Message{Key: "quiet"})
}

func TestFairness_ShortWaitsDoNotBlockOtherKeys(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for _, limit := range []Limit{{By: ByKey, Concurrency: 1}, {By: ByKey, Rate: 5}} {
		onFakeClock(t, limit.String(), func(t *testing.T, f *fleet) {
			f.limit(limit)
			for _, m := range tenants(5, 300) {
				require.NoError(t, f.queue.Publish(t.Context(), m))
			}
			handle, before := overtaking(200 * time.Millisecond)
			f.start(handle, settle.Options{Workers: 8})
			f.await("the quiet key", func() bool { return before.Load() >= 0 })
			assert.Less(t, before.Load(), int64(50))
		})
	}
}

func TestFairness_TableSkipsManyKeys(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	onFakeClock(t, "all are skipped", func(t *testing.T, f *fleet) {
		const keys = 300
		f.limit(Limit{By: ByKey, Rate: 0.01})
		queue := sqltest.Create(t, f.db.Database(), sqlq.Standard("jobs", ""))
		require.NoError(t, queue.Publish(t.Context(), tenants(keys, 10*keys)...))
		handle, before := overtaking(0)
		r := f.run(f.ctl, func(rt *settle.Runtime) *settle.Subscription {
			return rt.Handle(queue, handle, settle.Options{Workers: 8})
		})
		f.await("the quiet key", func() bool { return before.Load() >= 0 })
		assert.Less(t, r.Status().Counts.Release, int64(2*keys), "the backlog is skipped, not deferred row by row")
		assert.False(t, r.Status().TooManyLimitedKeys)
	})
	onFakeClock(t, "too many are reported", func(t *testing.T, f *fleet) {
		const keys = maxExcluded + 1
		f.limit(Limit{By: ByKey, Rate: 0.01})
		queue := sqltest.Create(t, f.db.Database(), sqlq.Standard("jobs", ""))
		require.NoError(t, queue.Publish(t.Context(), tenants(keys, 2*keys)...))
		r := f.run(f.ctl, func(rt *settle.Runtime) *settle.Subscription {
			return rt.Handle(queue, ack, settle.Options{Workers: 64})
		})
		f.await("the status", func() bool { return r.Status().TooManyLimitedKeys })
		require.NoError(t, f.ctl.RemoveLimit(t.Context(), "jobs", ByKey, ""))
		f.advance(overflowLasts + pollEvery)
		assert.False(t, r.Status().TooManyLimitedKeys)
	})
}
