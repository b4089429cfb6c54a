package rabbit

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/testkit/faults"
	"github.com/settlemq/settle/internal/testkit/services"
)

// Permission patterns.
const (
	noName      = "^$"
	defaultOnly = `^amq\.default$`
)

// deadFixture is a vhost with a restricted user. It has delivery-limit policies for queues whose names
// start with "limit0.", "limit1." and "limit5.".
type deadFixture struct {
	*account
	server version
}

// eachDeadFixture runs a test on a server that does not count returned messages and on one that
// does, and in the long suite on the other versions too. The user may read every queue and has the
// given write permission.
func eachDeadFixture(t *testing.T, write string, test func(t *testing.T, f deadFixture)) {
	t.Parallel()
	for _, s := range []services.Service{services.Rabbit, services.Rabbit40, services.Rabbit42, services.Rabbit310} {
		t.Run(string(s), func(t *testing.T) {
			olderServers.Declare(t, string(s))
			if s == services.Rabbit42 {
				services.TestAll(t)
			}
			t.Parallel()
			test(t, newDeadFixture(t, s, write))
		})
	}
}

func newDeadFixture(t *testing.T, s services.Service, write string) deadFixture {
	a := newAccount(t, s)
	a.ctl("eval", fmt.Sprintf(`Name = <<%q>>,
		ok = rabbit_auth_backend_internal:set_permissions(Name, Name, <<%q>>, <<%q>>, <<".*">>, <<"test">>),
		[ok = rabbit_policy:set(Name, <<"limit", ($0 + N)>>, <<"^limit", ($0 + N)>>,
			[{<<"delivery-limit">>, N}], 0, <<"queues">>, <<"test">>) || N <- [0, 1, 5]].`, a.vhost, noName, write))
	return deadFixture{account: a, server: dialServer(t, a.guest()).version}
}

// testDeadQueue is a dead-letter queue, and the queue that its messages came from.
type testDeadQueue struct {
	deadletter.Queue // as the restricted user
	name, source     string
	ids              []string // the message IDs, oldest first
	admin            *amqp.Channel
}

func (f deadFixture) emptyQueue(t *testing.T, name string, n int, args amqp.Table) *testDeadQueue {
	t.Helper()
	b, _ := testBroker(t, f.url, nil)
	q := &testDeadQueue{name: name + ".dead", source: "source." + name, admin: rawChannel(t, f.guest())}
	q.Queue = b.DeadLetters(q.name)
	_, err := q.admin.QueueDeclare(q.name, true, false, false, false, args)
	require.NoError(t, err)
	for i := range n {
		q.ids = append(q.ids, strconv.Itoa(i))
	}
	return q
}

// queue returns a queue with n dead letters like those that settle publishes.
func (f deadFixture) queue(t *testing.T, name string, n int, args amqp.Table) *testDeadQueue {
	t.Helper()
	q := f.emptyQueue(t, name, n, args)
	_, err := q.admin.QueueDeclare(q.source, true, false, false, false, nil)
	require.NoError(t, err)
	q.fill(t, q.name, amqp.Table{settle.HeaderDeadSource: queueName(q.source)})
	return q
}

// movedQueue returns a queue with n dead letters that the server moved after 25 attempts.
func (f deadFixture) movedQueue(t *testing.T, name string, n int, args amqp.Table) *testDeadQueue {
	t.Helper()
	q := f.emptyQueue(t, name, n, args)
	_, err := q.admin.QueueDeclare(q.source, true, false, false, false, amqp.Table{
		"x-queue-type": "quorum", "x-delivery-limit": 24, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": q.name,
	})
	require.NoError(t, err)
	q.fill(t, q.source, nil)
	failing := rawChannel(t, f.guest())
	deliveries, err := failing.Consume(q.source, "", false, false, false, false, nil)
	require.NoError(t, err)
	go func() {
		for d := range deliveries {
			_ = d.Reject(true)
		}
	}()
	q.awaitLength(t, n)
	require.NoError(t, failing.Close())
	return q
}

