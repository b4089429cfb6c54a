package control

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle"
)

func TestCount_ReportsDiscardedDeadLettersAsDrops(t *testing.T) {
	t.Parallel()
	onFakeClock(t, "sqlite", func(t *testing.T, f *fleet) {
		reject := func(context.Context, *settle.Delivery) settle.Outcome {
			return settle.DeadLetter(errors.New("malformed"))
		}
		f.start(reject, settle.Options{DeadLetter: settle.NoDeadLetter})
		f.publish(20, settle.Message{})
		f.advance(15 * time.Second)
		queue := f.overview(FleetOptions{}).Queues[0]
		assert.EqualValues(t, 20, queue.Recent.Dropped)
		assert.Zero(t, queue.Recent.DeadLettered)
	})
}
