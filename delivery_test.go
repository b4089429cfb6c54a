package settle

import (
	"context"
	"errors"
	"log/slog"
	"math"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

type contextKey struct{}

func newLazyContext(t *testing.T, parent context.Context, timeout time.Duration) *lazyContext {
	c := new(lazyContext)
	parent, cancel := context.WithCancel(parent)
	t.Cleanup(cancel)
	c.init(&sessionContext{parent, time.Now()}, timeout)
	return c
}

func TestLazyContext_DoesNotAllocateWhenUnused(t *testing.T) {
	parent, cancel := newSessionContext(context.WithValue(t.Context(), contextKey{}, "value"), time.Now())
	defer cancel(nil)
	c := new(lazyContext)
	assert.Zero(t, testing.AllocsPerRun(100, func() {
		*c = lazyContext{}
		c.init(parent, time.Minute)
		_ = c.Value(contextKey{})
		c.end(nil)
	}))
}

// A context reports the same error and cause whether or not it was used before it ended.
func TestLazyContextEnds(t *testing.T) {
	cause := errors.New("cause")
	for _, used := range []bool{false, true} {
		for _, with := range []error{nil, cause} {
			c := newLazyContext(t, context.Background(), 0)
			if used {
				assert.NoError(t, c.Err())
			}
			c.end(with)
			c.end(errors.New("a second end"))
			<-c.Done()
			assert.Equal(t, context.Canceled, c.Err())
			want := with
			if want == nil {
				want = context.Canceled
			}
			assert.Equal(t, want, context.Cause(c), "looked %v", used)
		}
	}
}

// Values, cancellation and causes propagate through the functions of package context.
func TestLazyContextUnderTheStandardLibrary(t *testing.T) {
	parent := context.WithValue(context.Background(), contextKey{}, "value")
	parent, cancel := context.WithCancelCause(parent)
	defer cancel(nil)
	c := newLazyContext(t, parent, 0)
	assert.Equal(t, "value", c.Value(contextKey{}))

	child, stop := context.WithCancel(c)
	defer stop()
	ran := make(chan struct{})
	context.AfterFunc(child, func() { close(ran) })
	detached := context.WithoutCancel(c)
	cause := errors.New("lease")
	c.end(cause)
	<-ran
	assert.Equal(t, cause, context.Cause(child))
	assert.NoError(t, detached.Err())

	d := newLazyContext(t, parent, 0)
	assert.NoError(t, d.Err())
	cancel(cause)
	assert.Equal(t, cause, context.Cause(d), "the cause propagates from the parent")
	assert.Equal(t, cause, context.Cause(newLazyContext(t, parent, 0)), "the cause propagates from a parent that had already ended")
}

func TestLazyContextDeadline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		at := time.Now().Add(time.Minute)
		c := newLazyContext(t, context.Background(), time.Minute)
		got, ok := c.Deadline()
		assert.True(t, ok)
		assert.Equal(t, at, got)
		time.Sleep(time.Minute - 1)
		assert.NoError(t, c.Err())
		time.Sleep(1 * time.Nanosecond)
		synctest.Wait()
		assert.Equal(t, context.DeadlineExceeded, c.Err())
		assert.Equal(t, ErrTimeout, context.Cause(c))

		late := newLazyContext(t, context.Background(), time.Nanosecond)
		time.Sleep(time.Nanosecond)
		assert.Equal(t, context.DeadlineExceeded, late.Err(), "first used after the deadline")

		parent, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		got, _ = newLazyContext(t, parent, time.Minute).Deadline()
		assert.Equal(t, time.Now().Add(time.Second), got, "the parent's deadline, if it is earlier")
	})
}

func TestLazyContextRaces(t *testing.T) {
	for range 200 {
		c := newLazyContext(t, context.Background(), 0)
		var all sync.WaitGroup
		all.Go(func() { <-c.Done() })
		all.Go(func() { _ = c.Err() })
		all.Go(func() { c.end(ErrLeaseLost) })
		all.Wait()
		assert.Equal(t, ErrLeaseLost, context.Cause(c))
	}
}