func (q *testDeadQueue) fill(t *testing.T, queue string, headers amqp.Table) {
	t.Helper()
	var msgs []amqp.Publishing
	for _, id := range q.ids {
		msgs = append(msgs, amqp.Publishing{MessageId: id, Headers: headers})
	}
	publishTo(t, q.admin, queue, msgs...)
}

// awaitLength waits until the queue has at least n messages and no consumers.
func (q *testDeadQueue) awaitLength(t *testing.T, n int) {
	t.Helper()
	eventually(t, func() bool {
		state, err := q.admin.QueueDeclarePassive(q.name, true, false, false, false, nil)
		return err == nil && state.Messages >= n && state.Consumers == 0
	}, "no dead letter is lost")
}

// takeIDs empties a queue and returns the message IDs.
func (q *testDeadQueue) takeIDs(t *testing.T, queue string) (ids []string) {
	t.Helper()
	for _, d := range drain(t, q.admin, queue, ready(t, q.admin, queue)) {
		ids = append(ids, d.MessageId)
	}
	return ids
}

// pagedIDs lists all pages and returns the message IDs.
func pagedIDs(t *testing.T, q deadletter.Queue, query deadletter.Query) (ids []string) {
	t.Helper()
	for {
		page, next, err := deadletter.List(within(t), q, query)
		require.NoError(t, err)
		for _, l := range page {
			ids = append(ids, l.Message.ID)
		}
		if next == "" {
			return ids
		}
		query.After = next
	}
}

func quorumArgs() amqp.Table { return amqp.Table{"x-queue-type": "quorum"} }

// deadOperations are all operations, each applied to the dead letter with the given ID.
var deadOperations = map[string]func(ctx context.Context, q deadletter.Queue, id string) error{
	"list": func(ctx context.Context, q deadletter.Queue, _ string) error {
		_, _, err := deadletter.List(ctx, q, deadletter.Query{})
		return err
	},
	"get": func(ctx context.Context, q deadletter.Queue, id string) error {
		_, err := deadletter.Get(ctx, q, id)
		return err
	},
	"search": func(ctx context.Context, q deadletter.Queue, id string) error {
		_, err := deadletter.Search(ctx, q, deadletter.Query{Filter: deadletter.Filter{ID: id}}, 0)
		return err
	},
	"dry run": func(ctx context.Context, q deadletter.Queue, id string) error {
		_, err := deadletter.Delete(ctx, q, deadletter.Filter{ID: id}, deadletter.Options{DryRun: true})
		return err
	},
	"redrive": func(ctx context.Context, q deadletter.Queue, id string) error {
		_, err := deadletter.Redrive(ctx, q, deadletter.Filter{ID: id}, deadletter.Options{})
		return err
	},
	"edit": func(ctx context.Context, q deadletter.Queue, id string) error {
		return deadletter.RedriveEdited(ctx, q, id, deadletter.Edit{Body: []byte("edited")})
	},
	"delete": func(ctx context.Context, q deadletter.Queue, id string) error {
		_, err := deadletter.Delete(ctx, q, deadletter.Filter{ID: id}, deadletter.Options{})
		return err
	},
}

func TestDeadLetters_ReadPermissionOnly(t *testing.T) {
	eachDeadFixture(t, noName, func(t *testing.T, f deadFixture) {
		t.Run("quorum queue is refused untouched", func(t *testing.T) {
			q := f.queue(t, "refused", 10, quorumArgs())
			for name, operation := range deadOperations {
				err := operation(within(t), q.Queue, "3")
				require.ErrorIs(t, err, deadletter.ErrMayLoseData, name)
				assert.ErrorContains(t, err, `write to "amq.default"`, name)
			}
			for _, d := range drain(t, q.admin, q.name, len(q.ids)) {
				assert.False(t, d.Redelivered)
			}
			assert.Empty(t, pagedIDs(t, q, deadletter.Query{}), "an empty queue has nothing to lose")
		})
		t.Run("AllowLoss overrides", func(t *testing.T) {
			q := f.queue(t, "allowed", 10, quorumArgs())
			assert.Equal(t, q.ids, pagedIDs(t, q, deadletter.Query{Limit: 4, Filter: deadletter.Filter{AllowLoss: true}}))
			assert.Equal(t, q.ids, q.takeIDs(t, q.name))
		})
		t.Run("classic queue", func(t *testing.T) {
			q := f.queue(t, "classic", 10, nil)
			assert.Equal(t, q.ids, pagedIDs(t, q, deadletter.Query{Limit: 4}))
			require.ErrorContains(t, deadOperations["redrive"](within(t), q, "3"), "amq.default")
			require.NoError(t, deadOperations["delete"](within(t), q, "4"))
			assert.Equal(t, slices.Delete(q.ids, 4, 5), q.takeIDs(t, q.name))
		})
	})
}

