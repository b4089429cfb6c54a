//go:build !basic

package programs

import (
	"context"
	"crypto/rand"
	"fmt"
	"net/http"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/kafka"
	"github.com/settlemq/settle/pulsar"
	"github.com/settlemq/settle/rabbit"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/mysql"
	"github.com/settlemq/settle/sqlq/postgres"
	"github.com/settlemq/settle/sqlq/sqlite"
)

// backend is the test's access to the queue of one program.
type backend struct {
	args      []string // for the harness
	publisher settle.Publisher
	dead      deadletter.Queue // under the name that the manual gives
}

func body(name string) string { return fmt.Sprintf(`{"Name":%q}`, name) }

func (b backend) publish(t *testing.T, names ...string) {
	var messages []settle.Message
	for _, name := range names {
		messages = append(messages, settle.Message{Type: "email.welcome", Body: []byte(body(name))})
	}
	ctx, cancel := context.WithTimeout(t.Context(), services.Patience(time.Minute))
	defer cancel()
	require.NoError(t, b.publisher.Publish(ctx, messages...))
}

func openPostgres(t *testing.T) backend {
	dsn := sqltest.NewDatabase(t, sqltest.Postgres)
	db, err := postgres.Open(dsn, postgres.Options{})
	require.NoError(t, err)
	return tableBackend(t, "postgres", dsn, db)
}

func openMySQL(t *testing.T, kind string) backend {
	dsn := sqltest.NewDatabase(t, kind)
	db, err := mysql.Open(dsn, mysql.Options{})
	require.NoError(t, err)
	return tableBackend(t, "mysql", dsn, db)
}

func openSQLite(t *testing.T) backend {
	path := sqltest.NewDatabase(t, sqltest.SQLite)
	db, err := sqlite.Open(path, sqlite.Options{BusyTimeout: time.Minute})
	require.NoError(t, err)
	return tableBackend(t, "sqlite", path, db)
}

type database interface {
	Database() *engine.Database
	Close() error
}

// tableBackend leaves the database empty, because the program creates its tables.
func tableBackend(t *testing.T, program, address string, db database) backend {
	t.Cleanup(func() { assert.NoError(t, db.Close()) })
	emails := engine.NewQueue(db.Database(), sqlq.Jobs("jobs", "emails"))
	return backend{
		args:      []string{"-program", program, "-address", address},
		publisher: emails,
		dead:      emails.DeadLetters("emails.dead"),
	}
}

// openRabbit declares a quorum queue as another service would, with no dead-letter exchange.
func openRabbit(t *testing.T) backend {
	url := services.URL(t, services.Rabbit)
	queue := "orders-" + rand.Text()
	broker, err := rabbit.New(rabbit.Config{URLs: []string{url}})
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, broker.Close(context.Background())) })
	topology, err := broker.Jobs(queue).Topology(settle.Options{MaxAttempts: 25, MaxCrashes: 3, DeadLetter: queue + ".dead"})
	require.NoError(t, err)

	conn, err := amqp.Dial(url)
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, conn.Close()) })
	channel, err := conn.Channel()
	require.NoError(t, err)
	_, err = channel.QueueDeclare(queue, true, false, false, false, amqp.Table{"x-queue-type": "quorum"})
	require.NoError(t, err)
	t.Cleanup(func() {
		for _, q := range topology.Queues {
			_, err := channel.QueueDelete(q.Name, false, false, false)
			assert.NoError(t, err)
		}
		for _, e := range topology.Exchanges {
			assert.NoError(t, channel.ExchangeDelete(e.Name, false, false))
		}
	})
	return backend{
		args:      []string{"-program", "rabbit", "-address", url, "-queue", queue},
		publisher: &rabbit.Publisher{Broker: broker, RoutingKey: queue},
		dead:      broker.DeadLetters(queue + ".dead"),
	}
}

// openKafka creates only the consumed topic. The group has the topic's name.
func openKafka(t *testing.T) backend {
	address := services.URLs(t, services.Kafka)[0]
	topic := "orders-" + rand.Text()
	prefix := topic + "." + topic
	admin, err := kadm.NewOptClient(kgo.SeedBrokers(address), kgo.MetadataMinAge(20*time.Millisecond))
	require.NoError(t, err)
	t.Cleanup(admin.Close)
	_, err = admin.CreateTopic(t.Context(), 2, -1, nil, topic)
	require.NoError(t, err)
	t.Cleanup(func() {
		if _, err := admin.DeleteTopics(context.Background(), topic, prefix+".retry", prefix+".redrive", prefix+".checkpoints", prefix+".dead"); err != nil {
			t.Log("the topics remain:", err)
		}
	})
	require.Eventually(t, func() bool {
		ends, err := admin.ListEndOffsets(t.Context(), topic)
		return err == nil && ends.Error() == nil && len(ends) == 1
	}, services.Patience(time.Minute), 50*time.Millisecond, "the topic has no leaders")

	broker, err := kafka.New(kafka.Config{Brokers: []string{address}, OperationTimeout: time.Minute})
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, broker.Close(context.Background())) })
	return backend{
		args:      []string{"-program", "kafka", "-address", address, "-queue", topic},
		publisher: &kafka.Publisher{Broker: broker, Topic: topic},
		dead:      broker.DeadLetters(prefix + ".dead"),
	}
}

// cleanUpTopics deletes the Pulsar topics with these suffixes when the test ends.
func cleanUpTopics(t *testing.T, topic string, suffixes ...string) {
	t.Cleanup(func() {
		for _, suffix := range suffixes {
			path := "persistent/" + topic + suffix + "?force=true"
			if _, err := services.CallPulsar(t, services.Pulsar, http.MethodDelete, path, nil); err != nil {
				t.Log("a topic remains:", err)
			}
		}
	})
}

func openPulsar(t *testing.T) backend {
	url := services.URL(t, services.Pulsar)
	token := services.PulsarToken(t)
	topic := services.PulsarTopic("orders-" + rand.Text())
	cleanUpTopics(t, topic, "", "-billing-retry", "-billing-dead", "-billing-dead-crashes")
	broker, err := pulsar.New(pulsar.Config{URL: url, Token: token, OperationTimeout: time.Minute})
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, broker.Close(context.Background())) })
	return backend{
		args:      []string{"-program", "pulsar", "-address", url, "-token", token, "-queue", topic},
		publisher: &pulsar.Publisher{Broker: broker, Topic: topic},
		dead:      broker.DeadLetters(topic+"-billing-dead", "billing"),
	}
}
