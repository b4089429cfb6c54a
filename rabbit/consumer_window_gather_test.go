package rabbit

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle"
)

// A session that starts small gathers enough acks to fill its first window, which lets the window
// widen. It gathers at most half of the widest window, so that deliveries then keep arriving.
func TestSlowStart_GathersFirstWindow(t *testing.T) {
	t.Parallel()
	server := version{4, 3, 0}
	for _, c := range []struct{ workers, batch, prefetch int }{{1, 1, 32}, {8, 1, 32}, {50, 1, 100}, {500, 1, 1000}, {4, 16, 128}} {
		for _, delay := range []Delay{nil, DelayLevels{}} {
			t.Run(fmt.Sprintf("%d workers, batch %d, delay %T", c.workers, c.batch, delay), func(t *testing.T) {
				s := &settings{quorum: true, declare: true, delay: delay, state: new(sourceState)}
				s.reg = settle.Registration{Workers: c.workers, Batch: c.batch, Prefetch: c.prefetch, DefaultPrefetch: true, MaxAttempts: 3}
				var w window
				w.init(s, server)
				first := int(w.size.Load())
				gather := s.traits(server).Gather
				assert.Equal(t, c.workers*c.batch, first)
				assert.GreaterOrEqual(t, gather, first)
				assert.LessOrEqual(t, gather, int(w.max)/2)
			})
		}
	}
}