// The end of its last consumer would delete an auto-delete queue.
func TestDeadLetters_ListKeepsAutoDeleteQueue(t *testing.T) {
	t.Parallel()
	f := newDeadFixture(t, services.Rabbit, noName)
	q := &testDeadQueue{name: "auto.dead", ids: []string{"a", "b", "c"}, admin: rawChannel(t, f.guest())}
	_, err := q.admin.QueueDeclare(q.name, true, true, false, false, nil)
	require.NoError(t, err)
	q.fill(t, q.name, nil)
	for _, url := range []string{f.url, f.guest()} {
		b, _ := testBroker(t, url, nil)
		assert.Equal(t, q.ids, pagedIDs(t, b.DeadLetters(q.name), deadletter.Query{Limit: 2}))
	}
	assert.Equal(t, q.ids, q.takeIDs(t, q.name))
}

func TestDeadLetters_HiddenDeliveryLimit(t *testing.T) {
	eachDeadFixture(t, defaultOnly, func(t *testing.T, f deadFixture) {
		for _, policy := range []string{"limit0", "limit5"} {
			t.Run("listing with "+policy, func(t *testing.T) {
				q := f.queue(t, policy+".list", 10, (&Queue{Kind: Quorum}).arguments(f.server))
				for range 2 {
					require.Equal(t, q.ids, pagedIDs(t, q, deadletter.Query{Limit: 3}))
				}
				assert.Equal(t, q.ids, q.takeIDs(t, q.name))
			})
		}
		t.Run("every operation keeps the unselected", func(t *testing.T) {
			q := f.queue(t, "limit1.operations", 10, quorumArgs())
			letters, _, err := deadletter.List(within(t), q, deadletter.Query{})
			require.NoError(t, err)
			for i, name := range []string{"list", "get", "search", "dry run", "redrive", "edit", "delete"} {
				require.NoError(t, deadOperations[name](within(t), q.Queue, letters[i].ID), name)
			}
			assert.Equal(t, []string{"0", "1", "2", "3", "7", "8", "9"}, q.takeIDs(t, q.name))
			assert.Equal(t, []string{"4", "5"}, q.takeIDs(t, q.source))
		})
		t.Run("letters that the server moved", func(t *testing.T) {
			q := f.movedQueue(t, "limit5.moved", 6, quorumArgs())
			before, _, err := deadletter.List(within(t), q, deadletter.Query{})
			require.NoError(t, err)
			require.Len(t, before, 6)
			after, _, err := deadletter.List(within(t), q, deadletter.Query{})
			require.NoError(t, err)
			assert.Equal(t, before, after)
			for _, d := range drain(t, q.admin, q.name, 6) {
				assert.Contains(t, d.Headers, deathHeader)
			}
		})
	})
}

