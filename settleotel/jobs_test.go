package settleotel_test

import (
	"context"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/settleotel"
)

func TestJobType_IsInSpansAndOnlyDefinedOnesInMetrics(t *testing.T) {
	all := newTraced(t, settleotel.Config{})
	m := newMeasured(t)
	m.Observe(&all.rt)
	queue := all.broker.Queue("jobs")
	_, err := job.Define[int]("resize").Enqueue(t.Context(), queue, 1)
	require.NoError(t, err)
	require.NoError(t, queue.Publish(t.Context(), settle.Message{Type: "user input"}))
	all.rt.Handle(queue, func(_ context.Context, d *settle.Delivery) settle.Outcome {
		if d.Snoozes == 0 {
			return settle.Snooze(0)
		}
		return settle.Ack()
	}, settle.Options{})
	all.run(t, "jobs")

	for _, name := range []string{"send jobs", "process jobs", "snooze jobs"} {
		assert.Equal(t, "resize", attributes(all.named(t, name)[0])["settle.type"], name)
		assert.Equal(t, "user input", attributes(all.named(t, name)[1])["settle.type"], name)
	}
	points := m.points(t)
	jobs := map[string]float64{}
	for series, n := range points {
		if labels, ok := strings.CutPrefix(series, "settle.job.duration "); ok {
			jobs[labels] = n
		}
	}
	assert.Equal(t, map[string]float64{"jobs snooze resize": 1, "jobs ack resize": 1}, jobs)
	assert.EqualValues(t, 2, points["settle.handled.messages jobs snooze"])
}
