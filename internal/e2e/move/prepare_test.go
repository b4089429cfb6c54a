package move

import (
	"context"
	"fmt"
	"log/slog"
	"net/http"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/testkit/faults"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/kafka"
	"github.com/settlemq/settle/pulsar"
	"github.com/settlemq/settle/rabbit"
	"github.com/settlemq/settle/sqlq/schedule"
)

func mustEnqueue(t *testing.T, to settle.Publisher, recipient string, options ...job.Option) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), patience())
	defer cancel()
	_, err := Welcome.Enqueue(ctx, to, Email{To: recipient}, options...)
	require.NoError(t, err)
}

// startWorker starts an app that consumes without having called Prepare.
func startWorker(t *testing.T, source settle.Source, options ...app.Option) *journal {
	a := newBase(t)
	seen := recipients(a)
	a.Consume(source, 1, a.Router.Handler(), options...)
	run(t, a)
	return seen
}

// fromNow makes a new group or subscription skip the messages that were published before it existed.
func fromNow(q queue) queue {
	switch s := q.(type) {
	case *kafka.Subscription:
		s.FromNow = true
	case *pulsar.Subscription:
		s.FromNow = true
	}
	return q
}

func TestPrepare_KeepsTheJobsOfTenProcessesForTheFirstWorker(t *testing.T) {
	t.Parallel()
	for broker, connect := range brokers {
		t.Run(broker, func(t *testing.T) {
			t.Parallel()
			name := newName(t, broker)
			var processes sync.WaitGroup
			for i := range 10 {
				emails := fromNow(connect(t)(name))
				processes.Go(func() {
					if assert.NoError(t, newBase(t).Prepare(t.Context(), emails)) {
						_, err := Welcome.Enqueue(t.Context(), emails, Email{To: fmt.Sprint("user ", i)})
						assert.NoError(t, err)
					}
				})
			}
			processes.Wait()
			require.False(t, t.Failed())

			seen := startWorker(t, fromNow(connect(t)(name)))
			late := fromNow(connect(t)(name))
			require.NoError(t, newBase(t).Prepare(t.Context(), late))
			mustEnqueue(t, late, "late")
			for i := range 10 {
				seen.await(t, fmt.Sprint("user ", i))
			}
			seen.await(t, "late")
		})
	}
}

// shortLevels returns a source with three wait queues instead of fifteen.
func shortLevels(broker *rabbit.Broker, name string) *rabbit.QuorumQueue {
	source := broker.Jobs(name)
	source.Delay = rabbit.DelayLevels{Max: time.Second}
	return source
}

func TestPrepare_DeclaresTheRabbitQueueOfTheConsumer(t *testing.T) {
	t.Parallel()
	for _, process := range []string{"worker", "enqueuer"} {
		t.Run(process, func(t *testing.T) {
			t.Parallel()
			url := services.URL(t, services.Rabbit)
			name := newName(t, "RabbitMQ")
			o := settle.Options{DeadLetter: name + "-failed", MaxAttempts: 40, Workers: 2}
			declared.Store(&rabbit.Topology{Queues: []rabbit.Queue{{Name: o.DeadLetter}}}, url)
			broker := openRabbit(t, url)
			a := newBase(t)
			if process == "worker" {
				a.Consume(shortLevels(broker, name), 2, a.Router.Handler(), app.With(o))
				require.NoError(t, a.Prepare(t.Context(), shortLevels(broker, name)))
			} else {
				require.NoError(t, a.Prepare(t.Context(), shortLevels(broker, name), app.With(o)))
			}

			// Without UseExisting, the start fails if the queue has other arguments.
			strict := shortLevels(broker, name)
			strict.UseExisting = false
			o.Workers = 0
			startWorker(t, strict, app.With(o))
		})
	}
}

