package rabbit

import (
	"context"
	"os"
	"os/exec"
	"strconv"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/testkit/services"
)

// deadQueue declares a source queue and a dead-letter queue, and fills the latter with n dead
// letters like those that settle publishes.
func deadQueue(t testing.TB, url string, kind QueueKind, n int) (b *Broker, source, dead string) {
	t.Helper()
	b, _ = testBroker(t, url, nil)
	source = unique(t, url, "q")
	dead = unique(t, url, "dead")
	require.NoError(t, b.Declare(within(t), Topology{Queues: []Queue{{Name: source, Kind: kind}, {Name: dead, Kind: kind}}}))
	p := &Publisher{Broker: b, RoutingKey: dead}
	msgs := make([]settle.Message, 0, 1000)
	for i := range n {
		msgs = append(msgs, settle.Message{ID: strconv.Itoa(i), Body: []byte("body"), Headers: settle.Headers{settle.HeaderDeadSource: queueName(source), settle.HeaderDeadCause: "down"}})
		if len(msgs) == cap(msgs) || i == n-1 {
			require.NoError(t, p.Publish(within(t), msgs...))
			msgs = msgs[:0]
		}
	}
	return b, source, dead
}

// deadName returns a unique name that ends in ".dead". Such a queue may hold messages without
// dead-letter headers and still does not count as live.
func deadName(t testing.TB, url string) string {
	name := unique(t, url, "q") + ".dead"
	remove(t, url, name)
	return name
}

func rawDeadQueue(t testing.TB, url string, args amqp.Table) (string, *amqp.Channel) {
	t.Helper()
	name := deadName(t, url)
	ch := rawChannel(t, url)
	_, err := ch.QueueDeclare(name, true, false, false, false, args)
	require.NoError(t, err)
	return name, ch
}

// A message that the server dead-lettered is redriven to its own queue only, not through its
// exchange. A message from another program names no source queue, and stays until Options.To is
// set.
func TestDeadLetters_ForeignOrigin(t *testing.T) {
	t.Parallel()
	eachServer(t, func(t *testing.T, url string) {
		for _, kind := range []QueueKind{Classic, Quorum} {
			t.Run(kind.String(), func(t *testing.T) {
				if kind == Classic {
					services.Extended(t)
				}
				b, _ := testBroker(t, url, nil)
				ch := rawChannel(t, url)
				exchange := unique(t, url, "x")
				queue := unique(t, url, "q")
				other := unique(t, url, "other")
				dead := deadName(t, url)
				require.NoError(t, b.Declare(within(t), Topology{
					Exchanges: []Exchange{{Name: exchange, Kind: Topic}},
					Queues:    []Queue{{Name: queue, Kind: kind, DeadLetter: &DeadLetterRoute{Key: dead}}, {Name: other, Kind: kind}, {Name: dead, Kind: kind}},
					Bindings:  []Binding{{Exchange: exchange, Queue: queue, Key: "#"}, {Exchange: exchange, Queue: other, Key: "#"}},
				}))
				p := &Publisher{Broker: b, Exchange: exchange, RoutingKey: "eu.new"}
				require.NoError(t, p.Publish(within(t), settle.Message{ID: "1", Headers: settle.Headers{"tenant": "north"}}))
				drain(t, ch, other, 1)
				s := serve(t, &ClassicQueue{Broker: b, Queue: queue}, settle.Options{}, func(context.Context, *settle.Delivery) settle.Outcome { return settle.Drop(errFault) })
				s.awaitSettled(1)
				s.stop()
				eventually(t, func() bool { return ready(t, ch, dead) == 1 }, "the server has dead-lettered the message")
				require.NoError(t, (&Publisher{Broker: b, RoutingKey: dead}).Publish(within(t), settle.Message{ID: "2"}))

				letters := b.DeadLetters(dead)
				all, _, err := deadletter.List(within(t), letters, deadletter.Query{})
				require.NoError(t, err)
				require.Len(t, all, 2)
				assert.Equal(t, "rejected", all[0].Cause)
				assert.Equal(t, queue, all[0].To)
				assert.Equal(t, "eu.new", all[0].Message.Key)
				assert.WithinRange(t, all[0].At, time.Now().Add(-time.Minute), time.Now().Add(time.Minute))
				assert.Empty(t, all[1].To)

				r, err := deadletter.Redrive(within(t), letters, deadletter.Filter{}, deadletter.Options{})
				require.NoError(t, err)
				assert.Equal(t, 1, r.Done)
				assert.Equal(t, 1, r.Refused)
				assert.Zero(t, ready(t, ch, other))
				var seen callLog
				s = serve(t, &ClassicQueue{Broker: b, Queue: queue}, settle.Options{}, func(_ context.Context, d *settle.Delivery) settle.Outcome {
					seen.next(d)
					return settle.Ack()
				})
				s.awaitSettled(1)
				s.stop()
				d := seen.deliveries()[0]
				assert.Equal(t, "eu.new", d.Key)
				assert.Equal(t, "north", d.Headers.Get("tenant"))
				assert.Empty(t, Deaths(d))

				r, err = deadletter.Redrive(within(t), letters, deadletter.Filter{}, deadletter.Options{To: other})
				require.NoError(t, err)
				assert.Equal(t, 1, r.Done)
				assert.Equal(t, "2", drain(t, ch, other, 1)[0].MessageId)
			})
		}
	})
}

