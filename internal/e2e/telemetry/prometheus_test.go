//go:build !basic

package telemetry_test

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	exporter "go.opentelemetry.io/otel/exporters/prometheus"
	sdkmetric "go.opentelemetry.io/otel/sdk/metric"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ops/symptom"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/util/ctxtime"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/settlemem"
	"github.com/settlemq/settle/settleotel"
)

// A real Prometheus scrapes a service that has every kind of failure. Every dashboard query must
// return data, and every alert must fire, but none for a healthy or exempt queue.
func TestDashboardAndAlerts(t *testing.T) {
	services.TestAll(t)
	server := monitor{t: t, url: services.URL(t, services.Prometheus), files: services.PrometheusFiles(t), job: fmt.Sprintf("settleotel-%d", os.Getpid())}

	registry := prometheus.NewRegistry()
	export, err := exporter.New(exporter.WithRegisterer(registry))
	require.NoError(t, err)
	tel, err := settleotel.New(settleotel.Config{MeterProvider: sdkmetric.NewMeterProvider(sdkmetric.WithReader(export))})
	require.NoError(t, err)
	metrics := httptest.NewServer(promhttp.HandlerFor(registry, promhttp.HandlerOpts{}))
	t.Cleanup(metrics.Close)
	injectFailures := startFaultyService(t, tel)
	startSymptoms(t, tel)
	registry.MustRegister(prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: "process_start_time_seconds"}, func() float64 {
		return float64(time.Now().Unix()) // as if the process restarted between scrapes
	}))

	// Shorten each alert's "for" duration, so that it fires within the test.
	rules, err := os.ReadFile("../../../docs/prometheus/settle.yaml")
	require.NoError(t, err)
	server.put("yaml", regexp.MustCompile(`(?m)^( +for:) .*$`).ReplaceAllString(string(rules), "$1 1s"))
	server.put("json", fmt.Sprintf(`[{"targets": [%q], "labels": {"job": %q}}]`, metrics.Listener.Addr(), server.job))
	server.reload()
	server.await("an increase is seen from the second scrape on", func() bool {
		return server.value(fmt.Sprintf(`count_over_time(settle_handled_messages_total{job=%q, settle_outcome="dead-letter"}[1m]) >= 2`, server.job))
	})
	injectFailures()

	for _, query := range queries(t) {
		query = strings.NewReplacer("$job", server.job, "$__rate_interval", "1m").Replace(query)
		server.await(query, func() bool { return server.value(query) })
	}
	for _, alert := range regexp.MustCompile(`- alert: (\w+)`).FindAllStringSubmatch(string(rules), -1) {
		server.await(alert[1], func() bool {
			return server.value(fmt.Sprintf(`ALERTS{alertname=%q, alertstate="firing", job=%q}`, alert[1], server.job))
		})
	}
	for _, queue := range []string{"exempt", "limited", "import", "long"} {
		labels := fmt.Sprintf("job=%q, messaging_destination_name=%q", server.job, queue)
		server.await(queue+" is scraped", func() bool { return server.value("count_over_time(settle_age_seconds{" + labels + "}[5m]) > 5") })
		server.await(queue+" has no alert", func() bool { return !server.value("ALERTS{" + labels + "}") })
		assert.False(t, server.value("last_over_time(settle_symptoms{"+labels+"}[5m])"), queue)
	}
}

// The alert for a stopped consumer fires when no process is left to report it, and the dashboard
// lists a service that only publishes.
func TestMonitoring_CoversStoppedAndPublishOnlyServices(t *testing.T) {
	services.TestAll(t)
	server := monitor{t: t, url: services.URL(t, services.Prometheus), files: services.PrometheusFiles(t), job: fmt.Sprintf("stopped-%d", os.Getpid())}
	var series atomic.Value
	series.Store(`settle_open_sessions{messaging_destination_name="orders"} 1`)
	metrics := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "text/plain; version=0.0.4")
		if r.URL.Path == "/publisher" {
			fmt.Fprintln(w, "messaging_client_sent_messages_total 1")
			return
		}
		fmt.Fprintln(w, series.Load())
	}))
	t.Cleanup(metrics.Close)
	rules, err := os.ReadFile("../../../docs/prometheus/settle.yaml")
	require.NoError(t, err)
	server.put("yaml", regexp.MustCompile(`(?m)^( +for:) .*$`).ReplaceAllString(string(rules), "$1 1s"))
	server.put("json", fmt.Sprintf(`[{"targets": [%[1]q], "labels": {"job": "%[2]s"}},
		{"targets": [%[1]q], "labels": {"job": "%[2]s-publisher", "__metrics_path__": "/publisher"}}]`, metrics.Listener.Addr(), server.job))
	server.reload()
	server.await("the consumer is scraped", func() bool { return server.value(fmt.Sprintf("settle_open_sessions{job=%q}", server.job)) })
	alert := fmt.Sprintf(`ALERTS{alertname="SettleNotConsuming", job=%q}`, server.job)
	assert.False(t, server.value(alert))
	series.Store("")
	server.await(alert, func() bool { return server.value(alert) })

	board, err := os.ReadFile("../../../docs/grafana/settle.json")
	require.NoError(t, err)
	selector := regexp.MustCompile(`label_values\((.+), job\)`).FindStringSubmatch(strings.ReplaceAll(string(board), `\"`, `"`))[1]
	listed := fmt.Sprintf(`count by (job) (%s) and on (job) up{job="%s-publisher"}`, selector, server.job)
	server.await(listed, func() bool { return server.value(listed) })
}

