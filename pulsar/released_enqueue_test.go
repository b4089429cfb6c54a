package pulsar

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

// A release prepared the topic and enqueued "expired", "plain" and "options". No consumer has run.
func TestReleasedJobs_RunEnqueuedJobs(t *testing.T) {
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := v.restoreReleasedJobs("e234b5ce")
	source := v.broker().Jobs(topic, "billing")
	for _, created := range []string{source.RetryTopic, source.DeadLetterName(), source.DeadLetterName() + "-crashes"} {
		t.Cleanup(func() { v.remove(created, 0) })
	}
	a := app.NewWithoutDB(app.Config{Logger: slog.New(slog.DiscardHandler)})
	a.Runtime.StartTimeout = services.Patience(time.Minute)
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
	await(t, "the jobs are not settled", func() bool {
		counts := sub.Status().Counts
		return counts.Ack+counts.Drop+counts.DeadLetter >= 3
	})
	cancel()
	running.Wait()
	assert.ElementsMatch(t, []string{"plain", "options"}, ran)
}
