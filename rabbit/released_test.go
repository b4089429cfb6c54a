package rabbit

import (
	"bytes"
	"encoding/json"
	"os"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
)

// restoreReleased repeats the declarations and publishes of a release with the plain client, and
// returns the name of the consumed queue. See internal/compat/testdata/generate.sh.
func restoreReleased(t *testing.T, url, release string) string {
	queue := newName()
	text, err := os.ReadFile("testdata/released-" + release + ".json")
	require.NoError(t, err)
	text = bytes.ReplaceAll(text, []byte("$NAME"), []byte(queue))
	var fixture struct {
		Exchanges         map[string]string
		ExchangeArguments map[string]amqp.Table
		Queues            map[string]amqp.Table
		Bindings          []Binding
		Messages          []struct {
			Exchange, RoutingKey, ID, Body string
			Type, ContentType, Expiration  string
			Timestamp                      time.Time
			Headers                        amqp.Table
		}
	}
	require.NoError(t, json.Unmarshal(text, &fixture))

	s := dialServer(t, url)
	ch := rawChannel(t, url)
	for name, kind := range fixture.Exchanges {
		require.NoError(t, ch.ExchangeDeclare(name, kind, true, false, false, false, fixture.ExchangeArguments[name]))
		t.Cleanup(func() { assert.NoError(t, ch.ExchangeDelete(name, false, false)) })
	}
	for name, arguments := range fixture.Queues {
		s.remove(name)
		_, err := ch.QueueDeclare(name, true, false, false, false, withIntegers(arguments))
		require.NoError(t, err)
	}
	for _, b := range fixture.Bindings {
		if b.Queue != "" {
			require.NoError(t, ch.QueueBind(b.Queue, b.Key, b.Exchange, false, nil))
		} else {
			require.NoError(t, ch.ExchangeBind(b.ToExchange, b.Key, b.Exchange, false, nil))
		}
	}
	for _, m := range fixture.Messages {
		msg := amqp.Publishing{
			MessageId: m.ID, Body: []byte(m.Body), Headers: withIntegers(m.Headers), DeliveryMode: amqp.Persistent,
			Type: m.Type, ContentType: m.ContentType, Expiration: m.Expiration, Timestamp: m.Timestamp,
		}
		require.NoError(t, ch.PublishWithContext(within(t), m.Exchange, m.RoutingKey, false, false, msg))
	}
	return queue
}

// withIntegers turns the numbers of a table from JSON back into int64.
func withIntegers(table amqp.Table) amqp.Table {
	for name, value := range table {
		if n, ok := value.(float64); ok {
			table[name] = int64(n)
		}
	}
	return table
}

// A release left "killer" in the crash queue, and four messages in its delay levels.
func TestReleasedQueues_DeliverWaitingAndInterruptedMessages(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	url := services.URL(t, services.Rabbit)
	for _, setting := range []string{"DeclareTopology", "UseExisting", "neither"} {
		t.Run(setting, func(t *testing.T) {
			t.Parallel()
			queue := restoreReleased(t, url, "9cb5f17")
			q := &QuorumQueue{Broker: newBroker(t, url), Queue: queue, Delay: DelayLevels{Max: 6 * time.Second}}
			q.DeclareTopology = setting == "DeclareTopology"
			q.UseExisting = setting == "UseExisting"
			reg := registration(5, queue+".dead")
			if setting == "neither" {
				reg.MaxAttempts = 0 // on a quorum queue it needs one of the settings
			}
			reg.MaxCrashes = 1
			reg.Notify = func(n settle.Notice) { assert.NotEqual(t, settle.NoticeWeakened, n.Kind, "%v", n.Err) }
			session, err := q.Open(within(t), reg)
			require.NoError(t, err)
			defer func() { assert.NoError(t, session.Close(within(t))) }()
			publisher := &Publisher{Broker: q.Broker, RoutingKey: queue, Delay: q.Delay}
			require.NoError(t, publisher.Publish(within(t), settle.Message{
				ID: "id-new", Key: "key-new", Body: []byte("new"), Headers: settle.Headers{"tenant": "müller"}, Delay: 2 * time.Second,
			}))

			type counts struct{ attempt, snoozes, crashes int }
			want := map[string]counts{
				"new":      {attempt: 1},
				"delayed":  {attempt: 1},
				"retried":  {attempt: 2},
				"snoozed":  {attempt: 1, snoozes: 1},
				"deferred": {attempt: 1, crashes: 1},
				"killer":   {attempt: 1, crashes: 3},
			}
			got := map[string]counts{}
			for _, d := range receive(t, session, len(want)) {
				body := string(d.Body)
				got[body] = counts{d.Attempt, d.Snoozes, d.Crashes}
				assert.Equal(t, "id-"+body, d.ID)
				assert.Equal(t, "key-"+body, d.Key)
				assert.Equal(t, "müller", d.Headers["tenant"])
			}
			assert.Equal(t, want, got)
		})
	}
}
