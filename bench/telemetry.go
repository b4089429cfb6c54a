package main

import (
	"context"
	"fmt"
	"log/slog"
	"runtime"
	"time"

	"github.com/riverqueue/river/rivertype"
	"github.com/riverqueue/rivercontrib/otelriver"
	"go.opentelemetry.io/otel/metric"
	nometrics "go.opentelemetry.io/otel/metric/noop"
	sdkmetric "go.opentelemetry.io/otel/sdk/metric"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/trace"
	notraces "go.opentelemetry.io/otel/trace/noop"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/settlemem"
	"github.com/settlemq/settle/settleotel"
)

var telemetryPart = part{name: "telemetry", extras: []extra{{"a message in memory", telemetryCost}}}

const (
	observed        = 200_000 // messages per run
	telemetryRounds = 5
)

// providers are the OpenTelemetry providers of a service.
type providers struct {
	name   string
	meters metric.MeterProvider
	traces trace.TracerProvider
}

// telemetryCost measures the overhead of OpenTelemetry per message, with an empty handler.
func telemetryCost(ctx context.Context, w *sheet, scale int) error {
	n := observed / scale
	fmt.Fprintf(w, "The cost of OpenTelemetry per message: settleotel around the runtime on the in-memory broker, and otelriver's middleware around an empty function. "+
		"Spans are sampled but not exported. Messages per run: %s. Rounds: %d.\n\n", thousands(float64(n)), telemetryRounds)
	measures := func() metric.MeterProvider {
		return sdkmetric.NewMeterProvider(sdkmetric.WithReader(sdkmetric.NewManualReader()))
	}
	ways := []providers{
		{"no SDK", nometrics.NewMeterProvider(), notraces.NewTracerProvider()},
		{"metrics", measures(), notraces.NewTracerProvider()},
		{"metrics and traces", measures(), sdktrace.NewTracerProvider()},
	}
	type contender struct {
		name string
		// prepare sets up a run of n messages. It is not timed.
		prepare func(ctx context.Context, n int) (run func() error, err error)
		base    int // the index of the row that this one is compared with
	}
	all := []contender{{"settle without telemetry", observedRun(nil), 0}, {"an empty function", workedRun(nil), 1}}
	for _, p := range ways {
		tel, err := settleotel.New(settleotel.Config{MeterProvider: p.meters, TracerProvider: p.traces})
		if err != nil {
			return err
		}
		all = append(all, contender{"settleotel, " + p.name, observedRun(tel), 0})
	}
	for _, p := range ways {
		all = append(all, contender{"otelriver, " + p.name, workedRun(otelriver.NewMiddleware(&otelriver.MiddlewareConfig{
			MeterProvider: p.meters, TracerProvider: p.traces, EnableTracePropagation: true, EnableSemanticMetrics: true,
		})), 1})
	}

	times := make([][]time.Duration, len(all))
	allocs := make([]float64, len(all))
	for round := range telemetryRounds + 1 { // the first warms up
		for i, one := range all {
			run, err := one.prepare(ctx, n)
			if err != nil {
				return fmt.Errorf("%s: %w", one.name, err)
			}
			runtime.GC()
			var before, after runtime.MemStats
			runtime.ReadMemStats(&before)
			start := time.Now()
			if err := run(); err != nil {
				return fmt.Errorf("%s: %w", one.name, err)
			}
			took := time.Since(start)
			runtime.ReadMemStats(&after)
			if round > 0 {
				times[i] = append(times[i], took/time.Duration(n))
				allocs[i] = float64(after.Mallocs-before.Mallocs) / float64(n)
			}
		}
	}
	rows := [][]string{{"setup", "time/message", "added time", "added allocations"}}
	for i, one := range all {
		w.keepTimes(one.name, "a message", times[i]...)
		w.keep(one.name, "allocations", allocs[i])
		rows = append(rows, []string{one.name, medianOf(times[i]).String(), (medianOf(times[i]) - medianOf(times[one.base])).String(), fmt.Sprintf("%.1f", allocs[i]-allocs[one.base])})
	}
	table(w, rows)
	return nil
}

// observedRun prepares runs in which a runtime handles the messages.
func observedRun(tel *settleotel.Telemetry) func(context.Context, int) (func() error, error) {
	return func(ctx context.Context, n int) (func() error, error) {
		queue := new(settlemem.Broker).Queue("bench")
		if err := fill(ctx, queue, n); err != nil {
			return nil, err
		}
		rt := &settle.Runtime{Logger: slog.New(slog.DiscardHandler)}
		if tel != nil {
			tel.Observe(rt)
		}
		rt.Handle(queue, func(context.Context, *settle.Delivery) settle.Outcome { return settle.Ack() }, settle.Options{})
		return func() error {
			running, cancel := context.WithCancel(ctx)
			defer cancel()
			ended := make(chan error, 1)
			go func() { ended <- rt.Run(running) }()
			if err := queue.WaitEmpty(ctx); err != nil {
				return err
			}
			cancel()
			return <-ended
		}, nil
	}
}

// workedRun prepares runs that call River's middleware for each job.
func workedRun(m *otelriver.Middleware) func(context.Context, int) (func() error, error) {
	job := &rivertype.JobRow{Kind: "bench", Queue: "default", Attempt: 1}
	work := func(context.Context) error { return nil }
	return func(ctx context.Context, n int) (func() error, error) {
		return func() (err error) {
			for i := 0; i < n && err == nil; i++ {
				if m == nil {
					err = work(ctx)
				} else {
					err = m.Work(ctx, job, work)
				}
			}
			return err
		}, nil
	}
}
