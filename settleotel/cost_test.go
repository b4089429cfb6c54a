package settleotel_test

import (
	"context"
	"log/slog"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	sdkmetric "go.opentelemetry.io/otel/sdk/metric"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/settlemem"
	"github.com/settlemq/settle/settleotel"
)

// BenchmarkDelivery measures one message from receive to settle on the in-memory broker. Compare
// its three cases: without this package, with it but no SDK, and with metrics only.
func BenchmarkDelivery(b *testing.B) {
	for name, observe := range setups(b) {
		b.Run(name, func(b *testing.B) {
			b.ReportAllocs()
			b.ResetTimer()
			deliver(b, b.N, observe, b.ResetTimer)
		})
	}
}

// setups returns the telemetry configurations to compare, by name.
func setups(t testing.TB) map[string]func(*settle.Runtime) {
	noSDK, err := settleotel.New(settleotel.Config{})
	require.NoError(t, err)
	metrics, err := settleotel.New(settleotel.Config{MeterProvider: sdkmetric.NewMeterProvider(sdkmetric.WithReader(sdkmetric.NewManualReader()))})
	require.NoError(t, err)
	return map[string]func(*settle.Runtime){"without": func(*settle.Runtime) {}, "no-sdk": noSDK.Observe, "metrics": metrics.Observe}
}

// deliver publishes n messages, calls begin, and runs a runtime until all are handled.
func deliver(t testing.TB, n int, observe func(*settle.Runtime), begin func()) {
	var broker settlemem.Broker
	queue := broker.Queue("bench")
	for range n {
		require.NoError(t, queue.Publish(context.Background(), settle.Message{}))
	}
	rt := settle.Runtime{Logger: slog.New(slog.DiscardHandler)}
	observe(&rt)
	var left atomic.Int64
	left.Store(int64(n))
	rt.Handle(queue, func(context.Context, *settle.Delivery) settle.Outcome {
		left.Add(-1)
		return settle.Ack()
	}, settle.Options{})
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Minute)
	defer cancel()
	ended := make(chan error, 1)
	begin()
	go func() { ended <- rt.Run(ctx) }()
	require.NoError(t, queue.WaitEmpty(ctx))
	assert.Zero(t, left.Load())
	cancel()
	require.NoError(t, <-ended)
}

// Telemetry adds no allocation per delivery without an SDK, or with metrics only.
func TestNoAllocations(t *testing.T) {
	const n = 20_000
	configs := setups(t)
	allocated := func(way string) float64 {
		return testing.AllocsPerRun(1, func() { deliver(t, n, configs[way], func() {}) }) / n
	}
	without := allocated("without")
	assert.InDelta(t, without, allocated("no-sdk"), 0.05)
	assert.InDelta(t, without, allocated("metrics"), 0.05)
}
