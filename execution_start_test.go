package settle

import (
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestSubscriptionRemove_DuringTheStart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		down := newFake("away", Traits{})
		down.onOpen(func(int) error { return errTest })
		rt := &Runtime{}
		good := rt.Handle(newFake("good", Traits{}), ackAll, Options{})
		removed := rt.Handle(down, ackAll, Options{})
		r := start(t, rt)
		synctest.Wait()
		require.NoError(t, removed.Remove(t.Context()))
		assert.NoError(t, good.WaitOpen(t.Context()), "a removed subscription cannot fail the start")
		assert.NoError(t, r.stop())
	})
}
