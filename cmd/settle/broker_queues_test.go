package main

import (
	"bufio"
	"context"
	"html"
	"io"
	"log/slog"
	"net/http"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ops/symptom"
	"github.com/settlemq/settle/internal/testkit/faults"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/sqlite"
)

// eachBroker is like eachServer, for RabbitMQ, Pulsar and Kafka.
func eachBroker(t *testing.T, test func(t *testing.T, flags []string, queue string, q source)) {
	t.Run("rabbit", func(t *testing.T) {
		t.Parallel()
		onRabbit(t, services.URL(t, services.Rabbit), test)
	})
	t.Run("pulsar", func(t *testing.T) {
		t.Parallel()
		onPulsar(t, services.URL(t, services.Pulsar), services.PulsarToken(t), test)
	})
	t.Run("kafka", func(t *testing.T) {
		t.Parallel()
		address, topic, q := onKafka(t)
		test(t, []string{"-url", "kafka://" + address, "-subscription", topic}, topic, q)
	})
}

// connectionFlags drops the final -table or -subscription.
func connectionFlags(flags []string) []string { return flags[:max(len(flags)-2, 2)] }

// consumedSource returns the source inside q, with its optional interfaces.
func consumedSource(q source) settle.Source {
	if both, ok := q.(struct {
		settle.Source
		settle.Publisher
	}); ok {
		return both.Source
	}
	return q
}

// reportOnce runs a worker until it has reported to a new control table, and returns that table's flags.
func reportOnce(t *testing.T, source settle.Source, dead string) []string {
	path := filepath.Join(t.TempDir(), "control.db")
	db, err := sqlite.Open(path, sqlite.Options{})
	require.NoError(t, err)
	defer db.Close()
	ctl := control.New(db, control.Options{})
	require.NoError(t, ctl.CreateTable(t.Context()))
	rt := &settle.Runtime{Control: ctl, Logger: slog.New(slog.DiscardHandler)}
	rt.Handle(source, func(context.Context, *settle.Delivery) settle.Outcome { return settle.Ack() }, settle.Options{MaxAttempts: 3, DeadLetter: dead})
	done := make(chan error, 1)
	go func() { done <- rt.Run(t.Context()) }()
	require.Eventually(t, func() bool {
		f, _ := ctl.Fleet(t.Context(), control.FleetOptions{})
		return len(done) > 0 || len(f.Queues) > 0 && f.Queues[0].Backlog != nil
	}, deadline, 10*time.Millisecond)
	require.NoError(t, rt.Shutdown(t.Context()))
	require.NoError(t, <-done)
	return []string{"-control-url", "sqlite:" + path}
}

// startUI runs settle ui until stop is called, and returns the link that it prints.
func startUI(t *testing.T, args ...string) (link string, stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	printed, out := io.Pipe()
	code := make(chan int, 1)
	go func() {
		defer out.Close()
		code <- (&shell{out: out, errs: t.Output()}).run(ctx, append([]string{"settle", "ui", "-listen", "127.0.0.1:0"}, args...))
	}()
	link, err := bufio.NewReader(printed).ReadString('\n')
	require.NoError(t, err)
	return strings.TrimSpace(link), func() {
		cancel()
		assert.Zero(t, <-code)
	}
}

// serveUI is like startUI, and opens the link. get returns a page, or the text of an error.
func serveUI(t *testing.T, args ...string) (get func(address string) string, stop func()) {
	link, stop := startUI(t, args...)
	c := newUIClient(t)
	c.send(http.MethodGet, link+"&asset=icon.svg")
	home, _, _ := strings.Cut(link, "?")
	return func(address string) string {
		response, err := c.Get(home + html.UnescapeString(address))
		if err != nil {
			return err.Error()
		}
		defer response.Body.Close()
		body, _ := io.ReadAll(response.Body)
		return string(body)
	}, stop
}

