package settleotel_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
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

// measured is a Telemetry whose metrics the test can read.
type measured struct {
	*settleotel.Telemetry
	reader *sdkmetric.ManualReader
}

func newMeasured(t testing.TB) *measured {
	m := &measured{reader: sdkmetric.NewManualReader()}
	var err error
	m.Telemetry, err = settleotel.New(settleotel.Config{MeterProvider: sdkmetric.NewMeterProvider(sdkmetric.WithReader(m.reader))})
	require.NoError(t, err)
	return m
}

// points collects the metrics, keyed by name and attribute values. The value of a histogram is its
// count.
func (m *measured) points(t testing.TB) map[string]float64 {
	var all metricdata.ResourceMetrics
	require.NoError(t, m.reader.Collect(context.Background(), &all))
	points := make(map[string]float64)
	add := func(name string, labels attribute.Set, value float64) {
		var text []string
		for _, a := range labels.ToSlice() {
			if a.Key != "messaging.system.name" {
				text = append(text, a.Value.String())
			}
		}
		points[name+" "+strings.Join(text, " ")] = value
	}
	for _, scope := range all.ScopeMetrics {
		for _, metric := range scope.Metrics {
			switch data := metric.Data.(type) {
			case metricdata.Sum[int64]:
				for _, p := range data.DataPoints {
					add(metric.Name, p.Attributes, float64(p.Value))
				}
			case metricdata.Gauge[int64]:
				for _, p := range data.DataPoints {
					add(metric.Name, p.Attributes, float64(p.Value))
				}
			case metricdata.Gauge[float64]:
				for _, p := range data.DataPoints {
					add(metric.Name, p.Attributes, p.Value)
				}
			case metricdata.Histogram[float64]:
				for _, p := range data.DataPoints {
					add(metric.Name, p.Attributes, float64(p.Count))
				}
			default:
				t.Errorf("%s is a %T", metric.Name, data)
			}
		}
	}
	return points
}

func TestMetrics(t *testing.T) {
	m := newMeasured(t)
	broker := settlemem.Broker{Middleware: m.Publishing()}
	rt := settle.Runtime{Logger: slog.New(slog.DiscardHandler)}
	m.Observe(&rt)
	queue := broker.Queue("orders")
	waiting := make(chan bool, 1)
	release := make(chan bool)
	rt.Handle(queue, func(_ context.Context, d *settle.Delivery) settle.Outcome {
		switch {
		case string(d.Body) == "bad":
			return settle.DeadLetter(errFlaky)
		case string(d.Body) == "slow":
			waiting <- true
			<-release
		case d.Attempt == 1:
			return settle.Retry(errFlaky)
		}
		return settle.Ack()
	}, settle.Options{DeadLetter: "dead"})
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	require.NoError(t, queue.Publish(ctx, settle.Message{Body: []byte("a")}, settle.Message{Body: []byte("b")}))
	require.NoError(t, queue.Publish(ctx, settle.Message{Body: []byte("bad")}))
	broker.FailPublish = func(string, settle.Message) error { return settle.ErrUnroutable }
	require.Error(t, queue.Publish(ctx, settle.Message{}))
	broker.FailPublish = nil
	m.Depth(settle.Place{Broker: "memory", Queue: "outbox"}, func(context.Context) (settle.Depth, error) {
		return settle.Depth{Ready: new(3), Dead: new(1), Age: new(2 * time.Minute)}, nil
	})

	ended := make(chan error, 1)
	go func() { ended <- rt.Run(ctx) }()
	require.NoError(t, queue.WaitEmpty(ctx))
	broker.Sever()
	require.NoError(t, queue.Publish(ctx, settle.Message{Body: []byte("slow")}, settle.Message{Body: []byte("slow")}))
	<-waiting
	got := m.points(t)
	close(release)
	require.NoError(t, queue.WaitEmpty(ctx))
	cancel()
	require.NoError(t, <-ended)

	assert.Positive(t, got["settle.lag orders"])
	assert.LessOrEqual(t, got["settle.lag orders"], 4.0, "only first attempts are measured")
	got["settle.lag orders"] = 1 // the count varies, because several messages can share a millisecond
	want := map[string]float64{
		"messaging.client.sent.messages orders send":                      5,
		"messaging.client.sent.messages unroutable orders send":           1,
		"messaging.client.operation.duration orders send send":            3,
		"messaging.client.operation.duration unroutable orders send send": 1,
		"messaging.client.consumed.messages orders process":               6,
		"messaging.process.duration orders process":                       2,
		"messaging.process.duration _OTHER orders process":                3,
		"settle.lag orders":                          1,
		"settle.handled.messages orders ack":         2,
		"settle.handled.messages orders retry":       2,
		"settle.handled.messages orders dead-letter": 1,
		"settle.handled.messages orders drop":        0,
		"settle.handled.messages orders release":     0,
		"settle.handled.messages orders failed":      0,
		"settle.lost.sessions orders":                1,
		"settle.failed.settlements orders":           0,
		"settle.open.sessions orders":                1,
		"settle.in_work.messages orders":             2,
		"settle.held.messages orders":                0,
		"settle.parked.messages orders":              0,
		"settle.depth orders ready":                  0,
		"settle.depth orders delayed":                0,
		"settle.depth orders in_work":                2,
		"settle.depth orders dead":                   1,
		"settle.age orders":                          0,
		"settle.depth outbox ready":                  3,
		"settle.depth outbox dead":                   1,
		"settle.age outbox":                          120,
	}
	assert.Equal(t, want, got)

	page, err := os.ReadFile("../docs/telemetry.md")
	require.NoError(t, err)
	_, table, _ := strings.Cut(string(page), "\n## Metrics\n")
	documented := make(map[string]bool)
	measured := make(map[string]bool)
	for _, row := range regexp.MustCompile(`(?m)^\|([^|]+)\| (?:counter|histogram|gauge)`).FindAllStringSubmatch(table, -1) {
		for _, name := range regexp.MustCompile("[a-z_.]+[a-z]").FindAllString(row[1], -1) {
			documented[name] = true
		}
	}
	for name := range want {
		measured[strings.Fields(name)[0]] = true
	}
	measured["settle.job.duration"] = true // see jobs_test.go
	assert.Equal(t, measured, documented, "the table in docs/telemetry.md")
}

