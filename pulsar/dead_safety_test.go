package pulsar

import (
	"context"
	"errors"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	client "github.com/apache/pulsar-client-go/pulsar"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/testkit/faults"
	"github.com/settlemq/settle/internal/testkit/services"
)

// addLetters publishes dead letters of g.source, each with its name as the body, and a key.
func (g *deadFixture) addLetters(names ...string) {
	g.t.Helper()
	origin, _ := fullName(g.topic)
	letters := make([]*client.ProducerMessage, len(names))
	for i, name := range names {
		letters[i] = &client.ProducerMessage{Key: "key-" + name, Payload: []byte(name), Properties: map[string]string{
			PropertyRealTopic: origin, PropertyOriginID: name, settle.HeaderDeadSource: g.source.Name(),
		}}
	}
	require.NoError(g.t, errors.Join(g.source.Broker.copySender(g.dead).deliver(testContext(g.t), letters)...))
}

// sendRaw publishes an unbatched message as another client would.
func (v *server) sendRaw(topic string, m *client.ProducerMessage) {
	v.t.Helper()
	v.sendEdited(topic, m, nil)
}

// sendEdited is like sendRaw, and lets the MessageCrypto of editor change the metadata. editor may be nil.
func (v *server) sendEdited(topic string, m *client.ProducerMessage, editor *client.ProducerEncryptionInfo) {
	v.t.Helper()
	p, err := v.raw.CreateProducer(client.ProducerOptions{Topic: topic, DisableBatching: true, SendTimeout: -1, Encryption: editor})
	require.NoError(v.t, err)
	defer p.Close()
	_, err = p.Send(testContext(v.t), m)
	require.NoError(v.t, err)
}

func (v *server) backlogOf(topic string) int {
	v.t.Helper()
	s, err := v.stats(topic, 0)
	require.NoError(v.t, err)
	return s.Subscriptions[subscriptionName].MsgBacklog
}

func (v *server) compact(topic string) {
	v.t.Helper()
	v.do(http.MethodPut, path(topic)+"/compaction", nil)
	await(v.t, "the topic is not compacted", func() bool {
		return strings.Contains(string(v.do(http.MethodGet, path(topic)+"/compaction", nil)), "SUCCESS")
	})
}

// asGuest returns a broker whose role has only the permissions that a test grants, and its log.
func (v *server) asGuest() (*Broker, *logText) {
	log := new(logText)
	return v.broker(func(c *Config) {
		c.Token = services.PulsarGuestToken(v.t)
		c.Logger = log.logger()
	}), log
}

func (v *server) grantGuest(topic string, permissions ...string) {
	v.t.Helper()
	v.do(http.MethodPost, path(topic)+"/permissions/guest", permissions)
}

func TestRedrive_IntoCompactedTopicNeedsConfirmation(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	g := newDeadFixture(t, 0)
	g.addLetters("ann", "bob", "eve")
	require.Equal(t, 1, g.redrive(deadletter.Filter{Key: "key-eve"}))
	g.compact(g.topic) // the earlier redrive's compaction check must not block compaction

	for _, o := range []deadletter.Options{{}, {DryRun: true}, {To: g.topic}} {
		_, err := deadletter.Redrive(testContext(t), g.letters, deadletter.Filter{}, o)
		require.ErrorIs(t, err, deadletter.ErrMayLoseData)
		assert.ErrorContains(t, err, "is compacted")
	}
	left := g.list(deadletter.Query{})
	require.Len(t, left, 2)
	assert.ErrorIs(t, deadletter.RedriveEdited(testContext(t), g.letters, left[0].ID, deadletter.Edit{Body: []byte("fixed")}), deadletter.ErrMayLoseData)
	assert.Equal(t, 1, g.backlogOf(g.topic))
	assert.Equal(t, 2, g.redrive(deadletter.Filter{AllowLoss: true}))
}

func TestCountedCopies_RejectCompactedTopic(t *testing.T) {
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	s := v.newJobs(v.broker())
	v.sendRaw(s.Topic, &client.ProducerMessage{Key: "key", Payload: []byte("m")})
	v.compact(s.Topic)
	config := requireConfigError(t, durable(s.Broker, s.Topic), settle.Options{})
	assert.Equal(t, "DurableDelays", config.Setting)
	assert.Contains(t, config.Fix, "set RetryTopic")
	assert.NoError(t, runOnce(t, s, settle.Options{}, time.Minute))
}

