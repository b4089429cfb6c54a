package settle

import (
	"context"
	"errors"
	"math"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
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