var refund = job.Define[int]("refund.issue")

// startFaultyService runs a service until the test ends. It returns a function that triggers the
// failures.
func startFaultyService(t *testing.T, tel *settleotel.Telemetry) func() {
	refused := func(_ *settle.Delivery, v settle.Verdict) error {
		if v.Action == settle.ActionDrop {
			return &settle.RefusedError{Reason: "a limit"}
		}
		return nil
	}
	broker := settlemem.Broker{Middleware: tel.Publishing(), FailSettle: refused}
	broker.FailPublish = func(_ string, m settle.Message) error {
		if m.ID == "lost" {
			return settle.ErrUnroutable
		}
		return nil
	}
	rt := settle.Runtime{Logger: slog.New(slog.DiscardHandler)}
	tel.Observe(&rt)
	queue := broker.Queue("orders")
	orders := rt.Handle(queue, func(_ context.Context, d *settle.Delivery) settle.Outcome {
		switch string(d.Body) {
		case "bad":
			return settle.DeadLetter(errFlaky)
		case "parked":
			return settle.Drop(nil)
		case "later":
			return settle.RetryAfter(time.Hour, errFlaky)
		}
		return settle.Ack()
	}, settle.Options{DeadLetter: "orders.dead"})
	router := job.NewRouter()
	refund.Handle(router, func(context.Context, int, *settle.Delivery) settle.Outcome {
		return settle.RetryAfter(time.Second, errFlaky) // a rate needs a count that keeps rising
	})
	refunds := broker.Queue("refunds")
	rt.Handle(refunds, router.Handler(), settle.Options{})
	paused := rt.Handle(broker.Queue("paused"), func(context.Context, *settle.Delivery) settle.Outcome { return settle.Ack() }, settle.Options{})
	tel.Depth(settle.Place{Broker: "postgres", Queue: "outbox"}, func(context.Context) (settle.Depth, error) {
		return settle.Depth{Ready: new(5), Age: new(time.Hour)}, nil
	})
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan error, 1)
	go func() { ended <- rt.Run(ctx) }()
	t.Cleanup(func() {
		cancel()
		<-ended // some messages stay unsettled
	})
	require.Eventually(t, func() bool { return rt.Ready() == nil }, time.Minute, time.Millisecond)
	return func() {
		require.NoError(t, paused.Pause(ctx))
		for range 5 {
			before := orders.Status().Since
			broker.Sever()
			require.Eventually(t, func() bool {
				now := orders.Status()
				return now.State == settle.StateOpen && now.Since != before
			}, time.Minute, time.Millisecond)
		}
		_, err := refund.Enqueue(ctx, refunds, 7)
		require.NoError(t, err)
		require.Error(t, queue.Publish(ctx, settle.Message{ID: "lost"}))
		for _, body := range []string{"good", "bad", "parked", "later"} {
			require.NoError(t, queue.Publish(ctx, settle.Message{Body: []byte(body)}))
		}
	}
}