func TestPrepare_LeavesOutTheDefaultMaxCrashesAsRunDoes(t *testing.T) {
	t.Parallel()
	name := newName(t, "RabbitMQ")
	emails := shortLevels(openRabbit(t, services.URL(t, services.Rabbit)), name)
	emails.Settings.SingleActiveConsumer = true
	assert.ErrorContains(t, newBase(t).Prepare(t.Context(), emails, app.With(settle.Options{MaxCrashes: 3})), "MaxCrashes")
	require.NoError(t, newBase(t).Prepare(t.Context(), emails))
	mustEnqueue(t, emails, "ann")
}

func TestPrepare_RejectsOtherSources(t *testing.T) {
	a := app.New(openSQLite(t), app.Config{})
	assert.ErrorContains(t, a.Prepare(t.Context(), a.EnqueueOnly("emails")), "call Migrate")
	assert.ErrorContains(t, a.Prepare(t.Context(), nil), "Jobs method")
}

func TestPrepareAndSchedule_OutlastAnOutage(t *testing.T) {
	t.Parallel()
	name := newName(t, "RabbitMQ")
	line := faults.Proxy(t, services.URL(t, services.Rabbit))
	emails := shortLevels(openRabbit(t, line.URL()), name)
	line.Refuse()
	impatient := newBase(t)
	impatient.Runtime.StartTimeout = 200 * time.Millisecond
	assert.ErrorContains(t, impatient.Prepare(t.Context(), emails), "raise Runtime.StartTimeout")

	var log journal
	a := newApp(t, openSQLite(t))
	a.Runtime.Logger = slog.New(messages{logger(t).Handler(), &log})
	prepared := make(chan error, 1)
	go func() { prepared <- a.Prepare(t.Context(), emails) }()
	log.await(t, "broker unavailable for Prepare")
	line.Restore()
	require.NoError(t, <-prepared)

	line.Refuse()
	line.Sever()
	require.NoError(t, a.Scheduler.Add(schedule.Entry{
		Name: "welcome", When: schedule.Every(24 * time.Hour), To: emails, RunOnStart: true,
		Message: Welcome.Periodic(func(time.Time) Email { return Email{To: "ann"} }),
	}))
	a.Runtime.StartEmpty = true
	run(t, a.Base)
	log.await(t, "schedule: publish failed")
	line.Restore()
	startWorker(t, shortLevels(openRabbit(t, services.URL(t, services.Rabbit)), name)).await(t, "ann")
	assert.NoError(t, a.Scheduler.RunNow(t.Context(), "welcome"))
}

// messages notes the message of each log record.
type messages struct {
	slog.Handler
	log *journal
}

func (m messages) WithAttrs(attrs []slog.Attr) slog.Handler {
	return messages{m.Handler.WithAttrs(attrs), m.log}
}

func (m messages) Handle(ctx context.Context, r slog.Record) error {
	m.log.add(r.Message)
	return m.Handler.Handle(ctx, r)
}

func TestEnqueue_UsesTheDelayOfTheRabbitSource(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	name := newName(t, "RabbitMQ")
	broker := openRabbit(t, services.URL(t, services.Rabbit))
	emails := shortLevels(broker, name)
	_, err := Welcome.Enqueue(ctx, emails, Email{})
	assert.ErrorContains(t, err, "Prepare declares")
	_, err = Welcome.Enqueue(ctx, emails, Email{}, job.Delay(5*time.Second))
	assert.ErrorContains(t, err, "raise DelayLevels.Max")
	for _, none := range []rabbit.Delay{nil, rabbit.NoDelay{}} {
		emails := broker.Jobs(name)
		emails.Delay = none
		require.NoError(t, newBase(t).Prepare(ctx, emails))
		_, err = Welcome.Enqueue(ctx, emails, Email{}, job.Delay(time.Second))
		assert.ErrorContains(t, err, "set the source's Delay to DelayLevels")
		mustEnqueue(t, emails, "ann")
	}

	raised := broker.Jobs(name)
	raised.Delay = rabbit.DelayLevels{Max: 5 * time.Second}
	require.NoError(t, newBase(t).Prepare(ctx, raised))
	mustEnqueue(t, raised, "bob", job.Delay(5*time.Second))
}