func TestDeadLetters_FullQueue(t *testing.T) {
	eachDeadFixture(t, defaultOnly, func(t *testing.T, f deadFixture) {
		for name, c := range map[string]struct {
			overflow string
			length   int
		}{
			"full":      {"reject-publish", 29}, // a quorum queue accepts one more
			"overfull":  {"reject-publish", 5},
			"drop-head": {"drop-head", 30},
		} {
			t.Run(name, func(t *testing.T) {
				q := f.movedQueue(t, name, 30, quorumArgs())
				f.ctl("eval", fmt.Sprintf(`ok = rabbit_policy:set(<<%q>>, <<%q>>, <<"^%[2]s">>,
					[{<<"max-length">>, %d}, {<<"overflow">>, <<%q>>}], 0, <<"queues">>, <<"test">>).`, f.vhost, name, c.length, c.overflow))
				for range 2 {
					page, _, err := deadletter.List(within(t), q, deadletter.Query{Limit: 2})
					require.NoError(t, err)
					assert.Len(t, page, 2)
				}
				assert.ElementsMatch(t, q.ids, q.takeIDs(t, q.name))
			})
		}
	})
}

// Each operation is interrupted halfway, more often than the delivery limit allows returns. To the
// server, a cut connection that cannot be redialled is the same as a killed process.
func TestDeadLetters_InterruptionLosesNothing(t *testing.T) {
	services.Extended(t)
	actions := map[string]deadletter.Action{"list": deadletter.ActionKeep, "redrive": deadletter.ActionRedrive, "delete": deadletter.ActionDelete}
	eachDeadFixture(t, defaultOnly, func(t *testing.T, f deadFixture) {
		for name, action := range actions {
			t.Run(name, func(t *testing.T) {
				const n = 12
				q := f.movedQueue(t, "limit1."+name, n, quorumArgs())
				for _, cut := range []bool{true, true, true, false, false} {
					line := faults.Proxy(t, f.url)
					b, _ := testBroker(t, line.URL(), nil)
					ctx, cancel := context.WithCancel(within(t))
					visited := 0
					err := b.DeadLetters(q.name).Walk(ctx, deadletter.Query{}, func(l *deadletter.Letter) deadletter.Action {
						visited++
						if visited == 3 && cut {
							line.Refuse()
							line.Sever()
						} else if visited == 3 {
							cancel()
						}
						if l.Message.ID == "1" || l.Message.ID == "2" {
							return action
						}
						return deadletter.ActionKeep
					})
					cancel()
					require.Error(t, err, "an incomplete walk fails")
					q.awaitLength(t, n-2)
				}
				remaining := append(q.takeIDs(t, q.name), q.takeIDs(t, q.source)...)
				if action == deadletter.ActionDelete {
					remaining = append(remaining, "1", "2")
				}
				assert.Subset(t, remaining, q.ids)
			})
		}
	})
}

// Reading a live queue, as `settle tail` does, spends no attempt and keeps the routing key.
func TestDeadLetters_PeekKeepsLiveMessages(t *testing.T) {
	eachDeadFixture(t, defaultOnly, func(t *testing.T, f deadFixture) {
		q := f.emptyQueue(t, "limit1.live", 0, quorumArgs())
		require.NoError(t, q.admin.QueueBind(q.name, "eu.new", "amq.topic", false, nil))
		admin, _ := testBroker(t, f.guest(), nil)
		require.NoError(t, (&Publisher{Broker: admin, Exchange: "amq.topic", RoutingKey: "eu.new"}).Publish(within(t), settle.Message{ID: "a"}, settle.Message{ID: "b"}))
		failed, _, err := q.admin.Get(q.name, false)
		require.NoError(t, err)
		require.NoError(t, failed.Reject(true))
		q.awaitLength(t, 2)
		for range 3 {
			require.NoError(t, q.Walk(within(t), deadletter.Query{Limit: 1}, func(*deadletter.Letter) deadletter.Action { return deadletter.ActionKeep }))
		}
		var got []string
		for _, d := range drain(t, q.admin, q.name, 2) {
			counts, _ := countsOf(&d, q.name, CountHeader, true, -1)
			got = append(got, fmt.Sprint(d.MessageId, " ", (&copyMaker{queue: q.name}).key(&d), " ", counts.attempt()))
		}
		assert.Equal(t, "a eu.new 2, b eu.new 1", strings.Join(got, ", "))
	})
}

