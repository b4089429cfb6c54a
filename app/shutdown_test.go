package app_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/settlemem"
)

// slowService takes this long to stop.
type slowService time.Duration

func (slowService) Name() string { return "exporter" }

func (s slowService) Serve(ctx context.Context, report func(error)) error {
	report(nil)
	<-ctx.Done()
	time.Sleep(time.Duration(s))
	return nil
}

// shutDown returns the records about a shutdown that waits for a handler and a service, on a fake clock.
func shutDown(t *testing.T, handler, service time.Duration) []string {
	var log logLines
	synctest.Test(t, func(t *testing.T) {
		var broker settlemem.Broker
		a := app.NewWithoutDB(app.Config{Logger: log.logger()})
		a.Consume(broker.Queue("idle"), 1, ack)
		a.Consume(broker.Queue("orders"), 1, func(context.Context, *settle.Delivery) settle.Outcome {
			time.Sleep(handler)
			return settle.Ack()
		})
		a.Runtime.Add(slowService(service))
		require.NoError(t, broker.Queue("orders").Publish(t.Context(), settle.Message{ID: "7", Type: "order.ship"}))
		stop := start(t, a.Run)
		synctest.Wait()
		stop()
	})
	return log.with("shutdown is waiting")
}

func TestShutdown_LogsWhatItWaitsFor(t *testing.T) {
	lines := shutDown(t, 3*time.Second, 8*time.Second)
	require.Len(t, lines, 2)
	assert.Regexp(t, `level=INFO .* handlers=1 jobs="order.ship 7" queues=.*orders.* services=exporter drain_timeout=15s`, lines[0])
	assert.NotContains(t, lines[0], "idle")
	assert.Contains(t, lines[1], "handlers=0 services=exporter drain_timeout=15s")
}

func TestShutdown_IsSilentIfFast(t *testing.T) {
	assert.Empty(t, shutDown(t, 100*time.Millisecond, 100*time.Millisecond))
}