func TestRetryTopic_CompactionLosesNoRetry(t *testing.T) {
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	s := v.newJobs(v.broker())
	require.NoError(t, s.Publish(testContext(t), settle.Message{Key: "key", Body: []byte("old")}, settle.Message{Key: "key", Body: []byte("new")}))
	first := open(t, s, newJournal())
	for _, d := range take(t, first, 2) {
		storeRetry(t, first, d, 0)
	}
	closeSession(t, first)
	v.compact(s.RetryTopic)
	v.unload(s.RetryTopic)
	j := newJournal()
	run(t, j, s, ack, settle.Options{})
	j.awaitSettled(t, "old", "new")
}

func TestRedrive_CreatesNoTopicWithoutConfirmation(t *testing.T) {
	t.Parallel()
	g := newDeadFixture(t, 0)
	g.addLetters("ann")
	typo := newName()
	defer g.remove(typo, 0)
	for _, to := range []string{typo, ""} {
		if to == "" {
			g.remove(g.topic, 0)
		}
		r, err := deadletter.Redrive(testContext(t), g.letters, deadletter.Filter{}, deadletter.Options{To: to})
		require.NoError(t, err)
		require.Len(t, r.Refusals, 1)
		assert.ErrorIs(t, r.Refusals[0].Err, deadletter.ErrMayLoseData)
	}
	for _, topic := range []string{typo, g.topic} {
		_, err := g.stats(topic, 0)
		assert.Error(t, err, "the topic was created")
	}
	assert.Equal(t, 1, g.redrive(deadletter.Filter{AllowLoss: true}))
}

// Each step grants only what the manual's table lists for the next operation.
func TestDeadLetters_WorkWithDocumentedPermissions(t *testing.T) {
	t.Parallel()
	g := newDeadFixture(t, 0)
	g.addLetters("a", "b", "c")
	guest, _ := g.asGuest()
	g.letters = guest.DeadLetters(g.dead, subscriptionName)

	g.grantGuest(g.dead, "consume")
	all := g.list(deadletter.Query{Limit: 2})
	require.Equal(t, []string{"a", "b", "c"}, bodies(all))
	_, err := deadletter.Get(testContext(t), g.letters, all[1].ID)
	require.NoError(t, err)
	depth, err := (&Subscription{Broker: guest, Topic: g.dead, SubscriptionName: subscriptionName}).Depth(testContext(t), "")
	require.NoError(t, err)
	assert.Equal(t, new(3), depth.Unsettled)
	r, err := deadletter.Delete(testContext(t), g.letters, deadletter.Filter{IDs: []string{all[0].ID}}, deadletter.Options{})
	require.NoError(t, err)
	assert.Equal(t, 1, r.Done)

	g.grantGuest(g.topic, "produce")
	err = deadletter.RedriveEdited(testContext(t), g.letters, all[1].ID, deadletter.Edit{Body: []byte("fixed")})
	require.ErrorIs(t, err, deadletter.ErrMayLoseData)
	assert.ErrorContains(t, err, `grant the role "consume"`)
	require.NoError(t, deadletter.RedriveEdited(testContext(t), g.letters, all[1].ID, deadletter.Edit{Body: []byte("fixed"), AllowLoss: true}))

	g.grantGuest(g.topic, "produce", "consume")
	assert.Equal(t, 1, g.redrive(deadletter.Filter{}))
	copies, err := g.readAll(g.topic)
	require.NoError(t, err)
	require.Len(t, copies, 2)
	origin, _ := fullName(g.topic)
	assert.Empty(t, copies[0].Properties()[PropertyFor], "a copy for a subscription that may be gone would be lost")
	assert.True(t, targetOf(subscriptionName, origin).matches(copies[1].Properties()), "only the original subscription receives it")
}