// The worker records a backlog of 0 and stops. Seven messages arrive after that.
func TestStatusAndUI_ReadTheBrokerWhileAllConsumersAreDown(t *testing.T) {
	t.Parallel()
	eachBroker(t, func(t *testing.T, flags []string, queue string, q source) {
		seedDeadLetters(t, q, queue+deadSuffix, "card declined")
		withControl := reportOnce(t, consumedSource(q), queue+deadSuffix)
		began := time.Now().Add(-time.Millisecond)
		for range 7 { // Pulsar would count a batch as one
			require.NoError(t, q.Publish(t.Context(), settle.Message{Body: []byte("waiting")}))
		}
		name := control.NameOf(q)
		broker := q.Place().Broker
		connection := connectionFlags(flags)
		status := func(args ...[]string) callResult {
			return call(t, "", append([]string{"status", "-check", "-json"}, slices.Concat(args...)...)...)
		}
		ways := [][]string{slices.Concat(connection, withControl), slices.Concat(connection, []string{name})}
		if broker == kindKafka {
			ways = append(ways, flags)
		}
		patience := services.Patience(20 * time.Second) // counts lag, and pages and ages have time limits
		for i, args := range ways {
			get, stop := serveUI(t, append([]string{"-read-only"}, args...)...)
			assert.EventuallyWithT(t, func(t *assert.CollectT) {
				overview := get("")
				assert.Regexp(t, `>\s*7\b`, overview)
				if broker != kindPulsar || i == 0 {
					assert.Contains(t, overview, `<li class="no-workers">`)
				}
				if broker == kindKafka {
					assert.Contains(t, overview, `data-label="Ready">7`)
					assert.Regexp(t, `data-label="Oldest">\d`, overview)
				}
				assert.Contains(t, get(regexp.MustCompile(`\?[^"]*state=dead[^"]*`).FindString(overview)), "card declined")
			}, patience, 50*time.Millisecond)
			stop()
			assert.EventuallyWithT(t, func(c *assert.CollectT) {
				a := status(args)
				require.Empty(c, strings.TrimPrefix(a.errs, "settle: something needs attention\n"))
				printed := decodeAll[printedStatus](t, a.out)[0]
				require.Len(c, printed.Queues, 1)
				row := printed.Queues[0]
				assert.Equal(c, []any{name, new(7), new(1)}, []any{row.Queue, row.Backlog, row.Dead})
				assert.Equal(c, i > 0, len(printed.Unchecked) > 0, printed.Unchecked)
				if broker != "rabbitmq" {
					assert.Positive(c, row.Age)
					assert.Less(c, row.Age, time.Since(began).Seconds(), "not the age of the finished message")
				}
				if broker == kindPulsar && i > 0 {
					assert.Contains(c, a.out, "the consumers of "+name)
					assert.Equal(c, exitAttention, status([]string{"-max-age", "1ms"}, args).code)
					return
				}
				require.Equal(c, exitAttention, a.code)
				assert.Equal(c, symptom.NoWorkers, printed.Attention[0].Kind)
			}, patience, 50*time.Millisecond)
		}
		assert.Nil(t, decodeAll[printedStatus](t, status(withControl).out)[0].Queues[0].Backlog, "the recorded backlog is old")
		assert.Contains(t, call(t, "", append(withControl, "status")...).errs, "which was 0 at")
		for range 2 { // the first call does not create it
			assert.Equal(t, exitUsage, status(connection, []string{"no-" + name}).code)
		}
		line := faults.Proxy(t, connection[1])
		line.Refuse()
		unreachable := slices.Concat([]string{"-url", line.URL()}, connection[2:], withControl)
		outage := status(unreachable)
		assert.Equal(t, exitAttention, outage.code, outage)
		printed := decodeAll[printedStatus](t, outage.out)[0]
		assert.Nil(t, printed.Queues[0].Backlog)
		assert.Contains(t, outage.out, "The broker cannot be read.")
		assert.Zero(t, call(t, "", append([]string{"status"}, unreachable...)...).code, "without -check")
		assert.Equal(t, exitFailed, status(unreachable, []string{name}).code, "a named queue must be readable")
	})
}

func TestStatus_AcceptsABacklogThatHasAConsumer(t *testing.T) {
	t.Parallel()
	eachBroker(t, func(t *testing.T, flags []string, queue string, q source) {
		release := make(chan struct{})
		rt := &settle.Runtime{Logger: slog.New(slog.DiscardHandler)}
		sub := rt.Handle(q, func(context.Context, *settle.Delivery) settle.Outcome {
			<-release
			return settle.Ack()
		}, settle.Options{Workers: 1, Prefetch: 1, MaxAttempts: 3, DeadLetter: queue + deadSuffix})
		done := make(chan error, 1)
		go func() { done <- rt.Run(t.Context()) }()
		require.Eventually(t, func() bool { return rt.Ready() == nil }, deadline, time.Millisecond)
		require.NoError(t, q.Publish(t.Context(), slices.Repeat([]settle.Message{{Body: []byte("slow")}}, 20)...))
		require.Eventually(t, func() bool { return sub.Status().InWork > 0 }, deadline, time.Millisecond)
		out := mustCall(t, slices.Concat(flags, []string{"status", "-check", "-json", queue})...)
		assert.Positive(t, *decodeAll[printedStatus](t, out)[0].Queues[0].Backlog)
		close(release)
		require.NoError(t, rt.Shutdown(t.Context()))
		require.NoError(t, <-done)
	})
}