// Listing keeps the order on every server, and spends no attempt from 4.3 on.
func TestDeadLetters_ListKeepsOrder(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachVersion(t, func(t *testing.T, url string) {
		for _, kind := range []QueueKind{Classic, Quorum} {
			t.Run(kind.String(), func(t *testing.T) {
				const n = 300 // more than one consumer's prefetch
				b, _, dead := deadQueue(t, url, kind, n)
				for range 3 {
					i := 0
					require.NoError(t, b.DeadLetters(dead).Walk(within(t), deadletter.Query{}, func(l *deadletter.Letter) deadletter.Action {
						assert.Equal(t, strconv.Itoa(i), l.Message.ID)
						i++
						return deadletter.ActionKeep
					}))
					assert.Equal(t, n, i)
				}
				server := dialServer(t, url)
				ch := rawChannel(t, url)
				eventually(t, func() bool { return ready(t, ch, dead) == n }, "all dead letters are requeued")
				for i, d := range drain(t, ch, dead, n) {
					assert.Equal(t, strconv.Itoa(i), d.MessageId)
					if kind == Quorum && server.version.atLeast(4, 3) {
						spent, _ := count(d.Headers[deliveryCountHeader])
						assert.Zero(t, spent)
					}
				}
			})
		}
	})
}

// Identical dead letters get distinct IDs, so that they can be paged and selected individually.
func TestDeadLetters_IdenticalMessages(t *testing.T) {
	t.Parallel()
	url := services.URL(t, services.Rabbit)
	b, _ := testBroker(t, url, nil)
	dead, ch := rawDeadQueue(t, url, nil)
	for range 3 {
		require.NoError(t, ch.PublishWithContext(within(t), "", dead, true, false, amqp.Publishing{Body: []byte("same")}))
	}
	eventually(t, func() bool { return ready(t, ch, dead) == 3 }, "the dead letters have arrived")
	first, next, err := deadletter.List(within(t), b.DeadLetters(dead), deadletter.Query{Limit: 2})
	require.NoError(t, err)
	require.Len(t, first, 2)
	last, next, err := deadletter.List(within(t), b.DeadLetters(dead), deadletter.Query{Limit: 2, After: next})
	require.NoError(t, err)
	require.Len(t, last, 1)
	assert.Empty(t, next)
	r, err := deadletter.Delete(within(t), b.DeadLetters(dead), deadletter.Filter{IDs: []string{first[0].ID, last[0].ID}}, deadletter.Options{})
	require.NoError(t, err)
	assert.Equal(t, 2, r.Done)
	assert.Equal(t, 1, ready(t, ch, dead))
}

// Listing a queue that is being consumed terminates, and the consumer still receives every message.
func TestDeadLetters_ListWhileConsumed(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	url := services.URL(t, services.Rabbit)
	for _, kind := range []QueueKind{Classic, Quorum} {
		t.Run(kind.String(), func(t *testing.T) {
			n := 500
			if services.All() {
				n = 2000
			}
			b, _, dead := deadQueue(t, url, kind, n)
			var seen callLog
			s := serve(t, &ClassicQueue{Broker: b, Queue: dead}, settle.Options{Workers: 4}, func(_ context.Context, d *settle.Delivery) settle.Outcome {
				time.Sleep(100 * time.Microsecond)
				seen.next(d)
				return settle.Ack()
			})
			for len(seen.deliveries()) < n/2 {
				_, _, err := deadletter.List(within(t), b.DeadLetters(dead), deadletter.Query{Limit: 20})
				require.NoError(t, err)
			}
			s.awaitSettled(n)
			byID := make(map[string]int)
			for _, d := range seen.deliveries() {
				byID[d.ID]++
			}
			assert.Len(t, byID, n)
			s.stop()
		})
	}
}

