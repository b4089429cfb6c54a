package rabbit

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"strings"
	"sync"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/testkit/services"
)

// This file has the helpers that connect tests to real servers.

// patience is how long a test waits for an expected event before it fails.
var patience = services.Patience(20 * time.Second)

// eachServer runs a test on the newest server, and in the long suite also on the oldest.
func eachServer(t *testing.T, test func(t *testing.T, url string)) {
	for _, s := range []services.Service{services.Rabbit, services.Rabbit310} {
		t.Run(string(s), func(t *testing.T) {
			if s == services.Rabbit310 {
				services.TestAll(t)
			}
			test(t, services.URL(t, s))
		})
	}
}

// olderServers leaves the older versions to make check. make test does not start them.
var olderServers = services.Tiers{string(services.Rabbit40): services.Extended, string(services.Rabbit310): services.Extended}

// eachVersion runs a test on the newest and the oldest server. It is for behaviour that differs
// between them.
func eachVersion(t *testing.T, test func(t *testing.T, url string)) {
	for _, s := range []services.Service{services.Rabbit, services.Rabbit310} {
		t.Run(string(s), func(t *testing.T) {
			olderServers.Declare(t, string(s))
			test(t, services.URL(t, s))
		})
	}
}

// within returns a context that times out after patience.
func within(t testing.TB) context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	t.Cleanup(cancel)
	return ctx
}

// testBroker returns a Broker that is closed when the test ends, and its log. change may be nil.
func testBroker(t testing.TB, url string, change func(*Config)) (*Broker, *logBuffer) {
	t.Helper()
	log := new(logBuffer)
	config := Config{URLs: []string{url}, Name: t.Name(), Logger: slog.New(slog.NewTextHandler(log, nil))}
	if change != nil {
		change(&config)
	}
	b, err := New(config)
	require.NoError(t, err)
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), patience)
		defer cancel()
		assert.NoError(t, b.Close(ctx), "the Broker closes cleanly")
	})
	return b, log
}

// logBuffer is a log destination that is safe for concurrent use.
type logBuffer struct {
	mu   sync.Mutex // guards text
	text bytes.Buffer
}

func (l *logBuffer) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(p)
}

func (l *logBuffer) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.String()
}

// rawChannel returns a plain amqp091 channel on a new connection.
func rawChannel(t testing.TB, url string) *amqp.Channel {
	t.Helper()
	conn, err := amqp.Dial(url)
	require.NoError(t, err)
	t.Cleanup(func() { conn.Close() })
	ch, err := conn.Channel()
	require.NoError(t, err)
	return ch
}

// unique returns a name that no other test uses. The queue or exchange with that name is deleted
// when the test ends.
func unique(t testing.TB, url, name string) string {
	t.Helper()
	// The server cuts a reply at 255 bytes, including the queue's name and the virtual host.
	full := fmt.Sprintf("settle-test.%.20s.%s.%d", strings.ReplaceAll(t.Name(), "/", "."), name, time.Now().UnixNano())
	removeByName(t, url, full)
	return full
}

// removeByName deletes the queue and the exchange of that name when the test ends. It dials only then,
// so the server may restart in between.
func removeByName(t testing.TB, url, name string) {
	t.Cleanup(func() {
		conn, err := amqp.Dial(url)
		if err != nil {
			return
		}
		defer conn.Close()
		if ch, err := conn.Channel(); err == nil {
			_, _ = ch.QueueDelete(name, false, false, false)
			_ = ch.ExchangeDelete(name, false, false)
		}
	})
}

// rawQueue declares a uniquely named queue. It is a classic queue unless args set another type.
func rawQueue(t testing.TB, url string, args amqp.Table) (string, *amqp.Channel) {
	t.Helper()
	ch := rawChannel(t, url)
	name := unique(t, url, "q")
	_, err := ch.QueueDeclare(name, true, false, false, false, args)
	require.NoError(t, err)
	return name, ch
}

// drain takes n messages from a queue. It fails the test if they do not arrive in time.
func drain(t testing.TB, ch *amqp.Channel, queue string, n int) []amqp.Delivery {
	t.Helper()
	var got []amqp.Delivery
	for deadline := time.Now().Add(patience); len(got) < n; {
		d, ok, err := ch.Get(queue, true)
		require.NoError(t, err)
		switch {
		case ok:
			got = append(got, d)
		case time.Now().After(deadline):
			require.Failf(t, "messages are missing", "queue %s had %d of %d", queue, len(got), n)
		default:
			time.Sleep(5 * time.Millisecond)
		}
	}
	return got
}

// ready returns the number of ready messages in a queue. Like a walk, it checks a slow zero again.
func ready(t testing.TB, ch *amqp.Channel, queue string) int {
	t.Helper()
	w := &walk{deadLetters: &deadLetters{queue: queue}}
	q, err := w.state(context.Background(), func(_ context.Context, request func(*amqp.Channel) error) error {
		return request(ch)
	})
	require.NoError(t, err)
	return q.Messages
}

// eventually waits for a condition.
func eventually(t testing.TB, condition func() bool, what string) {
	t.Helper()
	require.Eventually(t, condition, patience, 5*time.Millisecond, what)
}

// unusedAddr returns a loopback address that nothing listens on.
func unusedAddr(t testing.TB) string {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer l.Close()
	return l.Addr().String()
}

// sideArguments returns args, and for the wait queue of queue also the route that leads back to it.
func sideArguments(queue, side string, args amqp.Table) amqp.Table {
	if side != queue+waitSuffix {
		return args
	}
	all := amqp.Table{"x-dead-letter-exchange": "", "x-dead-letter-routing-key": queue}
	maps.Copy(all, args)
	return all
}
