package consume

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
)

func TestTasks_NothingRunsAfterTheWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		all := newTasks(context.Background())
		began := time.Now()
		slow := func(ctx context.Context) {
			<-ctx.Done()
			time.Sleep(2 * time.Second)
		}
		all.start(slow)
		all.after(time.Second, func(context.Context) { t.Error("a pending task ran") })
		all.stop()
		all.start(func(context.Context) { t.Error("a new task ran") })
		assert.ErrorIs(t, all.do(func(context.Context) error { return nil }), errEnded)

		brief, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		assert.False(t, all.wait(brief))
		assert.True(t, all.wait(t.Context()))
		assert.Equal(t, 2*time.Second, time.Since(began))
	})
}