// Listing fails with an explanation, instead of hanging, if another consumer is the queue's single
// active consumer.
func TestDeadLetters_SingleActiveConsumer(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	url := services.URL(t, services.Rabbit)
	b, _ := testBroker(t, url, nil)
	dead, ch := rawQueue(t, url, amqp.Table{"x-single-active-consumer": true})
	require.NoError(t, ch.Qos(1, 0, false))
	_, err := ch.Consume(dead, "", false, false, false, false, nil)
	require.NoError(t, err)
	require.NoError(t, (&Publisher{Broker: b, RoutingKey: dead}).Publish(within(t), settle.Message{}, settle.Message{}))
	eventually(t, func() bool { return ready(t, ch, dead) == 1 }, "the consumer holds one message")
	_, _, err = deadletter.List(within(t), b.DeadLetters(dead), deadletter.Query{})
	assert.ErrorContains(t, err, "single active consumer")
}

func TestDeadLetters_MissingQueue(t *testing.T) {
	t.Parallel()
	url := services.URL(t, services.Rabbit)
	b, _ := testBroker(t, url, nil)
	_, _, err := deadletter.List(within(t), b.DeadLetters("absent"), deadletter.Query{})
	var config *settle.ConfigError
	require.ErrorAs(t, err, &config)
	assert.Contains(t, config.Reason, `no queue "absent"`)
}

// A redrive is killed twice with SIGKILL and then run to completion. Every message arrives once or
// twice.
func TestRedrive_SurvivesKill(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	url := services.URL(t, services.Rabbit)
	n := 10_000
	if services.All() {
		n = 30_000
	}
	for _, kind := range []QueueKind{Classic, Quorum} {
		t.Run(kind.String(), func(t *testing.T) {
			if kind == Quorum {
				services.TestAll(t)
			}
			b, source, dead := deadQueue(t, url, kind, n)
			ch := rawChannel(t, url)
			for range 2 {
				before := ready(t, ch, source)
				child := exec.Command(os.Args[0])
				child.Env = append(os.Environ(), envRedriveQueue+"="+dead, killedURL+"="+url, envRedriveLimit+"="+strconv.Itoa(2*n/5))
				child.Stderr = os.Stderr
				require.NoError(t, child.Start())
				require.Eventually(t, func() bool { return ready(t, ch, source) > before+n/5 }, 6*patience, 10*time.Millisecond, "the child process is redriving")
				require.NoError(t, child.Process.Kill())
				_ = child.Wait()
			}
			eventually(t, func() bool { // the server requeues the child's unacked messages
				a := ready(t, ch, source) + ready(t, ch, dead)
				return a >= n
			}, "no message is lost")
			r, err := deadletter.Redrive(context.Background(), b.DeadLetters(dead), deadletter.Filter{}, deadletter.Options{})
			require.NoError(t, err)
			assert.Positive(t, r.Done)
			assert.Zero(t, ready(t, ch, dead))
			seen := make(map[string]int)
			arrived := ready(t, ch, source)
			all, err := ch.Consume(source, "", true, false, false, false, nil) // faster than drain, which needs a round trip per message
			require.NoError(t, err)
			for range arrived {
				select {
				case d := <-all:
					seen[d.MessageId]++
				case <-time.After(patience):
					require.FailNow(t, "messages are missing", "%d of %d came", len(seen), n)
				}
			}
			assert.Len(t, seen, n)
			twice := 0
			for id, times := range seen {
				if times > 2 {
					assert.Failf(t, "too often", "message %s came %d times", id, times)
				}
				twice += times - 1
			}
			t.Logf("%d of %d came twice", twice, n)
		})
	}
}

// A quorum queue that is too busy to answer reports a length of 0. Its dead letters are still
// redriven.
func TestRedrive_BusyQueueIsNotEmpty(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	url := services.URL(t, services.Rabbit)
	b, _, dead := deadQueue(t, url, Quorum, 3)
	vhost := services.RabbitVhost(t, services.Rabbit)
	services.Ctl(t, services.Rabbit, "eval", `{ok, Q} = rabbit_amqqueue:lookup(rabbit_misc:r(<<"`+vhost+`">>, queue, <<"`+dead+`">>)), {Name, _} = amqqueue:get_pid(Q),
		sys:suspend(Name), timer:apply_after(2000, sys, resume, [Name]).`)
	r, err := deadletter.Redrive(within(t), b.DeadLetters(dead), deadletter.Filter{}, deadletter.Options{})
	require.NoError(t, err)
	assert.Equal(t, 3, r.Done)
}