// The number of series depends only on queues, outcomes and error types, and not on the number or
// content of messages.
func TestLabelsAreBounded(t *testing.T) {
	series := func(n int) []string {
		m := newMeasured(t)
		broker := settlemem.Broker{Middleware: m.Publishing()}
		broker.FailPublish = func(_ string, m settle.Message) error {
			if m.Priority == 1 {
				return fmt.Errorf("cannot take %s", m.ID)
			}
			return nil
		}
		rt := settle.Runtime{Logger: slog.New(slog.DiscardHandler)}
		m.Observe(&rt)
		queue := broker.Queue("q")
		rt.Handle(queue, func(_ context.Context, d *settle.Delivery) settle.Outcome {
			return settle.DeadLetter(errors.New("no " + d.ID))
		}, settle.Options{DeadLetter: "dead"})
		for i := range n {
			text := fmt.Sprint("unique-", i)
			one := settle.Message{ID: text, Key: text, Body: []byte(text), Headers: settle.Headers{"h": text}}
			require.NoError(t, queue.Publish(t.Context(), one))
			one.To = "to-" + text
			require.NoError(t, queue.Publish(t.Context(), one))
			one.Priority = 1
			require.Error(t, queue.Publish(t.Context(), one))
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		ended := make(chan error, 1)
		go func() { ended <- rt.Run(ctx) }()
		require.NoError(t, queue.WaitEmpty(ctx))
		cancel()
		require.NoError(t, <-ended) // the last message is now counted
		var names []string
		for name := range m.points(t) {
			assert.NotContains(t, name, "unique")
			names = append(names, name)
		}
		slices.Sort(names)
		return names
	}
	assert.Equal(t, series(1), series(50))

	m := newMeasured(t)
	publish := m.Publishing()[0](func(context.Context, settle.Place, []settle.Message) error { return nil })
	for i := range 3000 {
		require.NoError(t, publish(t.Context(), settle.Place{Broker: "rabbitmq", Queue: fmt.Sprint("reply-", i)}, make([]settle.Message, 1)))
	}
	assert.LessOrEqual(t, len(m.points(t)), 2100, "two metrics for at most 1,000 queues")
}
