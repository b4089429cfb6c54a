package move

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/rabbit"
	"github.com/settlemq/settle/sqlq/outbox"
	"github.com/settlemq/settle/sqlq/schedule"
)

// light removes most wait queues of a RabbitMQ source, which take long to declare.
func light(q queue) queue {
	if source, ok := q.(*rabbit.QuorumQueue); ok {
		source.Delay = rabbit.DelayLevels{Max: time.Second}
	}
	return q
}

// prepared returns a new queue that has been prepared.
func prepared(t *testing.T, broker string, options ...clientOption) queue {
	name := newName(t, broker)
	q := light(brokers[broker](t, options...)(name))
	require.NoError(t, newBase(t).Prepare(t.Context(), q))
	return q
}

// reconnect returns q on a new client.
func reconnect(t *testing.T, broker string, q queue, options ...clientOption) queue {
	return light(brokers[broker](t, options...)(q.Place().Queue))
}

// bodiesAndIDs consumes q, and notes "BODY=ID" for each message.
func bodiesAndIDs(t *testing.T, q queue) *journal {
	seen := new(journal)
	a := newBase(t)
	a.Consume(q, 1, func(_ context.Context, d *settle.Delivery) settle.Outcome {
		seen.add(fmt.Sprintf("%s=%s", d.Body, d.ID))
		return settle.Ack()
	})
	run(t, a)
	return seen
}

// after returns the ends of the entries that have the prefix.
func (j *journal) after(prefix string) (ends []string) {
	j.mu.Lock()
	defer j.mu.Unlock()
	for _, entry := range j.entries {
		if end, ok := strings.CutPrefix(entry, prefix); ok {
			ends = append(ends, end)
		}
	}
	return ends
}

func TestOutbox_RunsEachJobInItsOwnQueue(t *testing.T) {
	t.Parallel()
	onEveryBroker(t, func(t *testing.T, broker string) {
		ctx := t.Context()
		queues := []queue{prepared(t, broker), prepared(t, broker)}
		db := openSQLite(t)
		a := newApp(t, db)
		box := outbox.New(db, outbox.Standard("outbox"), outbox.Options{})
		require.NoError(t, box.CreateTable(ctx))
		var seen journal
		for _, q := range queues {
			a.Runtime.Add(&outbox.Relay{Box: box, Publisher: outbox.ByQueue(queues...), Done: outbox.OnConfirm, Batch: 4})
			a.Consume(q, 1, settle.JSON(func(_ context.Context, e Email, _ *settle.Delivery) settle.Outcome {
				seen.add(e.To + " ran in " + q.Place().Queue)
				return settle.Ack()
			}))
		}
		var want []string
		for i := range 40 {
			name := queues[i%2].Place().Queue
			mustEnqueue(t, box.Publisher(), fmt.Sprint(i), job.To(name))
			want = append(want, fmt.Sprint(i, " ran in ", name))
		}
		mustEnqueue(t, box.Publisher(), "nowhere")
		run(t, a.Base)

		await(t, "all jobs", func() bool { return len(seen.after("")) >= len(want) })
		assert.Subset(t, want, seen.after(""))
		assert.Contains(t, find(awaitDead(t, box.DeadLetters(), "nowhere"), "nowhere").Cause, "job.To")
	})
}

// loseConfirms publishes, but reports the first n calls as unconfirmed.
func loseConfirms(n int32) clientOption {
	var calls atomic.Int32
	return through(func(next settle.PublishFunc) settle.PublishFunc {
		return func(ctx context.Context, to settle.Place, msgs []settle.Message) error {
			if err := next(ctx, to, msgs); err != nil || calls.Add(1) > n {
				return err
			}
			return settle.ErrUnconfirmed
		}
	})
}

// instantOnce is a schedule with one instant.
type instantOnce struct{ at time.Time }

func (o instantOnce) Next(after time.Time) time.Time {
	if after.Before(o.at) {
		return o.at
	}
	return time.Time{}
}

func (instantOnce) String() string { return "once" }

