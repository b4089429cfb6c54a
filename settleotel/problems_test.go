package settleotel_test

import (
	"context"
	"log/slog"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.opentelemetry.io/otel/attribute"
	sdkmetric "go.opentelemetry.io/otel/sdk/metric"
	"go.opentelemetry.io/otel/sdk/metric/metricdata"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/settlemem"
	"github.com/settlemq/settle/settleotel"
)

func TestProblems_AreCountedByKindQueueAndSeverity(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		reader := sdkmetric.NewManualReader()
		tel, err := settleotel.New(settleotel.Config{MeterProvider: sdkmetric.NewMeterProvider(sdkmetric.WithReader(reader))})
		require.NoError(t, err)
		rt := &settle.Runtime{Logger: slog.New(slog.DiscardHandler)}
		tel.Observe(rt)
		broker := &settlemem.Broker{Delay: settle.DelayBySource}
		fail := func(context.Context, *settle.Delivery) settle.Outcome {
			return settle.RetryAfter(time.Minute, assert.AnError)
		}
		rt.Handle(broker.Queue("orders"), fail, settle.Options{})
		emails := rt.Handle(broker.Queue("emails"), fail, settle.Options{})
		require.NoError(t, broker.Queue("orders").Publish(t.Context(), settle.Message{Type: "charge"}, settle.Message{Type: "refund"}))
		var running sync.WaitGroup
		running.Go(func() { assert.NoError(t, rt.Run(t.Context())) })
		t.Cleanup(running.Wait)
		time.Sleep(5 * time.Minute)
		require.NoError(t, emails.Pause(t.Context()))
		synctest.Wait()

		var collected metricdata.ResourceMetrics
		require.NoError(t, reader.Collect(t.Context(), &collected))
		series := make(map[string]int64)
		for _, m := range collected.ScopeMetrics[0].Metrics {
			if m.Name == "settle.problems" {
				for _, p := range m.Data.(metricdata.Gauge[int64]).DataPoints {
					series[p.Attributes.Encoded(attribute.DefaultEncoder())] = p.Value
				}
			}
		}
		assert.Equal(t, map[string]int64{
			"settle.kind=failing-jobs,settle.queue=orders,settle.severity=urgent": 2,
			"settle.kind=paused,settle.queue=emails,settle.severity=warning":      1,
		}, series)
	})
}

// An alert on any value of settle.symptoms must not fire for jobs that poll.
func TestSymptoms_OmitInfo(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		reader := sdkmetric.NewManualReader()
		tel, err := settleotel.New(settleotel.Config{MeterProvider: sdkmetric.NewMeterProvider(sdkmetric.WithReader(reader))})
		require.NoError(t, err)
		rt := &settle.Runtime{Logger: slog.New(slog.DiscardHandler)}
		tel.Observe(rt)
		polls := (&settlemem.Broker{Delay: settle.DelayBySource}).Queue("polls")
		rt.Handle(polls, func(context.Context, *settle.Delivery) settle.Outcome { return settle.Snooze(30 * time.Second) }, settle.Options{})
		require.NoError(t, polls.Publish(t.Context(), settle.Message{ID: "a"}, settle.Message{ID: "b"}, settle.Message{ID: "c"}))
		var running sync.WaitGroup
		running.Go(func() { assert.NoError(t, rt.Run(t.Context())) })
		t.Cleanup(running.Wait)
		time.Sleep(5 * time.Minute)
		synctest.Wait()

		var collected metricdata.ResourceMetrics
		require.NoError(t, reader.Collect(t.Context(), &collected))
		var names []string
		for _, m := range collected.ScopeMetrics[0].Metrics {
			names = append(names, m.Name)
		}
		assert.Contains(t, names, "settle.problems")
		assert.NotContains(t, names, "settle.symptoms")
	})
}
