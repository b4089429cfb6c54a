package pulsar

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	client "github.com/apache/pulsar-client-go/pulsar"
	"github.com/apache/pulsar-client-go/pulsar/log"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/pulsar/internal/clientlib"
)

// server gives a test direct access to a real broker, through the admin HTTP API and a plain
// client. It bypasses the code under test.
type server struct {
	t       testing.TB
	url     string
	service services.Service
	token   string
	raw     client.Client
}

// serverOf returns a server for a test service.
func serverOf(t testing.TB, s services.Service) *server {
	t.Helper()
	v := &server{t: t, url: services.URL(t, s), service: s}
	if s == services.Pulsar {
		v.token = services.PulsarToken(t)
	}
	options := client.ClientOptions{
		URL: v.url, Logger: log.DefaultNopLogger(), MetricsRegisterer: prometheus.NewRegistry(), OperationTimeout: services.Patience(10 * time.Second),
	}
	if v.token != "" {
		options.Authentication = client.NewAuthenticationToken(v.token)
	}
	raw, err := client.NewClient(options)
	require.NoError(t, err)
	t.Cleanup(raw.Close)
	v.raw = raw
	return v
}

// quiet discards all log records.
var quiet = slog.New(slog.DiscardHandler)

// config returns the Config that connects to the server.
func (v *server) config() Config {
	return Config{URL: v.url, Token: v.token, Logger: quiet}
}

// broker returns a new Broker that is closed when the test ends.
func (v *server) broker(change ...func(*Config)) *Broker {
	v.t.Helper()
	config := v.config()
	for _, f := range change {
		f(&config)
	}
	b, err := New(config)
	require.NoError(v.t, err)
	v.t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), services.Patience(30*time.Second))
		defer cancel()
		require.NoError(v.t, b.Close(ctx))
	})
	return b
}

// call sends a request to the admin API.
func (v *server) call(method, path string, body any) ([]byte, error) {
	return services.CallPulsar(v.t, v.service, method, path, body)
}

// do is like call, but fails the test on an error.
func (v *server) do(method, path string, body any) []byte {
	v.t.Helper()
	answer, err := v.call(method, path, body)
	require.NoError(v.t, err)
	return answer
}

// path returns a topic's path in the admin API.
func path(topic string) string {
	name, _ := fullName(topic)
	return strings.Replace(name, "://", "/", 1)
}

var names atomic.Int64

// newName returns a unique topic name.
func newName() string { return fmt.Sprintf("settle-test-%d-%d", time.Now().UnixNano(), names.Add(1)) }

// topic creates a topic that is deleted when the test ends. With 0 partitions it is
// non-partitioned. The subscription is created too, unless its name is empty.
func (v *server) topic(partitions int, subscription string) string {
	v.t.Helper()
	name := newName()
	if partitions > 0 {
		v.do(http.MethodPut, path(name)+"/partitions", partitions)
	} else {
		v.do(http.MethodPut, path(name), nil)
	}
	if subscription != "" {
		v.do(http.MethodPut, path(name)+"/subscription/"+subscription, map[string]any{"ledgerId": -1, "entryId": -1, "partitionIndex": -1})
	}
	v.t.Cleanup(func() { v.remove(name, partitions) })
	return name
}

// remove force-deletes a topic, even if clients are connected.
func (v *server) remove(name string, partitions int) {
	suffix := "?force=true"
	if partitions > 0 {
		suffix = "/partitions?force=true"
	}
	_, _ = v.call(http.MethodDelete, path(name)+suffix, nil) // it may be gone already
}

// stats holds the topic statistics that tests check.
type stats struct {
	Subscriptions map[string]struct {
		MsgBacklog      int
		UnackedMessages int
		Consumers       []struct{ ConsumerName string }
	}
	Publishers   []struct{ ProducerName string }
	MsgInCounter int
}