// The largest timeout must not overflow into a deadline in the past.
func TestLazyContextWithTheLongestTimeout(t *testing.T) {
	c := new(lazyContext)
	c.init(&sessionContext{context.Background(), time.Now().Add(-time.Minute)}, math.MaxInt64)
	at, ok := c.Deadline()
	assert.True(t, ok && at.After(time.Now()), "%v", at)
	assert.NoError(t, c.Err())
	c.end(nil)
}

func TestWithdraw_ReleasesOnlyUnstartedDeliveries(t *testing.T) {
	for _, kind := range []string{"handler", "lane", "batch"} {
		t.Run(kind, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var handled []string
				proceed := make(chan struct{})
				handle := func(_ context.Context, d *Delivery) Outcome {
					handled = append(handled, d.ID)
					<-proceed
					return Ack()
				}
				f := newFake("orders", Traits{})
				rt := &Runtime{Logger: slog.New(slog.DiscardHandler)}
				switch kind {
				case "handler":
					rt.Handle(f, handle, Options{MaxAttempts: 2})
				case "lane":
					rt.Handle(f, handle, Options{MaxAttempts: 2, Lane: func(*Delivery) string { return "one" }})
				case "batch":
					rt.HandleBatch(f, func(ctx context.Context, ds []*Delivery) (outcomes []Outcome) {
						for _, d := range ds {
							outcomes = append(outcomes, handle(ctx, d))
						}
						return outcomes
					}, Options{MaxAttempts: 2})
				}
				r := start(t, rt)
				synctest.Wait()
				ds := deliveries("running", "withdrawn", "past the limit", "kept")
				ds[2].Attempt = 3
				f.session(1).incoming <- ds[:1]
				synctest.Wait()
				f.session(1).incoming <- ds[1:]
				synctest.Wait()

				assert.False(t, f.r.Withdraw(ds[0]))
				assert.True(t, f.r.Withdraw(ds[2]))
				assert.True(t, f.r.Withdraw(ds[1]))
				assert.True(t, f.r.Withdraw(ds[1]), "a second call")
				close(proceed)
				synctest.Wait()
				assert.False(t, f.r.Withdraw(ds[3]), "after its handler")
				require.NoError(t, r.stop())

				got := make(map[string]Action)
				for _, s := range f.session(1).settlements() {
					got[s.Delivery.ID] = s.Verdict.Action
				}
				assert.Equal(t, map[string]Action{"running": ActionAck, "withdrawn": ActionRelease, "past the limit": ActionRelease, "kept": ActionAck}, got)
				assert.Equal(t, []string{"running", "kept"}, handled)
			})
		})
	}
}

func TestHeaders(t *testing.T) {
	h := Headers{"text": "a", "bytes": []byte("b"), "number": int32(3), "nil": nil}
	assert.Equal(t, "a", h.Get("text"))
	assert.Equal(t, "b", h.Get("bytes"))
	assert.Equal(t, "3", h.Get("number"))
	assert.Empty(t, h.Get("nil"))
	assert.Empty(t, Headers(nil).Get("absent"))
	c := h.Clone()
	c["text"] = "changed"
	assert.Equal(t, "a", h.Get("text"))
	assert.Nil(t, Headers(nil).Clone())
}

type nativeThing struct{ n int }

type nativeWithAs struct{}

func (nativeWithAs) As(target any) bool {
	if s, ok := target.(*string); ok {
		*s = "by As"
		return true
	}
	return false
}

func TestDeliveryAs(t *testing.T) {
	d := &Delivery{Native: &nativeThing{7}}
	var thing *nativeThing
	assert.True(t, d.As(&thing))
	assert.Equal(t, 7, thing.n)
	var other *nativeWithAs
	assert.False(t, d.As(&other))
	d = &Delivery{Native: nativeWithAs{}}
	var text string
	assert.True(t, d.As(&text))
	assert.Equal(t, "by As", text)
	assert.False(t, new(Delivery).As(&text))
	assert.Panics(t, func() { d.As(nil) })
	assert.Panics(t, func() { d.As(text) })
	assert.Panics(t, func() { d.As((*string)(nil)) })
}