// A listing waits until a slow server has requeued the dead letters, so the next page finds them.
func TestDeadLetters_ListWaitsForSlowRequeue(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	url := services.URL(t, services.Rabbit)
	b, _, dead := deadQueue(t, url, Quorum, 3)
	vhost := services.RabbitVhost(t, services.Rabbit)
	// The queue's process stalls once, when the nack arrives.
	services.Ctl(t, services.Rabbit, "eval", `{ok, Q} = rabbit_amqqueue:lookup(rabbit_misc:r(<<"`+vhost+`">>, queue, <<"`+dead+`">>)),
		{Name, _} = amqqueue:get_pid(Q),
		sys:install(Name, {fun(State, Event, _) ->
			case string:find(io_lib:format("~w", [Event]), "{return,") of nomatch -> State; _ -> timer:sleep(1500), done end
		end, waiting}).`)
	began := time.Now()
	first, next, err := deadletter.List(within(t), b.DeadLetters(dead), deadletter.Query{Limit: 2})
	require.NoError(t, err)
	assert.GreaterOrEqual(t, time.Since(began), 1500*time.Millisecond, "List returned while the queue was stalled")
	second, _, err := deadletter.List(within(t), b.DeadLetters(dead), deadletter.Query{Limit: 2, After: next})
	require.NoError(t, err)
	assert.Len(t, first, 2)
	assert.Len(t, second, 1)
}

// These environment variables make the test binary run as the child of TestRedrive_SurvivesKill.
const (
	envRedriveQueue = "SETTLE_TEST_SEND_BACK"
	killedURL       = "SETTLE_TEST_SEND_BACK_URL"
	envRedriveLimit = "SETTLE_TEST_SEND_BACK_LIMIT"
)

// redriveUntilKilled is the main function of that child process. It hangs after envRedriveLimit dead
// letters, so that some remain however late the kill is.
func redriveUntilKilled() error {
	b, err := New(Config{URLs: []string{os.Getenv(killedURL)}})
	if err != nil {
		return err
	}
	left, err := strconv.Atoi(os.Getenv(envRedriveLimit))
	if err != nil {
		return err
	}
	limited := deadletter.Filter{Only: func(*deadletter.Letter) bool {
		if left == 0 {
			time.Sleep(time.Hour)
		}
		left--
		return true
	}}
	_, err = deadletter.Redrive(context.Background(), b.DeadLetters(os.Getenv(envRedriveQueue)), limited, deadletter.Options{})
	return err
}

// Listing requeues messages, and a queue with a delivery limit drops messages that are requeued too
// often. Listing more often than the limit must lose nothing.
func TestDeadLetters_ListPastLimit(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachVersion(t, func(t *testing.T, url string) {
		b, _ := testBroker(t, url, nil)
		dead, ch := rawDeadQueue(t, url, amqp.Table{"x-queue-type": "quorum", "x-delivery-limit": int64(3)})
		require.NoError(t, (&Publisher{Broker: b, RoutingKey: dead}).Publish(within(t), settle.Message{ID: "1"}, settle.Message{ID: "2"}, settle.Message{ID: "3"}))
		eventually(t, func() bool { return ready(t, ch, dead) == 3 }, "the dead letters have arrived")
		for range 10 {
			letters, _, err := deadletter.List(within(t), b.DeadLetters(dead), deadletter.Query{})
			require.NoError(t, err)
			require.Len(t, letters, 3)
		}
	})
}

