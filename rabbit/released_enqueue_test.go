package rabbit

import (
	"context"
	"log/slog"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/job"
)

// A release prepared the queue and enqueued "expired", "plain" and "options". No consumer has run.
// It also left "delayed" in a delay level of a second, and "later" in one of over two hours.
func TestReleasedJobs_RunEnqueuedJobs(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	url := services.URL(t, services.Rabbit)
	queue := restoreReleased(t, url, "e234b5ce")
	source := newBroker(t, url).Jobs(queue)
	a := app.NewWithoutDB(app.Config{Logger: slog.New(slog.DiscardHandler)})
	a.Runtime.StartTimeout = patience
	sub := a.Consume(source, 1, a.Router.Handler())
	var ran []string
	job.Define[string]("task").Work(a.Router, func(ctx context.Context, name string, d *settle.Delivery) error {
		ran = append(ran, name)
		assert.Equal(t, 1, d.Attempt, name)
		assert.Equal(t, name == "options", d.Final, "the AttemptLimit of %s", name)
		if name == "options" {
			assert.Equal(t, "id-options", d.ID)
			assert.Equal(t, "key-options", d.Key)
			assert.Equal(t, "müller", d.Headers["tenant"])
			deadline, _ := ctx.Deadline()
			assert.WithinDuration(t, time.Now().Add(90*time.Minute), deadline, 30*time.Minute, "TimeLimit")
		}
		return nil
	})
	require.NoError(t, a.Prepare(t.Context(), source))

	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	defer running.Wait()
	defer cancel()
	running.Go(func() { assert.NoError(t, a.Run(ctx)) })
	eventually(t, func() bool { return sub.Status().Counts.Ack >= 3 }, "the jobs that are due have run")
	eventually(t, func() bool {
		depth, err := source.Depth(t.Context(), queue+".dead")
		return err == nil && assert.ObjectsAreEqual(new(1), depth.Dead)
	}, "the expired job is dead-lettered")
	awaitDelayed(t, source, 1)
	cancel()
	running.Wait()
	assert.ElementsMatch(t, []string{"plain", "options", "delayed"}, ran)
}
