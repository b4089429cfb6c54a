package settleotel_test

import (
	"context"
	"log/slog"
	"os"
	"os/exec"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.opentelemetry.io/otel"
	sdkmetric "go.opentelemetry.io/otel/sdk/metric"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/settleotel"
)

// The global providers are used even if they are set after New and Observe. They are process-wide,
// so the test runs in a child process.
func TestGlobalProviders(t *testing.T) {
	const inherited = "SETTLE_TEST_GLOBAL"
	if os.Getenv(inherited) == "" {
		child := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^TestGlobalProviders$")
		child.Env = append(os.Environ(), inherited+"=1")
		said, err := child.CombinedOutput()
		require.NoError(t, err, "%s", said)
		return
	}
	tel, err := settleotel.New(settleotel.Config{})
	require.NoError(t, err)
	all := &traced{Telemetry: tel, spans: tracetest.NewInMemoryExporter()}
	all.broker.Middleware = all.Publishing()
	all.rt.Logger = slog.New(slog.DiscardHandler)
	all.Observe(&all.rt)
	queue := all.broker.Queue("q")
	all.rt.Handle(queue, func(context.Context, *settle.Delivery) settle.Outcome { return settle.Ack() }, settle.Options{})

	m := &measured{Telemetry: tel, reader: sdkmetric.NewManualReader()}
	otel.SetTracerProvider(sdktrace.NewTracerProvider(sdktrace.WithSyncer(all.spans)))
	otel.SetMeterProvider(sdkmetric.NewMeterProvider(sdkmetric.WithReader(m.reader)))
	require.NoError(t, queue.Publish(t.Context(), settle.Message{}))
	all.run(t, "q")
	sent := all.named(t, "send q")[0]
	processed := all.named(t, "process q")[0]
	assert.Equal(t, sent.SpanContext.SpanID(), processed.Parent.SpanID())
	assert.EqualValues(t, 1, m.points(t)["settle.handled.messages q ack"])
	assert.EqualValues(t, 1, m.points(t)["messaging.process.duration q process"])
}