// On 4.3, a message that a quorum queue dead-letters keeps its delivery count. A dead-letter queue
// declared elsewhere has the same default limit of 20, so it drops such a message when it is
// requeued. A walk must lose none of them, whether they were visited, prefetched or left over after
// an interruption. Each keeps its source, cause and key.
func TestDeadLetters_WalkKeepsMessagesPastLimit(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	url := services.URL(t, services.Rabbit)
	const n = 100
	for name, read := range map[string]func(*testing.T, deadletter.Queue){
		"a page": func(t *testing.T, letters deadletter.Queue) {
			page, _, err := deadletter.List(within(t), letters, deadletter.Query{Limit: 20})
			require.NoError(t, err)
			assert.Len(t, page, 20)
		},
		"cut short": func(t *testing.T, letters deadletter.Queue) {
			ctx, cancel := context.WithCancel(within(t))
			require.ErrorIs(t, letters.Walk(ctx, deadletter.Query{}, func(*deadletter.Letter) deadletter.Action {
				cancel()
				return deadletter.ActionKeep
			}), context.Canceled)
		},
		"stopped": func(t *testing.T, letters deadletter.Queue) {
			require.NoError(t, letters.Walk(within(t), deadletter.Query{}, func(*deadletter.Letter) deadletter.Action { return deadletter.ActionStop }))
		},
		"refused": func(t *testing.T, letters deadletter.Queue) {
			r, err := deadletter.Redrive(within(t), letters, deadletter.Filter{}, deadletter.Options{To: "absent"})
			require.NoError(t, err)
			assert.Equal(t, n, r.Refused)
		},
	} {
		t.Run(name, func(t *testing.T) {
			b, ch, queue, dead := pastTheLimit(t, url, n)
			letters := b.DeadLetters(dead)
			read(t, letters)
			eventually(t, func() bool { return ready(t, ch, dead) >= n }, "no dead letter is lost")
			all, _, err := deadletter.List(within(t), letters, deadletter.Query{})
			require.NoError(t, err)
			require.Equal(t, n, len(all), "no dead letter is duplicated")
			for _, l := range all {
				assert.Equal(t, queue, l.To)
				assert.Equal(t, "delivery_limit", l.Cause)
				assert.Equal(t, queue+".new", l.Message.Key)
			}
		})
	}
}

// pastTheLimit returns a queue and its dead-letter queue, which has n messages that are past its
// delivery limit.
func pastTheLimit(t *testing.T, url string, n int) (b *Broker, ch *amqp.Channel, queue, dead string) {
	t.Helper()
	b, _ = testBroker(t, url, nil)
	dead, ch = rawQueue(t, url, amqp.Table{"x-queue-type": "quorum"})
	queue, consuming := rawQueue(t, url, amqp.Table{"x-queue-type": "quorum", "x-dead-letter-exchange": "", "x-dead-letter-routing-key": dead})
	require.NoError(t, ch.QueueBind(queue, queue+".new", "amq.topic", false, nil))
	p := &Publisher{Broker: b, Exchange: "amq.topic", RoutingKey: queue + ".new"}
	require.NoError(t, p.Publish(within(t), make([]settle.Message, n+1)...))
	deliveries, err := consuming.Consume(queue, "", false, false, false, false, nil)
	require.NoError(t, err)
	go func() {
		for d := range deliveries {
			_ = d.Reject(true)
		}
	}()
	eventually(t, func() bool { return ready(t, ch, dead) == n+1 }, "the server has dead-lettered all messages")
	spent, _ := count(drain(t, ch, dead, 1)[0].Headers[deliveryCountHeader])
	require.Greater(t, spent, defaultDeliveryLimit, "dead letters keep their delivery count")

	return b, ch, queue, dead
}

// Acks let the server send further messages, and it drops those whose consumer is cancelled before
// they arrive.
func TestWalk_DeletingAPageKeepsTheRestPastTheLimit(t *testing.T) {
	t.Parallel()
	const n, page = 100, 16
	b, _, _, dead := pastTheLimit(t, services.URL(t, services.Rabbit), n)
	letters := b.DeadLetters(dead)
	require.NoError(t, letters.Walk(within(t), deadletter.Query{Limit: page}, func(*deadletter.Letter) deadletter.Action { return deadletter.ActionDelete }))
	rest, _, err := deadletter.List(within(t), letters, deadletter.Query{})
	require.NoError(t, err)
	assert.Equal(t, n-page, len(rest))
}

// Dead letters whose source queue is missing stay in place. However many there are, those behind
// them are redriven.
func TestRedrive_SkipsUnroutable(t *testing.T) {
	t.Parallel()
	eachServer(t, func(t *testing.T, url string) {
		const refused, good = 100, 20
		b, source, dead := deadQueue(t, url, Quorum, 0)
		var msgs []settle.Message
		for i := range refused + good {
			to := source
			if i < refused {
				to += ".absent"
			}
			msgs = append(msgs, settle.Message{ID: strconv.Itoa(i), Headers: settle.Headers{settle.HeaderDeadSource: queueName(to)}})
		}
		require.NoError(t, (&Publisher{Broker: b, RoutingKey: dead}).Publish(within(t), msgs...))
		r, err := deadletter.Redrive(within(t), b.DeadLetters(dead), deadletter.Filter{}, deadletter.Options{})
		require.NoError(t, err)
		assert.Equal(t, good, r.Done)
		assert.Equal(t, refused, r.Refused)
		ch := rawChannel(t, url)
		eventually(t, func() bool { return ready(t, ch, dead) == refused }, "the unroutable dead letters remain")
		assert.Equal(t, good, ready(t, ch, source))
	})
}
