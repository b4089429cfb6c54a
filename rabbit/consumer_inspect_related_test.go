package rabbit

import (
	"strings"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
)

// openWarnings opens and closes a source, and returns its NoticeWeakened messages.
func openWarnings(t testing.TB, source settle.Source, limit int, dead string) (warnings string, err error) {
	t.Helper()
	r := registration(limit, dead)
	var all []string
	r.Notify = func(n settle.Notice) {
		if n.Kind == settle.NoticeWeakened {
			all = append(all, n.Err.Error())
		}
	}
	c, err := source.Open(within(t), r)
	if err == nil {
		require.NoError(t, c.Close(within(t)))
	}
	return strings.Join(all, "\n"), err
}

// Open inspects queues that were declared elsewhere. It warns about an argument that may lose or
// loop messages, and fails if that is certain. "Q" stands for the consumed queue.
func TestArgumentsThatLoseMessages(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	const queue, dead, wait = "", ".dead", waitSuffix
	back := amqp.Table{"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "Q"}
	with := func(args, more amqp.Table) amqp.Table {
		all := amqp.Table{}
		for _, table := range []amqp.Table{args, more} {
			for name, value := range table {
				all[name] = value
			}
		}
		return all
	}
	ttl := amqp.Table{"x-message-ttl": int64(600_000)}
	bound := amqp.Table{"x-max-length": int64(9)}
	refusing := amqp.Table{"x-overflow": "reject-publish"}
	expires := amqp.Table{"x-expires": int64(600_000)}
	cases := map[string]struct {
		of      string // which queue has the arguments
		args    amqp.Table
		says    string // the expected text; empty if there is no warning
		refused string // the setting in the ConfigError; empty if Open succeeds
	}{
		"a queue that drops":                     {queue, bound, "x-max-length", ""},
		"a queue that refuses":                   {queue, with(bound, refusing), "", ""},
		"a queue that expires":                   {queue, expires, "x-expires", ""},
		"letters that come back":                 {dead, with(back, ttl), "loop indefinitely", "DeadLetter"},
		"letters that come back when it is full": {dead, with(back, bound), "loop indefinitely", "DeadLetter"},
		"letters that a person sends back":       {dead, back, "", ""},
		"letters that may come back":             {dead, with(ttl, amqp.Table{"x-dead-letter-exchange": "amq.topic"}), "if they come back", ""},
		"letters that go elsewhere":              {dead, with(ttl, amqp.Table{"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "archive"}), "", ""},
		"letters that expire":                    {dead, ttl, "x-message-ttl", ""},
		"letters that are dropped":               {dead, bound, "x-max-length", ""},
		"letters that are refused":               {dead, with(bound, refusing), "", ""},
		"letters that go with their queue":       {dead, expires, "x-expires", ""},
		"a wait without a way back":              {wait, nil, "would drop every delayed message", "Delay"},
		"a wait that leads elsewhere":            {wait, amqp.Table{"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "other"}, "does not come back", "Delay"},
		"a wait that leads nowhere":              {wait, amqp.Table{"x-dead-letter-exchange": "settle-test-no-exchange"}, "no exchange", "Delay"},
		"a wait that leads back by an exchange":  {wait, amqp.Table{"x-dead-letter-exchange": "amq.topic"}, "", ""},
		"a wait that may lose some":              {wait, back, "at-least-once", ""},
		"a wait as it should be":                 {wait, with(with(back, refusing), amqp.Table{"x-queue-type": "quorum", "x-dead-letter-strategy": "at-least-once"}), "", ""},
	}
	eachServer(t, func(t *testing.T, url string) {
		b, _ := testBroker(t, url, nil)
		ch := rawChannel(t, url)
		server := dialServer(t, url)
		for name, c := range cases {
			t.Run(name, func(t *testing.T) {
				source := &ClassicQueue{Broker: b, Queue: newName()}
				letters := ""
				declare := func(suffix string) {
					var args amqp.Table
					if suffix == c.of {
						args = with(c.args, nil)
						if args["x-dead-letter-routing-key"] == "Q" {
							args["x-dead-letter-routing-key"] = source.Queue
						}
					}
					server.remove(source.Queue + suffix)
					_, err := ch.QueueDeclare(source.Queue+suffix, true, false, false, false, args)
					require.NoError(t, err)
				}
				declare(queue)
				switch c.of {
				case dead:
					declare(dead)
					letters = source.Queue + dead
				case wait:
					declare(wait)
					source.Delay = WaitQueue{}
				}
				warnings, err := openWarnings(t, source, 0, letters)
				if c.refused != "" {
					var config *settle.ConfigError
					require.ErrorAs(t, err, &config)
					assert.Equal(t, c.refused, config.Setting)
					warnings = err.Error()
				} else {
					require.NoError(t, err)
				}
				if c.says == "" {
					assert.Empty(t, warnings)
				}
				assert.Contains(t, warnings, c.says)
			})
		}
	})
}

// With DeclareTopology, Open does not warn about queues that it declares, except for a length limit
// that drops messages. It still inspects a dead-letter queue that already exists.
func TestOpen_InspectsDeclaredQueues(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachServer(t, func(t *testing.T, url string) {
		b, _ := testBroker(t, url, nil)
		for kind, source := range map[string]func(queue string, with Queue) settle.Source{
			"classic": func(q string, with Queue) settle.Source {
				return &ClassicQueue{Broker: b, Queue: q, DeclareTopology: true, Delay: WaitQueue{}, Settings: with}
			},
			"quorum": func(q string, with Queue) settle.Source {
				return &QuorumQueue{Broker: b, Queue: q, DeclareTopology: true, Delay: WaitQueue{}, Settings: with}
			},
		} {
			t.Run(kind, func(t *testing.T) {
				queue := newName()
				remove(t, url, queue, queue+".dead", queue+waitSuffix)
				for range 2 {
					warnings, err := openWarnings(t, source(queue, Queue{}), 3, queue+".dead")
					require.NoError(t, err)
					assert.Empty(t, warnings)
				}
				bounded := newName()
				remove(t, url, bounded, bounded+waitSuffix)
				warnings, err := openWarnings(t, source(bounded, Queue{MaxLength: 9}), 0, "")
				require.NoError(t, err)
				assert.Empty(t, warnings)

				turning := newName()
				dead := newName()
				remove(t, url, turning, turning+waitSuffix, dead)
				_, err = rawChannel(t, url).QueueDeclare(dead, true, false, false, false,
					amqp.Table{"x-message-ttl": int64(600_000), "x-dead-letter-exchange": "", "x-dead-letter-routing-key": turning})
				require.NoError(t, err)
				_, err = openWarnings(t, source(turning, Queue{}), 3, dead)
				assert.ErrorContains(t, err, "loop indefinitely")
			})
		}
	})
}