func (v *server) stats(name string, partitions int) (s stats, err error) {
	answer, err := v.call(http.MethodGet, path(name)+statsOf(partitions), nil)
	if err == nil {
		err = json.Unmarshal(answer, &s)
	}
	return s, err
}

func statsOf(partitions int) string {
	if partitions > 0 {
		return "/partitioned-stats"
	}
	return "/stats"
}

// statsText returns a topic's statistics as JSON, or the text of the error.
func (v *server) statsText(name string, partitions int) string {
	answer, err := v.call(http.MethodGet, path(name)+statsOf(partitions), nil)
	if err != nil {
		return err.Error()
	}
	return string(answer)
}

// publishBatch publishes the names as exactly one batch. A Publisher's timer could split the batch.
func (v *server) publishBatch(topic string, names []string) {
	v.t.Helper()
	p, err := v.raw.CreateProducer(client.ProducerOptions{Topic: topic, BatchingMaxPublishDelay: clientlib.Never, SendTimeout: -1})
	require.NoError(v.t, err)
	defer p.Close()
	answers := make(chan error, len(names))
	for _, name := range names {
		p.SendAsync(testContext(v.t), &client.ProducerMessage{Payload: []byte(name)}, func(_ client.MessageID, _ *client.ProducerMessage, err error) { answers <- err })
	}
	require.NoError(v.t, p.FlushWithCtx(testContext(v.t)))
	for range names {
		require.NoError(v.t, receive(v.t, answers))
	}
}

// unload makes the broker close and reload a topic, which disconnects its clients.
func (v *server) unload(name string) {
	v.t.Helper()
	v.do(http.MethodPut, path(name)+"/unload", nil)
}

// fill exceeds the backlog quota of a topic, and returns a function that removes the quota. Emptying
// the topic would not last: later messages can fill it again before the broker's next check.
func (v *server) fill(topic, policy string) (lift func()) {
	v.do(http.MethodPut, path(topic)+"/subscription/other", map[string]any{"ledgerId": -1, "entryId": -1, "partitionIndex": -1})
	v.sendRaw(topic, &client.ProducerMessage{Payload: make([]byte, 20_000)})
	v.do(http.MethodPost, path(topic)+"/backlogQuota?backlogQuotaType=destination_storage", map[string]any{"limitSize": 10_000, "limitTime": -1, "policy": policy})
	await(v.t, "the backlog quota did not take effect", func() bool {
		v.unload(topic)
		p, err := v.raw.CreateProducer(client.ProducerOptions{Topic: topic, SendTimeout: -1})
		if err == nil {
			p.Close()
		}
		return classify(err, permProduce).blocked || policy == "consumer_backlog_eviction"
	})
	return func() {
		v.do(http.MethodDelete, path(topic)+"/backlogQuota?backlogQuotaType=destination_storage", nil)
	}
}

// await polls cond until it is true. After a timeout, it fails the test with the given message.
func await(t testing.TB, what string, cond func() bool) {
	t.Helper()
	awaitFor(t, services.Patience(time.Minute), what, cond)
}

func awaitFor(t testing.TB, most time.Duration, what string, cond func() bool) {
	t.Helper()
	deadline := time.Now().Add(most)
	for pause := time.Millisecond; !cond(); pause = min(2*pause, 50*time.Millisecond) {
		if time.Now().After(deadline) {
			require.Fail(t, "timed out", "%s after %v", what, most)
		}
		time.Sleep(pause)
	}
}

// readAll reads every message of a topic from the beginning.
func (v *server) readAll(topic string) ([]client.Message, error) {
	reader, err := v.raw.CreateReader(client.ReaderOptions{Topic: topic, StartMessageID: client.EarliestMessageID()})
	if err != nil {
		return nil, err
	}
	defer reader.Close()
	var all []client.Message
	for reader.HasNext() {
		ctx, cancel := context.WithTimeout(context.Background(), services.Patience(10*time.Second))
		m, err := reader.Next(ctx)
		cancel()
		if err != nil {
			return all, err
		}
		all = append(all, m)
	}
	return all, nil
}
