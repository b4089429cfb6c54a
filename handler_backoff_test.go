package settle

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestFromError_KeepsPositionWithOptionsBackoff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake("fifo", Traits{Delay: DelayBySource, KeepsPosition: true})
		verdicts := make(chan Verdict, 1)
		f.settle = func(_ context.Context, _ *fakeConsumer, batch []Settlement) { verdicts <- batch[0].Verdict }
		rt := &Runtime{}
		fail := func(context.Context, *Delivery) error { return errTest }
		sub := rt.Handle(f, FromError(fail, Backoff{}), Options{MaxAttempts: 3, Backoff: Backoff{Base: time.Minute, Min: time.Minute}})
		r := start(t, rt)
		require.NoError(t, sub.WaitOpen(t.Context()))
		f.session(1).incoming <- deliveries("a")
		assert.Equal(t, Verdict{Action: ActionRetry, Cause: errTest, Delay: time.Minute, KeepPosition: true}, <-verdicts)
		assert.NoError(t, r.stop())
	})
}