// From 4.3 on, the headers of a copy could push the oldest message out of such a queue.
func TestDeadLetters_DropHeadByteLimitIsRefused(t *testing.T) {
	t.Parallel()
	url := services.URL(t, services.Rabbit)
	b, _ := testBroker(t, url, nil)
	for overflow, want := range map[string]error{"drop-head": deadletter.ErrMayLoseData, "reject-publish": nil} {
		dead, ch := rawDeadQueue(t, url, amqp.Table{"x-queue-type": "quorum", "x-max-length-bytes": 10_000, "x-overflow": overflow})
		publishTo(t, ch, dead, amqp.Publishing{MessageId: "a"})
		_, _, err := deadletter.List(within(t), b.DeadLetters(dead), deadletter.Query{})
		require.ErrorIs(t, err, want)
		assert.Equal(t, []string{"a"}, pagedIDs(t, b.DeadLetters(dead), deadletter.Query{Filter: deadletter.Filter{AllowLoss: true}}))
	}
}

// A policy hides the byte limit. Copying the whole queue would displace a third of it.
func TestDeadLetters_HiddenByteLimitStopsTheWalk(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	const counted, plain = 5, 500
	f := newDeadFixture(t, services.Rabbit, defaultOnly)
	q := f.movedQueue(t, "bytes", counted, quorumArgs())
	publishTo(t, q.admin, q.name, slices.Repeat([]amqp.Publishing{{Body: make([]byte, 100)}}, plain)...)
	f.ctl("eval", fmt.Sprintf(`ok = rabbit_policy:set(<<%q>>, <<"bytes">>, <<"^bytes">>,
		[{<<"max-length-bytes">>, 52000}], 0, <<"queues">>, <<"test">>).`, f.vhost))
	q.awaitLength(t, counted+plain)
	_, _, err := deadletter.List(within(t), q, deadletter.Query{Limit: 2})
	assert.ErrorContains(t, err, "max-length-bytes")
	q.awaitLength(t, plain*9/10)
}

// A long walk starts more consumers than the server can requeue for in order.
func TestDeadLetters_LongWalkKeepsOrder(t *testing.T) {
	services.TestAll(t)
	t.Parallel()
	const n = 80 * maxWindow
	b, _, dead := deadQueue(t, services.URL(t, services.Rabbit), Quorum, n)
	for range 2 {
		visited := 0
		misplaced := 0
		require.NoError(t, b.DeadLetters(dead).Walk(t.Context(), deadletter.Query{}, func(l *deadletter.Letter) deadletter.Action {
			if l.Message.ID != strconv.Itoa(visited) {
				misplaced++
			}
			visited++
			return deadletter.ActionKeep
		}))
		assert.Equal(t, n, visited)
		assert.Zero(t, misplaced)
	}
}

func TestDeadLetters_AlarmRefusesQuorumQueue(t *testing.T) {
	t.Parallel()
	b, _, dead := deadQueue(t, services.URL(t, services.Rabbit), Quorum, 2)
	c, err := b.publishing.get(within(t))
	require.NoError(t, err)
	c.blocked.Store(&blockedPeriod{reason: "low on memory"})
	defer c.blocked.Store(nil)
	_, _, err = deadletter.List(within(t), b.DeadLetters(dead), deadletter.Query{})
	assert.ErrorIs(t, err, deadletter.ErrMayLoseData)
	assert.ErrorIs(t, err, settle.ErrBlocked)
}

func TestDeadLetters_StreamIsRejected(t *testing.T) {
	t.Parallel()
	url := services.URL(t, services.Rabbit)
	b, _ := testBroker(t, url, nil)
	dead, ch := rawDeadQueue(t, url, amqp.Table{"x-queue-type": "stream"})
	publishTo(t, ch, dead, amqp.Publishing{})
	eventually(t, func() bool { return ready(t, ch, dead) > 0 }, "the server has counted the message")
	_, _, err := deadletter.List(within(t), b.DeadLetters(dead), deadletter.Query{})
	assert.ErrorContains(t, err, "is a stream")
}