func TestPrepare_NeedsOnlyWriteOnAnExistingKafkaTopic(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	name := newName(t, "Kafka")
	admin := kafkaAdmin(t)
	write := kadm.NewACLs().Allow("User:guest").AllowHosts("*").Operations(kadm.OpWrite).ResourcePatternType(kadm.ACLPatternLiteral).Topics(name)
	_, err := admin.CreateACLs(ctx, write)
	require.NoError(t, err)
	t.Cleanup(func() { _, _ = admin.DeleteACLs(context.Background(), write) })
	await(t, "the ACL", func() bool {
		results, err := admin.DescribeACLs(ctx, write)
		return err == nil && len(results[0].Described) == 1
	})
	guest := openKafka(t, kafka.Config{
		Brokers: []string{services.KafkaAddr(t, services.Kafka, services.KafkaSASL)},
		SASL:    kafka.Plain, Username: "guest", Password: "guest-secret",
	})
	emails := guest.Jobs(name, name)
	assert.ErrorContains(t, newBase(t).Prepare(ctx, emails), "grant the Create permission")

	_, err = admin.CreateTopic(ctx, 2, -1, nil, name)
	require.NoError(t, err)
	await(t, "the topic", func() bool { return (&kafka.Publisher{Broker: guest, Topic: name}).Check(ctx) == nil })
	require.NoError(t, newBase(t).Prepare(ctx, emails))
	mustEnqueue(t, emails, "ann")
	assert.ErrorContains(t, newBase(t).Prepare(ctx, fromNow(guest.Jobs(name, name))), "remove FromNow")
}

func TestPrepare_NeedsOnlyOnePermissionOnAnExistingPulsarTopic(t *testing.T) {
	t.Parallel()
	for _, permission := range []string{"produce", "consume"} {
		t.Run(permission, func(t *testing.T) {
			t.Parallel()
			name := newName(t, "Pulsar")
			require.NoError(t, newBase(t).Prepare(t.Context(), brokers["Pulsar"](t)(name)))
			var log journal
			guest := openPulsar(t, pulsar.Config{Token: services.PulsarGuestToken(t), Logger: slog.New(messages{slog.Default().Handler(), &log})})
			emails := guest.Jobs(name, "mailer")
			assert.ErrorContains(t, newBase(t).Prepare(t.Context(), emails), `"produce"`)

			_, err := services.CallPulsar(t, services.Pulsar, http.MethodPost, "persistent/"+name+"/permissions/guest", []string{permission})
			require.NoError(t, err)
			await(t, "the permission", func() bool { return newBase(t).Prepare(t.Context(), emails) == nil })
			assert.Equal(t, permission == "produce", log.has("pulsar: cannot check whether the subscription exists"))
			if permission == "produce" {
				mustEnqueue(t, emails, "ann")
			}
		})
	}
}

func TestEnqueue_CreatesThePulsarSubscriptionOnEachPartition(t *testing.T) {
	t.Parallel()
	name := newName(t, "Pulsar")
	path := "persistent/" + name + "/partitions"
	_, err := services.CallPulsar(t, services.Pulsar, http.MethodPut, path, 2)
	require.NoError(t, err)
	t.Cleanup(func() { _, _ = services.CallPulsar(t, services.Pulsar, http.MethodDelete, path+"?force=true", nil) })

	broker := openPulsar(t, pulsar.Config{Token: services.PulsarToken(t)})
	mustEnqueue(t, broker.Jobs(name, "mailer"), "ann")
	for _, partition := range []string{"-partition-0", "-partition-1"} {
		subscriptions, err := services.CallPulsar(t, services.Pulsar, http.MethodGet, "persistent/"+name+partition+"/subscriptions", nil)
		require.NoError(t, err)
		assert.JSONEq(t, `["mailer"]`, string(subscriptions))
	}

	failover := &pulsar.Subscription{Broker: broker, Topic: name, SubscriptionName: "mailer", Type: pulsar.Failover}
	_, err = Welcome.Enqueue(t.Context(), failover, Email{}, job.Delay(time.Hour))
	assert.ErrorContains(t, err, "use Shared or KeyShared")
}