// startSymptoms runs queues and services with symptoms, and healthy ones that resemble them.
func startSymptoms(t *testing.T, tel *settleotel.Telemetry) {
	rt := &settle.Runtime{Logger: slog.New(slog.DiscardHandler), Attention: settle.Attention{After: 2 * time.Second}}
	tel.Observe(rt)
	var broker settlemem.Broker
	filled := func(b *settlemem.Broker, name string, n int) *settlemem.Queue {
		require.NoError(t, b.Queue(name).Publish(t.Context(), make([]settle.Message, n)...))
		return b.Queue(name)
	}
	takes := func(d time.Duration) settle.Handler {
		return func(context.Context, *settle.Delivery) settle.Outcome {
			ctxtime.Sleep(t.Context(), d)
			return settle.Ack()
		}
	}
	fail := func(context.Context, *settle.Delivery) settle.Outcome {
		return settle.RetryAfter(time.Second, errFlaky)
	}
	rt.Handle(filled(&broker, "hung", 2), takes(time.Hour), settle.Options{Timeout: time.Second})
	rt.Handle(filled(&broker, "failing", 1), fail, settle.Options{})
	rt.Handle(withCrashes(t, filled(&broker, "crashing", 2), 2, 4), takes(0), settle.Options{MaxAttempts: 1, MaxCrashes: 1, DeadLetter: "dead"})
	rt.Add(failingService{})

	rt.Handle(oldQueue{filled(&broker, "exempt", 10)}, fail, settle.Options{MaxAttempts: 5, DeadLetter: "dead", Attention: settle.Attention{Disabled: true}})
	rt.Handle(oldQueue{filled(&broker, "limited", 10)}, takes(0), settle.Options{Rate: settle.Rate{PerSecond: .001}})
	rt.Handle(oldQueue{filled(&broker, "import", 10_000)}, takes(50*time.Millisecond), settle.Options{})
	rt.Handle(filled(&broker, "long", 2), takes(time.Hour), settle.Options{Timeout: time.Hour})
	ended := make(chan error, 1)
	go func() { ended <- rt.Run(t.Context()) }()
	t.Cleanup(func() { assert.NoError(t, <-ended) })
}

// withCrashes leaves the first messages of q as crashed processes do, each with one of the counts.
func withCrashes(t *testing.T, q *settlemem.Queue, counts ...int) *settlemem.Queue {
	c, err := q.Open(t.Context(), settle.Registration{MaxCrashes: 1, Notify: func(settle.Notice) {}})
	require.NoError(t, err)
	for _, n := range counts {
		var got [1]*settle.Delivery
		_, err := c.Receive(t.Context(), got[:])
		require.NoError(t, err)
		require.NoError(t, c.Traits().StoreCrashes(t.Context(), got[0], n))
	}
	require.NoError(t, c.Close(t.Context()))
	return q
}

// oldQueue is a queue whose messages were published an hour earlier.
type oldQueue struct{ *settlemem.Queue }

func (q oldQueue) Depth(ctx context.Context, deadLetter string) (settle.Depth, error) {
	d, err := q.Queue.Depth(ctx, deadLetter)
	if err == nil {
		*d.Age += time.Hour
	}
	return d, err
}

// failingService reports an error and a stalled batch.
type failingService struct{}

func (failingService) Name() string { return "batches" }

func (s failingService) Serve(ctx context.Context, report func(error)) error {
	report(errFlaky)
	symptom.NewReporter(ctx).Set(symptom.Finding{Kind: symptom.Batch, Source: s.Name(), Name: "payroll", Since: time.Now()})
	<-ctx.Done()
	return nil
}

// queries returns the PromQL queries of the dashboard.
func queries(t *testing.T) (all []string) {
	text, err := os.ReadFile("../../../docs/grafana/settle.json")
	require.NoError(t, err)
	var board struct {
		Panels []struct{ Targets []struct{ Expr string } }
	}
	require.NoError(t, json.Unmarshal(text, &board))
	for _, p := range board.Panels {
		for _, target := range p.Targets {
			all = append(all, target.Expr)
		}
	}
	require.NotEmpty(t, all)
	return all
}

// monitor is one test's client for the Prometheus server.
type monitor struct {
	t               *testing.T
	url, files, job string
}

// put writes a rule or target file for the server, and removes it when the test ends.
func (m *monitor) put(kind, text string) {
	file := filepath.Join(m.files, m.job+"."+kind)
	require.NoError(m.t, os.WriteFile(file, []byte(text), 0o644))
	m.t.Cleanup(func() {
		assert.NoError(m.t, os.Remove(file))
		m.reload()
	})
}

func (m *monitor) reload() {
	response, err := http.Post(m.url+"/-/reload", "", nil)
	require.NoError(m.t, err)
	defer response.Body.Close()
	require.Equal(m.t, http.StatusOK, response.StatusCode, "Prometheus rejected the rules: see its log")
}

// value reports whether a query returns anything.
func (m *monitor) value(query string) bool {
	response, err := http.Get(m.url + "/api/v1/query?query=" + url.QueryEscape(query))
	require.NoError(m.t, err)
	defer response.Body.Close()
	var answer struct {
		Error string
		Data  struct{ Result []any }
	}
	require.NoError(m.t, json.NewDecoder(response.Body).Decode(&answer))
	require.Empty(m.t, answer.Error, query)
	return len(answer.Data.Result) > 0
}

func (m *monitor) await(what string, holds func() bool) {
	m.t.Helper()
	require.Eventually(m.t, holds, time.Minute, 100*time.Millisecond, what)
}
