package control

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ops/symptom"
)

// summedSource reports the sum of its messages instead of the ready ones.
type summedSource struct {
	settle.DepthSource
	countsDelayed bool // as a table without leases does; Pulsar does not
	hasAge        bool
}

func (s summedSource) Depth(ctx context.Context, deadLetter string) (settle.Depth, error) {
	d, err := s.DepthSource.Depth(ctx, deadLetter)
	if err != nil {
		return d, err
	}
	sum := settle.Depth{Unsettled: new(*d.Ready + *d.Delayed + *d.InWork)}
	if s.countsDelayed {
		sum.Delayed = d.Delayed
	}
	if s.hasAge {
		sum.Age = d.Age
	}
	return sum, nil
}

func TestAttention_DelayedMessagesAreNoGrowingBacklog(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		source  summedSource
		due     int // messages per delayed one
		workers int
		paused  bool
		growing bool
	}{
		"idle workers":                   {workers: 2},
		"a free worker":                  {workers: 9, due: 1},
		"counted delays":                 {workers: 9, due: 1, source: summedSource{countsDelayed: true}},
		"busy workers":                   {workers: 1, due: 1, growing: true},
		"old messages of a paused queue": {workers: 1, due: 1, paused: true, source: summedSource{hasAge: true}, growing: true},
	} {
		onFakeClock(t, name, func(t *testing.T, f *fleet) {
			c.source.DepthSource = f.queue
			slow := func(context.Context, *settle.Delivery) settle.Outcome {
				time.Sleep(7 * time.Second)
				return settle.Ack()
			}
			r := f.run(New(f.db, Options{Logger: silent}), func(rt *settle.Runtime) *settle.Subscription {
				return rt.Handle(c.source, slow, options(c.workers))
			})
			if c.paused {
				assert.NoError(t, r.Pause(t.Context()))
			}
			for range 90 {
				f.publish(1, settle.Message{Delay: time.Hour})
				f.publish(c.due, settle.Message{})
				f.advance(3 * time.Second)
			}
			state := f.overview(FleetOptions{})
			assert.Equal(t, c.growing, slices.Contains(kinds(state), symptom.Growing), state.Attention)
			assert.Equal(t, c.growing, state.Queues[0].Trend.Growing)
		})
	}
}
