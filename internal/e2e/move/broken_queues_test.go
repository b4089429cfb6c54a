package move

import (
	"context"
	"crypto/rand"
	"errors"
	"log/slog"
	"net/http"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/kafka"
	"github.com/settlemq/settle/pulsar"
	"github.com/settlemq/settle/rabbit"
	"github.com/settlemq/settle/sqlq/schedule"
)

// destination is a queue for outbox.ByQueue.
type destination interface {
	settle.Publisher
	Place() settle.Place
}

// brokenQueue accepts no message until repair is called.
type brokenQueue struct {
	settle.Publisher
	broker, name string
	repair       func()
	key          string        // for the test's messages
	timeout      time.Duration // for a publish, if the broker lets it wait
}

func (q brokenQueue) Place() settle.Place { return settle.Place{Queue: q.name} }

var brokenQueues = map[string]func(*testing.T) brokenQueue{
	"RabbitMQ queue":    func(t *testing.T) brokenQueue { return unprepared(t, "RabbitMQ") },
	"RabbitMQ exchange": func(t *testing.T) brokenQueue { return unbound(t, "events-"+rand.Text(), "key") },
	"RabbitMQ binding":  func(t *testing.T) brokenQueue { return unbound(t, "amq.direct", "") },
	"RabbitMQ full":     fullOnRabbit,
	"Kafka topic":       func(t *testing.T) brokenQueue { return unprepared(t, "Kafka") },
	"Kafka permission":  forbiddenOnKafka,
	"Pulsar topic":      withoutPulsarTopic,
	"Pulsar namespace":  withoutNamespace,
	"Pulsar permission": forbiddenOnPulsar,
	"Pulsar full":       fullOnPulsar,
}

func unprepared(t *testing.T, broker string) brokenQueue {
	name := newName(t, broker)
	q := light(brokers[broker](t)(name))
	return brokenQueue{Publisher: q, broker: broker, name: name, key: "key", repair: func() {
		require.NoError(t, newBase(t).Prepare(t.Context(), q))
	}}
}

// exclusiveQueue declares a queue that lasts as long as the test.
func exclusiveQueue(t *testing.T, args amqp.Table) (*amqp.Channel, string) {
	conn, err := amqp.Dial(services.URL(t, services.Rabbit))
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, conn.Close()) })
	channel, err := conn.Channel()
	require.NoError(t, err)
	q, err := channel.QueueDeclare("reports-"+rand.Text(), false, false, true, false, args)
	require.NoError(t, err)
	return channel, q.Name
}

func unbound(t *testing.T, exchange, key string) brokenQueue {
	channel, name := exclusiveQueue(t, nil)
	p := &rabbit.Publisher{Broker: openRabbit(t, services.URL(t, services.Rabbit)), Exchange: exchange, RoutingKey: name}
	p.DropUnroutable = exchange != "amq.direct" // a new exchange has no binding for a moment
	return brokenQueue{Publisher: p, broker: "RabbitMQ", name: name, key: key, repair: func() {
		if exchange != "amq.direct" {
			require.NoError(t, channel.ExchangeDeclare(exchange, "direct", false, true, false, false, nil))
		}
		require.NoError(t, channel.QueueBind(name, name, exchange, false, nil))
	}}
}

func fullOnRabbit(t *testing.T) brokenQueue {
	channel, name := exclusiveQueue(t, amqp.Table{"x-max-length": 1, "x-overflow": "reject-publish"})
	q := brokers["RabbitMQ"](t)(name)
	mustEnqueue(t, q, "filler")
	return brokenQueue{Publisher: q, broker: "RabbitMQ", name: name, key: "key", repair: func() {
		_, err := channel.Consume(name, "", true, false, false, false, nil)
		require.NoError(t, err)
	}}
}

func forbiddenOnKafka(t *testing.T) brokenQueue {
	name := newName(t, "Kafka")
	admin := kafkaAdmin(t)
	_, err := admin.CreateTopic(t.Context(), 1, -1, nil, name)
	require.NoError(t, err)
	guest := openKafka(t, kafka.Config{
		Brokers: []string{services.KafkaAddr(t, services.Kafka, services.KafkaSASL)},
		SASL:    kafka.Plain, Username: "guest", Password: "guest-secret",
	})
	return brokenQueue{Publisher: guest.Jobs(name, name), broker: "Kafka", name: name, key: "key", repair: func() {
		write := kadm.NewACLs().Allow("User:guest").AllowHosts("*").Operations(kadm.OpWrite).ResourcePatternType(kadm.ACLPatternLiteral).Topics(name)
		_, err := admin.CreateACLs(t.Context(), write)
		require.NoError(t, err)
		t.Cleanup(func() { _, _ = admin.DeleteACLs(context.Background(), write) })
	}}
}