func TestRedrive_ToAllSubscriptionsNeedsConfirmation(t *testing.T) {
	t.Parallel()
	g := newDeadFixture(t, 0, "without a key")
	guest, _ := g.asGuest()
	g.letters = guest.DeadLetters(g.dead, subscriptionName)
	g.grantGuest(g.dead, "consume")
	g.grantGuest(g.topic, "produce")
	for _, o := range []deadletter.Options{{}, {DryRun: true}} {
		_, err := deadletter.Redrive(testContext(t), g.letters, deadletter.Filter{}, o)
		require.ErrorIs(t, err, deadletter.ErrMayLoseData)
		assert.ErrorContains(t, err, "every subscription")
	}
	assert.Equal(t, 1, g.redrive(deadletter.Filter{AllowLoss: true}))
}

func TestDeadLetters_ReadingCreatesNoSubscriptionOnOtherPartitions(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := v.topic(3, "")
	part := func(n string) string { return topic + partitionMark + n }
	for _, n := range []string{"0", "2"} {
		v.do(http.MethodPut, path(part(n))+"/subscription/"+subscriptionName, map[string]any{"ledgerId": -1, "entryId": -1, "partitionIndex": -1})
	}
	for _, n := range []string{"0", "1", "2"} {
		v.sendRaw(part(n), &client.ProducerMessage{Payload: []byte(n)})
	}
	s := &Subscription{Broker: v.broker(), Topic: topic, SubscriptionName: subscriptionName}
	depth, err := s.Depth(testContext(t), "")
	require.NoError(t, err)
	assert.Equal(t, new(2), depth.Unsettled)
	letters, _, err := deadletter.List(testContext(t), s.DeadLetters(topic), deadletter.Query{Filter: deadletter.Filter{AllowLive: true}})
	require.NoError(t, err)
	require.Equal(t, []string{"0", "2"}, bodies(letters))
	assert.True(t, strings.HasSuffix(letters[1].ID, ":2"), letters[1].ID)
	await(t, "a subscription was created", func() bool {
		stats, err := v.stats(part("1"), 0)
		return err == nil && len(stats.Subscriptions) == 0
	})
}

func TestDeadLetters_ReadingAcknowledgesNothingOfALiveSubscription(t *testing.T) {
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := v.topic(0, subscriptionName)
	full, _ := fullName(topic)
	v.sendCorrupt(topic)
	v.sendRaw(topic, &client.ProducerMessage{Payload: []byte("copy"), Properties: map[string]string{PropertyFor: string(targetOf("other", full))}})
	v.sendRaw(topic, &client.ProducerMessage{Payload: []byte("plain")})
	var log logText
	q := v.broker(func(c *Config) { c.Logger = log.logger() }).DeadLetters(topic, subscriptionName)
	live := deadletter.Filter{AllowLive: true}

	letters, _, err := deadletter.List(testContext(t), q, deadletter.Query{Filter: live})
	require.NoError(t, err)
	assert.Equal(t, []string{"plain"}, bodies(letters))
	assert.Contains(t, log.String(), "unreadable dead letter skipped")
	assert.Equal(t, 3, v.backlogOf(topic))

	r, err := deadletter.Delete(testContext(t), q, live, deadletter.Options{})
	assert.ErrorContains(t, err, "1 entries were not examined")
	assert.Equal(t, 1, r.Done)
	assert.Equal(t, 2, v.backlogOf(topic))
}

func TestDeadLetters_ChangeFailsIfAnotherConsumerHoldsSome(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for name, late := range map[string]bool{"idle topic": false, "new dead letter": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			g := newDeadFixture(t, 0)
			g.addLetters("held", "free")
			full, _ := fullName(g.dead)
			holder, err := g.source.Broker.join(t.Context(), full, subscriptionName, Shared, nil)
			require.NoError(t, err)
			defer holder.Close()
			_, _, err = holder.ReadEntry()
			require.NoError(t, err)

			addLate := sync.OnceFunc(func() { g.addLetters("late") })
			r, err := deadletter.Redrive(testContext(t), g.letters, deadletter.Filter{Only: func(*deadletter.Letter) bool {
				if late {
					addLate()
				}
				return true
			}}, deadletter.Options{})
			assert.ErrorContains(t, err, "1 entries were not examined")
			assert.Equal(t, 1, r.Done)
		})
	}
}