// scheduleDue starts a scheduler with the entry, which last ran in 2020.
func scheduleDue(t *testing.T, db schedule.DB, entry schedule.Entry, body string) *schedule.Scheduler {
	entry.Name = "sales"
	if entry.Message == nil {
		entry.Message = func(time.Time) settle.Message { return settle.Message{Body: []byte(body)} }
	}
	s := &schedule.Scheduler{DB: db, Entries: []schedule.Entry{entry}, Logger: slog.New(slog.DiscardHandler), StartTimeout: patience()}
	require.NoError(t, s.CreateTable(t.Context()))
	_, err := db.Database().DB.Exec(t.Context(), "INSERT OR IGNORE INTO schedules VALUES ('sales: once', '2020-01-01T00:00:00Z')")
	require.NoError(t, err)
	var running sync.WaitGroup
	running.Go(func() { assert.NoError(t, s.Run(t.Context())) })
	t.Cleanup(running.Wait)
	return s
}

func TestSchedule_GivesTheCopiesOfARunOneID(t *testing.T) {
	t.Parallel()
	onEveryBroker(t, func(t *testing.T, broker string) {
		q := prepared(t, broker)
		seen := bodiesAndIDs(t, q)
		past := instantOnce{time.Date(2021, 1, 1, 0, 0, 0, 0, time.UTC)}
		future := instantOnce{time.Now().AddDate(1, 0, 0)}
		const copies = 4
		// Each service has two replicas. They lose confirms until they have published the copies.
		service := func(body string, entry schedule.Entry) (s *schedule.Scheduler) {
			db := openSQLite(t)
			stall := loseConfirms(copies - 1)
			for range 2 {
				entry.To = reconnect(t, broker, q, stall)
				s = scheduleDue(t, db, entry, body)
			}
			return s
		}
		first := service("first", schedule.Entry{When: past})
		service("second", schedule.Entry{When: past})
		service("start", schedule.Entry{When: future, RunOnStart: true})
		service("own", schedule.Entry{When: past, Message: func(time.Time) settle.Message { return settle.Message{ID: "chosen", Body: []byte("own")} }})

		ids := make(map[string]bool)
		for _, body := range []string{"first", "second", "start", "own"} {
			await(t, "the copies of "+body, func() bool { return len(seen.after(body+"=")) >= copies })
			all := seen.after(body + "=")
			assert.Subset(t, all[:1], all, body)
			ids[all[0]] = true
		}
		assert.Len(t, ids, 4, "each run has its own ID")
		assert.Contains(t, ids, "chosen")

		for range 2 {
			await(t, "RunNow", func() bool { return first.RunNow(t.Context(), "sales") == nil }) // each call has only 5 s
		}
		await(t, "two more IDs", func() bool {
			for _, id := range seen.after("first=") {
				ids[id] = true
			}
			return len(ids) >= 6
		})
	})
}

// An inbox must not skip a run that an operator repeats, however often.
func TestSchedule_GivesARepeatedRunANewID(t *testing.T) {
	t.Parallel()
	q := prepared(t, "RabbitMQ")
	seen := bodiesAndIDs(t, q)
	db := openSQLite(t)
	entry := schedule.Entry{When: instantOnce{time.Date(2021, 1, 1, 0, 0, 0, 0, time.UTC)}, To: q}
	for runs := 1; runs <= 3; runs++ {
		scheduleDue(t, db, entry, "run") // its first poll sees the operator's change
		await(t, "the commit", func() bool {
			return sqltest.One[string](t, db.Database(), "SELECT substr(last_at, 1, 4) FROM schedules WHERE entry = 'sales: once'") != "2020"
		})
		await(t, "a new ID", func() bool { return len(slices.Compact(slices.Sorted(slices.Values(seen.after("run="))))) >= runs })
		sqltest.Exec(t, db.Database(), "UPDATE schedules SET last_at = '2020-01-01T00:00:00Z' WHERE entry = 'sales: once'")
	}
}

func TestJobs_GivesAMessageAnIDAfterTheMiddleware(t *testing.T) {
	t.Parallel()
	onEveryBroker(t, func(t *testing.T, broker string) {
		var before journal
		q := prepared(t, broker, through(func(next settle.PublishFunc) settle.PublishFunc {
			return func(ctx context.Context, to settle.Place, msgs []settle.Message) error {
				before.add(msgs[0].ID)
				return next(ctx, to, msgs)
			}
		}))
		msgs := []settle.Message{{Body: []byte("bare")}, {ID: "chosen", Body: []byte("own")}}
		require.NoError(t, q.Publish(t.Context(), msgs...))
		seen := bodiesAndIDs(t, q)
		seen.await(t, "own=chosen")
		seen.await(t, "bare=")
		assert.Regexp(t, "^[A-Z2-7]{26}$", seen.after("bare=")[0])
		assert.Equal(t, []string{""}, before.after(""))
		assert.Empty(t, msgs[0].ID)
	})
}