func callPulsar(t *testing.T, method, path string, body any) {
	t.Helper()
	_, err := services.CallPulsar(t, services.Pulsar, method, path, body)
	require.NoError(t, err)
}

func withoutPulsarTopic(t *testing.T) brokenQueue {
	q := unprepared(t, "Pulsar")
	q.Publisher = &pulsar.Publisher{Broker: openPulsar(t, pulsar.Config{Token: services.PulsarToken(t), Logger: logger(t)}), Topic: q.name}
	return q
}

func withoutNamespace(t *testing.T) brokenQueue {
	namespace := "public/reports-" + rand.Text()
	name := namespace + "/reports"
	p := &pulsar.Publisher{Broker: openPulsar(t, pulsar.Config{Token: services.PulsarToken(t), Logger: logger(t)}), Topic: name, CreateTopics: true}
	return brokenQueue{Publisher: p, broker: "Pulsar", name: name, key: "key", repair: func() {
		callPulsar(t, http.MethodPut, "namespaces/"+namespace, map[string]any{})
		t.Cleanup(func() { // best effort: the name is never reused
			_, _ = services.CallPulsar(t, services.Pulsar, http.MethodDelete, "persistent/"+name+"?force=true", nil)
			_, _ = services.CallPulsar(t, services.Pulsar, http.MethodDelete, "namespaces/"+namespace, nil)
		})
	}}
}

func forbiddenOnPulsar(t *testing.T) brokenQueue {
	name := prepared(t, "Pulsar").Place().Queue
	p := &pulsar.Publisher{Broker: openPulsar(t, pulsar.Config{Token: services.PulsarGuestToken(t), Logger: logger(t)}), Topic: name}
	return brokenQueue{Publisher: p, broker: "Pulsar", name: name, key: "key", repair: func() {
		callPulsar(t, http.MethodPost, "persistent/"+name+"/permissions/guest", []string{"produce"})
	}}
}

func fullOnPulsar(t *testing.T) brokenQueue {
	const timeout = 3 * time.Second
	q := prepared(t, "Pulsar")
	name := q.Place().Queue
	require.NoError(t, q.Publish(t.Context(), settle.Message{Body: make([]byte, 20_000)}))
	quota := "persistent/" + name + "/backlogQuota?backlogQuotaType=destination_storage"
	callPulsar(t, http.MethodPost, quota, map[string]any{"limitSize": 10_000, "limitTime": -1, "policy": "producer_exception"})
	await(t, "the quota", func() bool {
		q = reconnect(t, "Pulsar", q) // the broker checks the quota for each new producer
		ctx, cancel := context.WithTimeout(t.Context(), timeout)
		defer cancel()
		return errors.Is(q.Publish(ctx, settle.Message{Body: []byte("filler")}), settle.ErrBlocked)
	})
	return brokenQueue{Publisher: q, broker: "Pulsar", name: name, key: "key", timeout: timeout, repair: func() {
		callPulsar(t, http.MethodDelete, quota, nil)
	}}
}

func TestSchedule_WaitsForAMissingQueueOrPermission(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for _, name := range []string{"RabbitMQ queue", "Kafka topic", "Pulsar permission"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			broken := brokenQueues[name](t)
			target := broken.Publisher
			if p, ok := target.(*pulsar.Publisher); ok {
				target = p.Broker.Jobs(broken.name, "mailer")
			}
			var log journal
			a := newApp(t, openSQLite(t))
			a.Runtime.Logger = slog.New(messages{logger(t).Handler(), &log})
			a.Runtime.StartEmpty = true
			require.NoError(t, a.Scheduler.Add(schedule.Entry{
				Name: "welcome", When: schedule.Every(24 * time.Hour), To: target.(queue), RunOnStart: true,
				Message: Welcome.Periodic(func(time.Time) Email { return Email{To: "ann"} }),
			}))
			run(t, a.Base)
			log.await(t, "schedule: publish failed")
			broken.repair()
			startWorker(t, light(brokers[broken.broker](t)(broken.name))).await(t, "ann")
		})
	}
}