func TestDeadLetters_PartlyRemovedBatch(t *testing.T) {
	t.Parallel()
	names := numbered(3)
	setUp := func(t *testing.T) *deadFixture {
		t.Parallel()
		g := newDeadFixture(t, 0)
		g.publishBatch(g.dead, names)
		g.letters = g.source.deadLetters(g.dead)
		return g
	}
	t.Run("a stopped walk republishes the whole rest", func(t *testing.T) {
		g := setUp(t)
		require.NoError(t, g.letters.Walk(testContext(t), deadletter.Query{}, func(l *deadletter.Letter) deadletter.Action {
			if string(l.Message.Body) == names[0] {
				return deadletter.ActionDelete
			}
			return deadletter.ActionStop
		}))
		assert.Equal(t, names[1:], bodies(g.list(deadletter.Query{})))
		copies, err := g.readAll(g.dead)
		require.NoError(t, err)
		assert.Len(t, copies, len(names)+2)
	})
	t.Run("a rejected rest is an error", func(t *testing.T) {
		g := setUp(t)
		guest, _ := g.asGuest()
		g.grantGuest(g.dead, "consume")
		first := deadletter.Filter{Text: names[0], AllowLive: true}
		_, err := deadletter.Delete(testContext(t), guest.DeadLetters(g.dead, subscriptionName), first, deadletter.Options{})
		assert.ErrorContains(t, err, "only partly removed")
		assert.ErrorContains(t, err, "produce")
		assert.Subset(t, bodies(g.list(deadletter.Query{})), names[1:])
	})
}

func TestDeadLetters_InterruptedRedriveFailsAndLosesNothing(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for _, name := range []string{"cancel", "disconnect"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			g := newDeadFixture(t, 0)
			names := numbered(maxGroupLetters + 20)
			g.addLetters(names...)
			ctx, cancel := context.WithCancel(testContext(t))
			defer cancel()
			visited := 0
			r, err := deadletter.Redrive(ctx, g.letters, deadletter.Filter{Only: func(*deadletter.Letter) bool {
				visited++
				switch {
				case visited != maxGroupLetters+1:
				case name == "cancel":
					cancel()
				default:
					g.unload(g.dead)
				}
				return true
			}}, deadletter.Options{})
			require.Error(t, err)
			assert.Less(t, r.Done, len(names))

			g.redrive(deadletter.Filter{})
			copies, err := g.readAll(g.topic)
			require.NoError(t, err)
			var arrived []string
			for _, m := range copies {
				arrived = append(arrived, string(m.Payload()))
			}
			assert.Subset(t, arrived, names)
			assert.Zero(t, g.backlogOf(g.dead))
		})
	}
}

func TestOpen_CompactionCheckIsSilentWithDocumentedPermissions(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for _, partitions := range []int{0, 2} {
		g := newDeadFixture(t, partitions)
		g.addLetters("a")
		guest, log := g.asGuest()
		g.grantGuest(g.topic, "produce", "consume")
		s := &Subscription{Broker: guest, Topic: g.topic, SubscriptionName: subscriptionName, CountedCopies: true}
		c, err := s.Open(testContext(t), settle.Registration{Workers: 1, Prefetch: 1, Batch: 1, Logger: log.logger(), Notify: func(settle.Notice) {}})
		require.NoError(t, err)
		closeSession(t, c.(*consumer))
		assert.NotContains(t, log.String(), compactionTask.Name)
	}
}

func TestRedrive_UnconfirmedCopyIsReportedAsUnknown(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	g := newDeadFixture(t, 0)
	g.addLetters("first", "second")
	line := faults.Proxy(t, g.url)
	defer line.Close()
	b := g.broker(func(c *Config) { c.URL = line.URL() })
	ctx, cancel := context.WithCancel(testContext(t))
	defer cancel()
	line.VanishAfter("edited body")
	edited := make(chan error, 1)
	id := g.list(deadletter.Query{})[0].ID
	go func() {
		edited <- deadletter.RedriveEdited(ctx, b.DeadLetters(g.dead, subscriptionName), id, deadletter.Edit{Body: []byte("edited body")})
	}()
	await(t, "the copy was not sent", func() bool { return line.Vanished() && g.backlogOf(g.topic) == 1 })
	line.Refuse()
	line.Sever()
	cancel()
	err := <-edited
	assert.ErrorIs(t, err, settle.ErrUnconfirmed)
	assert.ErrorContains(t, err, "may have been redriven")
}
