package settle

import (
	"context"
	"runtime"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// goexitObserver calls Goexit in one of its methods, as t.FailNow does.
type goexitObserver struct {
	recorder
	received, settled bool
}

func (o *goexitObserver) Received(ctx context.Context, d *Delivery) context.Context {
	ctx = o.recorder.Received(ctx, d)
	if o.received && d.ID == "a" {
		runtime.Goexit()
	}
	return ctx
}

func (o *goexitObserver) Settled(ctx context.Context, s Settled) {
	o.recorder.Settled(ctx, s)
	if o.settled && s.Delivery.ID == "a" {
		runtime.Goexit()
	}
}

func TestObserver_Goexit(t *testing.T) {
	t.Run("in Received, it fails its delivery", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			f := newFake("queue", Traits{Delay: DelayBySource})
			observer := &goexitObserver{received: true}
			rt := &Runtime{Observer: observer}
			rt.Handle(f, ackAll, Options{MaxAttempts: 2, DeadLetter: "dead"})
			r := start(t, rt)
			synctest.Wait()
			f.session(1).incoming <- deliveries("a", "b")
			synctest.Wait()
			assert.Equal(t, []string{"a retry", "b ack"}, actions(f.session(1).settlements()))
			assert.Len(t, observer.got, 2, "each was received once")
			assert.NoError(t, r.stop())
		})
	})
	t.Run("in Settled, it ends the session aloud", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			f := newFake("queue", Traits{Delay: DelayBySource})
			observer := &goexitObserver{settled: true}
			rt := &Runtime{Observer: observer}
			rt.Handle(f, ackAll, Options{})
			r := start(t, rt)
			synctest.Wait()
			f.session(1).incoming <- deliveries("a")
			time.Sleep(time.Minute)
			require.Len(t, observer.noticesOf(NoticeLost), 1)
			var config *ConfigError
			require.ErrorAs(t, observer.noticesOf(NoticeLost)[0].Err, &config)
			assert.Equal(t, "Observer", config.Setting)
			f.session(2).incoming <- deliveries("b")
			synctest.Wait()
			assert.Len(t, f.session(2).settlements(), 1)
			_ = r.stop()
		})
	})
}

// Observe adds observers alongside Runtime.Observer. Each gets every call, even if another panics.
func TestObserve_CallsEveryObserver(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake("queue", Traits{})
		own := &recorder{}
		added := &recorder{}
		rt := &Runtime{Observer: own}
		rt.Observe(panickingObserver{"Settled"})
		rt.Observe(panickingObserver{"Received"})
		rt.Observe(added)
		var seen any
		sub := rt.Handle(f, func(ctx context.Context, _ *Delivery) Outcome {
			seen = ctx.Value(contextKey{})
			return Ack()
		}, Options{})
		assert.Equal(t, []*Subscription{sub}, rt.Subscriptions())
		r := start(t, rt)
		synctest.Wait()
		f.session(1).incoming <- deliveries("a")
		synctest.Wait()
		assert.Equal(t, "a", seen)
		assert.NoError(t, r.stop())
		for _, o := range []*recorder{own, added} {
			assert.Len(t, o.got, 1)
			assert.Len(t, o.settled, 1)
			assert.NotEmpty(t, o.notices)
		}
		assert.Panics(t, func() { rt.Observe(added) })
	})
}

// idle is an observer that reports itself as idle.
type idle struct{ *recorder }

func (idle) Idle() bool { return true }

// An observer that is idle when Run starts is never called.
func TestObserver_IdleIsNeverCalled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake("queue", Traits{})
		o := idle{&recorder{}}
		rt := &Runtime{Observer: o}
		rt.Observe(o)
		sub := rt.Handle(f, ackAll, Options{})
		r := start(t, rt)
		synctest.Wait()
		f.session(1).incoming <- deliveries("a")
		synctest.Wait()
		assert.NoError(t, r.stop())
		assert.EqualValues(t, 1, sub.Status().Counts.Ack)
		assert.Empty(t, o.got)
		assert.Empty(t, o.notices)
		assert.Nil(t, sub.observer)
	})
}

// panickingObserver panics in one of its methods.
type panickingObserver struct{ in string }

func (o panickingObserver) Received(ctx context.Context, _ *Delivery) context.Context {
	if o.in == "Received" {
		panic(o.in)
	}
	return ctx
}

func (o panickingObserver) Settled(context.Context, Settled) {
	if o.in == "Settled" {
		panic(o.in)
	}
}

func (o panickingObserver) Noticed(Notice) {
	if o.in == "Noticed" {
		panic(o.in)
	}
}

func (o panickingObserver) Idle() bool {
	if o.in == "Idle" {
		panic(o.in)
	}
	return false
}

// A panic in an Observer is logged once, and does not affect any delivery.
func TestObserver_PanicIsLoggedOnceAndIgnored(t *testing.T) {
	for _, in := range []string{"Received", "Settled", "Noticed", "Idle"} {
		t.Run(in, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newFake("queue", Traits{})
				lines := newLogLines()
				rt := &Runtime{Observer: panickingObserver{in}, Logger: lines.logger()}
				rt.Handle(f, ackAll, Options{MaxAttempts: 1, DeadLetter: "dead"})
				r := start(t, rt)
				synctest.Wait()
				f.session(1).incoming <- deliveries("a", "b", "c")
				synctest.Wait()
				assert.Equal(t, []string{"a ack", "b ack", "c ack"}, actions(f.session(1).settlements()))
				assert.NoError(t, r.stop())
				assert.Equal(t, 1, lines.containing("callback panicked"))
			})
		})
	}
}

// The observer is called once before the handler and once after the settlement. The context that
// Received returns reaches the handler.
func TestObserver(t *testing.T) {
	var value any
	handler := func(ctx context.Context, d *Delivery) Outcome {
		value = ctx.Value(contextKey{})
		time.Sleep(time.Second)
		return Drop(errTest)
	}
	withRuntime(t, Traits{}, Options{}, handler, func(t *testing.T, f *fakeSource, _ *running, seen *recorder) {
		f.session(1).incoming <- deliveries("a")
		time.Sleep(2 * time.Second)
		synctest.Wait()
		assert.Equal(t, "a", value)
		assert.Len(t, seen.got, 1)
		require.Len(t, seen.results(), 1)
		s := seen.results()[0]
		assert.Equal(t, "queue", s.Source)
		assert.Equal(t, Verdict{Action: ActionDrop, Cause: errTest}, s.Verdict)
		assert.Equal(t, time.Second, s.Duration)
		assert.NoError(t, s.Err)
		require.Len(t, seen.noticesOf(NoticeOpened), 1)
		assert.Equal(t, "queue", seen.noticesOf(NoticeOpened)[0].Source)
	})
}

func TestBatchObserver(t *testing.T) {
	var values []any
	handler := func(_ context.Context, batch []*Delivery) (all []Outcome) {
		for _, d := range batch {
			values = append(values, d.Context().Value(contextKey{}))
			all = append(all, Ack())
		}
		return all
	}
	withBatchRuntime(t, Options{BatchSize: 2}, handler, func(t *testing.T, f *fakeSource, _ *running, seen *recorder) {
		f.session(1).incoming <- deliveries("a", "b")
		synctest.Wait()
		assert.Equal(t, []any{"a", "b"}, values, "each delivery has its own context")
		assert.Len(t, seen.results(), 2)
	})
}
