package ctxtime

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
)

func lasting(t *testing.T, d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), d)
	t.Cleanup(cancel)
	return ctx
}

// lifetime waits until ctx ends.
func lifetime(ctx context.Context, cancel context.CancelFunc) time.Duration {
	defer cancel()
	began := time.Now()
	<-ctx.Done()
	return time.Since(began)
}

func TestSleep_EndsWithTheDurationOrTheContext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := lasting(t, 3*time.Second)
		began := time.Now()
		assert.True(t, Sleep(ctx, -1))
		assert.True(t, Sleep(ctx, 2*time.Second))
		assert.Equal(t, 2*time.Second, time.Since(began))
		assert.False(t, Sleep(ctx, time.Hour))
		assert.Equal(t, 3*time.Second, time.Since(began))
		assert.False(t, Sleep(ctx, 0))
	})
}

func TestDetach_EndsAtTheTimeoutOrAfterTheGrace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		assert.Equal(t, 3*time.Second, lifetime(Detach(lasting(t, time.Second), time.Minute, 2*time.Second)))
		assert.Equal(t, time.Minute, lifetime(Detach(lasting(t, time.Hour), time.Minute, 2*time.Second)))

		type key struct{}
		call, cancel := Detach(context.WithValue(t.Context(), key{}, 7), time.Minute, time.Second)
		assert.Equal(t, 7, call.Value(key{}))
		cancel()
		assert.ErrorIs(t, call.Err(), context.Canceled)
	})
}

func TestOutlive_EndsWithTheParentOrAfterTheGrace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		assert.Equal(t, 3*time.Second, lifetime(Outlive(lasting(t, time.Hour), lasting(t, time.Second), 2*time.Second)))
		assert.Equal(t, time.Second, lifetime(Outlive(lasting(t, time.Second), lasting(t, time.Hour), 2*time.Second)))
	})
}
