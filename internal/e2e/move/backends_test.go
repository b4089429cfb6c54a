// Package move runs the manual's first job on every backend, and checks docs/moving-to-a-broker.md.
package move

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"log/slog"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/kafka"
	"github.com/settlemq/settle/pulsar"
	"github.com/settlemq/settle/rabbit"
	"github.com/settlemq/settle/sqlq/schedule"
	"github.com/settlemq/settle/sqlq/sqlite"
)

// queue is a queue of a table, or the result of a broker's Jobs.
type queue interface {
	settle.Source
	settle.Publisher
	schedule.Target
}

// jobsFunc is the Jobs method of one client of a broker.
type jobsFunc func(name string) queue

// clientOption changes the settings that the clients of all brokers have.
type clientOption func(*clientSettings)

type clientSettings struct {
	logger     *slog.Logger
	middleware []settle.PublishMiddleware
	close      *func(context.Context) error // receives the client's Close
}

func through(m settle.PublishMiddleware) clientOption {
	return func(s *clientSettings) { s.middleware = append(s.middleware, m) }
}

func settingsOf(t *testing.T, options []clientOption) clientSettings {
	s := clientSettings{logger: logger(t), close: new(func(context.Context) error)}
	for _, option := range options {
		option(&s)
	}
	return s
}

// brokers has, by the column of the manual's table, a function that returns a new client.
var brokers = map[string]func(*testing.T, ...clientOption) jobsFunc{
	"RabbitMQ": func(t *testing.T, options ...clientOption) jobsFunc {
		s := settingsOf(t, options)
		broker, err := rabbit.New(rabbit.Config{URLs: services.URLs(t, services.Rabbit), Logger: s.logger, Middleware: s.middleware})
		require.NoError(t, err)
		closeLater(t, broker)
		*s.close = broker.Close
		return func(name string) queue { return broker.Jobs(name) }
	},
	"Kafka": func(t *testing.T, options ...clientOption) jobsFunc {
		s := settingsOf(t, options)
		broker := openKafka(t, kafka.Config{Brokers: services.URLs(t, services.Kafka), Logger: s.logger, Middleware: s.middleware})
		*s.close = broker.Close
		return func(name string) queue { return broker.Jobs(name, name) }
	},
	"Pulsar": func(t *testing.T, options ...clientOption) jobsFunc {
		s := settingsOf(t, options)
		broker := openPulsar(t, pulsar.Config{Token: services.PulsarToken(t), Logger: s.logger, Middleware: s.middleware})
		*s.close = broker.Close
		return func(name string) queue { return broker.Jobs(name, "mailer") }
	},
}

// onEveryBroker runs a test for each key of brokers.
func onEveryBroker(t *testing.T, test func(t *testing.T, broker string)) {
	for broker := range brokers {
		t.Run(broker, func(t *testing.T) {
			t.Parallel()
			test(t, broker)
		})
	}
}

func closeLater(t *testing.T, broker interface{ Close(context.Context) error }) {
	t.Cleanup(func() { assert.NoError(t, broker.Close(context.Background())) })
}

func openRabbit(t *testing.T, url string) *rabbit.Broker {
	broker, err := rabbit.New(rabbit.Config{URLs: []string{url}, Logger: logger(t)})
	require.NoError(t, err)
	closeLater(t, broker)
	return broker
}

func openKafka(t *testing.T, c kafka.Config) *kafka.Broker {
	c.OperationTimeout = time.Minute
	c.Logger = cmp.Or(c.Logger, logger(t))
	broker, err := kafka.New(c)
	require.NoError(t, err)
	closeLater(t, broker)
	return broker
}

func openPulsar(t *testing.T, c pulsar.Config) *pulsar.Broker {
	c.URL = services.URL(t, services.Pulsar)
	c.OperationTimeout = time.Minute
	broker, err := pulsar.New(c)
	require.NoError(t, err)
	closeLater(t, broker)
	return broker
}

func kafkaAdmin(t *testing.T) *kadm.Client {
	admin, err := kadm.NewOptClient(kgo.SeedBrokers(services.URLs(t, services.Kafka)...), kgo.MetadataMinAge(20*time.Millisecond))
	require.NoError(t, err)
	t.Cleanup(admin.Close)
	return admin
}

// newName returns the name of a queue that the broker does not have, and deletes its objects afterwards.
func newName(t *testing.T, broker string) string {
	name := "emails-" + rand.Text()
	switch broker {
	case "RabbitMQ":
		url := services.URL(t, services.Rabbit)
		topology, err := openRabbit(t, url).Jobs(name).Topology(settle.Options{MaxCrashes: 1, DeadLetter: name + ".dead"})
		require.NoError(t, err)
		declared.Store(&topology, url)
	case "Kafka":
		admin := kafkaAdmin(t)
		own := name + "." + name
		t.Cleanup(func() {
			if _, err := admin.DeleteTopics(context.Background(), name, own+".retry", own+".redrive", own+".checkpoints", own+".dead"); err != nil {
				t.Log("the topics remain:", err)
			}
		})
	case "Pulsar":
		services.URL(t, services.Pulsar)
		name = services.PulsarTopic(name)
		t.Cleanup(func() {
			for _, suffix := range []string{"", "-mailer-retry", "-mailer-dead", "-mailer-dead-crashes"} {
				_, _ = services.CallPulsar(t, services.Pulsar, http.MethodDelete, "persistent/"+name+suffix+"?force=true", nil) // it may not exist
			}
		})
	}
	return name
}