func TestEnqueue_WarnsWhileItWaits(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	var waiting sync.WaitGroup // the brokers share the ten seconds
	for broker := range brokers {
		waiting.Go(func() {
			t.Run(broker, func(t *testing.T) {
				var log journal
				stall := through(func(next settle.PublishFunc) settle.PublishFunc {
					return func(ctx context.Context, to settle.Place, msgs []settle.Message) error {
						log.await(t, "enqueue is waiting for the broker")
						return next(ctx, to, msgs)
					}
				})
				mustEnqueue(t, prepared(t, broker, stall, func(s *clientSettings) { s.logger = slog.New(messages{s.logger.Handler(), &log}) }), "ann")
			})
		})
	}
	waiting.Wait()
}

func TestClose_ReportsNoJobAsUnpublishedThatRuns(t *testing.T) {
	t.Parallel()
	onEveryBroker(t, func(t *testing.T, broker string) {
		var closeClient func(context.Context) error
		q := prepared(t, broker, func(s *clientSettings) { s.close = &closeClient })
		var results journal
		var senders sync.WaitGroup
		for sender := range 16 {
			senders.Go(func() {
				for i := range 200 {
					body := fmt.Sprint(sender, "-", i)
					switch err := q.Publish(t.Context(), settle.Message{Body: []byte(body)}); {
					case err == nil:
						results.add("published " + body)
						continue
					case !errors.Is(err, settle.ErrUnconfirmed):
						results.add("failed " + body)
					}
					return
				}
			})
		}
		results.await(t, "published")
		assert.NoError(t, closeClient(t.Context()))
		senders.Wait()

		q = reconnect(t, broker, q)
		require.NoError(t, q.Publish(t.Context(), settle.Message{Body: []byte("last")}))
		seen := bodiesAndIDs(t, q)
		for _, body := range append(results.after("published "), "last") {
			seen.await(t, body+"=")
		}
		for _, body := range results.after("failed ") {
			assert.False(t, seen.has(body+"="), body)
		}
	})
}

func TestEnqueue_KeepsOrRejectsAJobAfterItsQueueWasDeleted(t *testing.T) {
	t.Parallel()
	onEveryBroker(t, func(t *testing.T, broker string) {
		q := prepared(t, broker)
		name := q.Place().Queue
		mustEnqueue(t, q, "deleted")
		switch broker {
		case "RabbitMQ":
			url := services.URL(t, services.Rabbit)
			classic := rabbit.Topology{Queues: []rabbit.Queue{{Name: name + "-classic"}}} // deleting a new quorum queue can break the server
			require.NoError(t, openRabbit(t, url).Declare(t.Context(), classic))
			q = openRabbit(t, url).Jobs(name + "-classic")
			mustEnqueue(t, q, "deleted")
			require.NoError(t, deleteTopology(url, &classic))
		case "Kafka":
			_, err := kafkaAdmin(t).DeleteTopic(t.Context(), name)
			require.NoError(t, err)
			await(t, "the deletion", func() bool {
				topics, err := kafkaAdmin(t).ListTopics(t.Context(), name)
				return err == nil && !topics.Has(name)
			})
		case "Pulsar":
			_, err := services.CallPulsar(t, services.Pulsar, http.MethodDelete, "persistent/"+name+"?force=true", nil)
			require.NoError(t, err)
			mustEnqueue(t, q, "ann")
			subscriptions, err := services.CallPulsar(t, services.Pulsar, http.MethodGet, "persistent/"+name+"/subscriptions", nil)
			require.NoError(t, err)
			assert.JSONEq(t, `["mailer"]`, string(subscriptions))
			startWorker(t, q).await(t, "ann")
			return
		}
		_, err := Welcome.Enqueue(t.Context(), q, Email{To: "ann"})
		assert.ErrorContains(t, err, "Prepare")
	})
}
