package settleotel_test

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	sdkmetric "go.opentelemetry.io/otel/sdk/metric"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/settlemem"
	"github.com/settlemq/settle/settleotel"
)

func ack(context.Context, *settle.Delivery) settle.Outcome { return settle.Ack() }

func TestMetrics_ManyQueuesKeepAStableSetOfSeries(t *testing.T) {
	for name, c := range map[string]struct{ maxQueues, sdkLimit, own, warnings int }{
		"default limits": {0, 2000, 300, 1},
		"raised limits":  {500, 3500, 500, 0},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var log strings.Builder
				m := &measured{reader: sdkmetric.NewManualReader()}
				var err error
				m.Telemetry, err = settleotel.New(settleotel.Config{
					MeterProvider: sdkmetric.NewMeterProvider(sdkmetric.WithReader(m.reader), sdkmetric.WithCardinalityLimit(c.sdkLimit)),
					MaxQueues:     c.maxQueues, Logger: slog.New(slog.NewTextHandler(&log, nil)),
				})
				require.NoError(t, err)
				var broker settlemem.Broker
				rt := settle.Runtime{Logger: slog.New(slog.DiscardHandler)}
				m.Observe(&rt)
				for i := range 500 {
					queue := broker.Queue(fmt.Sprint("q", i))
					require.NoError(t, queue.Publish(t.Context(), settle.Message{}))
					rt.Handle(queue, ack, settle.Options{})
				}
				go func() { assert.NoError(t, rt.Run(t.Context())) }()
				synctest.Wait()
				first := m.points(t)
				second := m.points(t)
				require.NoError(t, rt.Shutdown(t.Context()))

				assert.Equal(t, slices.Sorted(maps.Keys(first)), slices.Sorted(maps.Keys(second)))
				for i := range c.own {
					require.Contains(t, first, fmt.Sprintf("settle.handled.messages q%d dead-letter", i))
				}
				assert.EqualValues(t, 500-c.own, first["settle.handled.messages _OTHER ack"])
				assert.EqualValues(t, 500-c.own, first["messaging.client.consumed.messages _OTHER process"])
				assert.Equal(t, c.warnings, strings.Count(log.String(), "Config.MaxQueues"))
			})
		})
	}
}

// onServer is a queue with a server address.
type onServer struct{ *settlemem.Queue }

func (onServer) Server() settle.Server { return settle.Server{Address: "db.example", Port: 5432} }

func TestServer_IsInSpansAndMetrics(t *testing.T) {
	all := newTraced(t, settleotel.Config{})
	m := newMeasured(t)
	m.Observe(&all.rt)
	all.broker.Middleware = append(all.broker.Middleware, m.Publishing()...)
	queue := onServer{all.broker.Queue("orders")}
	all.rt.Handle(queue, ack, settle.Options{})
	require.NoError(t, queue.Publish(settle.WithServer(t.Context(), queue.Server()), settle.Message{}))
	all.run(t, "orders")

	for _, name := range []string{"send orders", "process orders", "ack orders"} {
		got := attributes(all.named(t, name)[0])
		assert.Equal(t, "db.example:5432", got["server.address"]+":"+got["server.port"], name)
	}
	points := m.points(t)
	assert.EqualValues(t, 1, points["messaging.client.sent.messages orders send db.example 5432"])
	assert.EqualValues(t, 1, points["settle.handled.messages orders db.example 5432 ack"])
}