// declared has the RabbitMQ objects of all tests: a *rabbit.Topology as the key, and its server's URL.
// Deleting a quorum queue right after its declaration can stop dead-lettering on the whole server.
var declared sync.Map

func TestMain(m *testing.M) {
	m.Run()
	for topology, url := range declared.Range {
		if err := deleteTopology(url.(string), topology.(*rabbit.Topology)); err != nil {
			fmt.Println("queues remain:", err)
		}
	}
}

func deleteTopology(url string, topology *rabbit.Topology) error {
	conn, err := amqp.Dial(url)
	if err != nil {
		return err
	}
	defer conn.Close()
	channel, err := conn.Channel()
	if err != nil {
		return err
	}
	for _, q := range topology.Queues {
		if _, err := channel.QueueDelete(q.Name, false, false, false); err != nil {
			return err
		}
	}
	for _, e := range topology.Exchanges {
		if err := channel.ExchangeDelete(e.Name, false, false); err != nil {
			return err
		}
	}
	return nil
}

func logger(t *testing.T) *slog.Logger {
	return slog.New(slog.NewTextHandler(t.Output(), &slog.HandlerOptions{Level: slog.LevelWarn}))
}

func patience() time.Duration { return services.Patience(2 * time.Minute) }

func newBase(t *testing.T) *app.Base {
	a := app.NewWithoutDB(app.Config{Logger: logger(t)})
	a.Runtime.StartTimeout = patience()
	return a
}

func openSQLite(t *testing.T) *sqlite.DB {
	db, err := sqlite.Open(sqltest.NewDatabase(t, sqltest.SQLite), sqlite.Options{BusyTimeout: time.Minute})
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, db.Close()) })
	return db
}

// run runs the app until the test ends, and returns once it is consuming.
func run(t *testing.T, a *app.Base) {
	var running sync.WaitGroup
	running.Go(func() { assert.NoError(t, a.Run(t.Context())) })
	t.Cleanup(running.Wait)
	for _, sub := range a.Runtime.Subscriptions() {
		require.NoError(t, sub.WaitOpen(t.Context()))
	}
}

func await(t *testing.T, what string, done func() bool) {
	t.Helper()
	deadline := time.After(patience())
	ticks := time.Tick(50 * time.Millisecond)
	for !done() {
		select {
		case <-ticks:
		case <-deadline:
			require.FailNow(t, "timed out", "waiting for %s", what)
		}
	}
}

// journal lists what handlers have done.
type journal struct {
	mu      sync.Mutex // guards entries
	entries []string
}

func (j *journal) add(entry string) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.entries = append(j.entries, entry)
}

// index returns the position of the first entry with the prefix, or -1.
func (j *journal) index(prefix string) int {
	j.mu.Lock()
	defer j.mu.Unlock()
	for i, entry := range j.entries {
		if strings.HasPrefix(entry, prefix) {
			return i
		}
	}
	return -1
}

func (j *journal) has(prefix string) bool { return j.index(prefix) >= 0 }

func (j *journal) await(t *testing.T, prefix string) {
	t.Helper()
	await(t, prefix, func() bool { return j.has(prefix) })
}

// recipients makes the app's handler of Welcome note each recipient.
func recipients(a *app.Base) *journal {
	seen := new(journal)
	Welcome.Work(a.Router, func(_ context.Context, e Email, _ *settle.Delivery) error {
		seen.add(e.To)
		return nil
	})
	return seen
}

// find returns the dead letter of a recipient, or nil.
func find(letters []*deadletter.Letter, to string) *deadletter.Letter {
	for _, letter := range letters {
		if strings.Contains(string(letter.Message.Body), `"`+to+`"`) {
			return letter
		}
	}
	return nil
}

// awaitDead returns all dead letters once they include that of a recipient.
func awaitDead(t *testing.T, dead deadletter.Queue, to string) (letters []*deadletter.Letter) {
	t.Helper()
	await(t, "the dead letter of "+to, func() bool {
		var err error
		if letters, _, err = deadletter.List(t.Context(), dead, deadletter.Query{}); err != nil {
			t.Log("cannot list the dead letters yet:", err)
		}
		return err == nil && find(letters, to) != nil
	})
	return letters
}

// redriveUntil redrives until the journal has an entry. A broker may not have requeued a listed dead letter yet.
func redriveUntil(t *testing.T, dead deadletter.Queue, filter deadletter.Filter, seen *journal, entry string) {
	t.Helper()
	await(t, entry, func() bool {
		if _, err := deadletter.Redrive(t.Context(), dead, filter, deadletter.Options{}); err != nil {
			t.Log("cannot redrive yet:", err)
		}
		return seen.has(entry)
	})
}
