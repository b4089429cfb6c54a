package rabbit

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
)

// One message in twenty has a dead-letter copy that the server rejects, in some cases by closing
// the channel or the connection. All other messages are acked, with at most one extra handler call.
// The rejection is reported with its reason, and the messages are dead-lettered once the cause is
// fixed.
func TestSettle_IsolatesRejectedCopy(t *testing.T) {
	services.Extended(t)
	const all, every = 200, 20
	odd := func(i int) bool { return i%every == 7 }
	allowWrite := func(a *account, write string) {
		a.ctl("eval", fmt.Sprintf(`rabbit_auth_backend_internal:set_permissions(<<%[1]q>>, <<%[1]q>>, <<".*">>, <<%[2]q>>, <<".*">>, <<"test">>).`, a.user, write))
	}
	for name, c := range map[string]struct {
		short  bool // the case also runs in the short suite
		dead   amqp.Table
		spoil  func(*amqp.Publishing)
		refuse func(a *account, ch *amqp.Channel) // after the start
		fix    func(a *account, ch *amqp.Channel) // nil if there is no fix
		reason string
	}{
		"a header that ends the connection (541)": {
			short:  true,
			dead:   amqp.Table{"x-queue-type": "stream"},
			spoil:  func(m *amqp.Publishing) { m.Headers = amqp.Table{"x-stream-filter-value": int32(3)} },
			reason: "the server (541)",
		},
		"a right that is taken away (403)": {
			refuse: func(a *account, _ *amqp.Channel) { allowWrite(a, "^q$") },
			fix:    func(a *account, _ *amqp.Channel) { allowWrite(a, ".*") },
			reason: `to write to "amq.default" (403)`,
		},
		"a dead-letter queue that is gone (return)": {
			short: true,
			refuse: func(_ *account, ch *amqp.Channel) {
				_, err := ch.QueueDelete("dead", false, false, false)
				require.NoError(t, err)
			},
			fix: func(_ *account, ch *amqp.Channel) {
				_, err := ch.QueueDeclare("dead", true, false, false, false, nil)
				require.NoError(t, err)
			},
			reason: `queue "dead", which does not exist`,
		},
		"headers that fill the frame": {
			spoil:  func(m *amqp.Publishing) { m.Headers = amqp.Table{"h": strings.Repeat("x", 131_025)} },
			reason: "",
		},
	} {
		t.Run(name, func(t *testing.T) {
			if !c.short {
				services.TestAll(t)
			}
			a := newAccount(t, services.Rabbit)
			ch := rawChannel(t, a.guest())
			_, err := ch.QueueDeclare("dead", true, false, false, false, c.dead)
			require.NoError(t, err)
			_, err = ch.QueueDeclare("q", true, false, false, false, nil)
			require.NoError(t, err)
			b, _ := testBroker(t, a.url, nil)
			var mu sync.Mutex // guards calls
			calls := make(map[string]int)
			s := serve(t, &ClassicQueue{Broker: b, Queue: "q"}, settle.Options{Workers: 4, Prefetch: 8, DeadLetter: "dead", MaxAttempts: 5}, func(_ context.Context, d *settle.Delivery) settle.Outcome {
				mu.Lock()
				defer mu.Unlock()
				calls[d.ID]++
				switch {
				case strings.HasPrefix(d.ID, "odd"):
					return settle.DeadLetter(errFault)
				case strings.HasSuffix(d.ID, "copied") && calls[d.ID] == 1 && c.refuse == nil:
					return settle.Retry(errFault)
				default:
					return settle.Ack()
				}
			})
			s.opened(1)
			if c.refuse != nil {
				c.refuse(a, ch)
			}
			msgs := make([]amqp.Publishing, all)
			good := 0
			for i := range msgs {
				switch {
				case odd(i):
					msgs[i].MessageId = fmt.Sprint("odd ", i)
					if c.spoil != nil {
						c.spoil(&msgs[i])
					}
				case i%2 == 0:
					msgs[i].MessageId = fmt.Sprint(i, " copied")
				default:
					msgs[i].MessageId = fmt.Sprint(i)
				}
				if !odd(i) {
					good++
				}
			}
			publishTo(t, ch, "q", msgs...)
			eventually(t, func() bool { return len(s.byID(settle.ActionAck)) == good }, "the good messages are acked")
			if c.reason != "" {
				eventually(t, func() bool { return s.noticed(settle.NoticeRefused) > 0 }, "the rejection is reported")
				var refused *settle.RefusedError
				require.ErrorAs(t, s.notice(settle.NoticeRefused).Err, &refused)
				assert.Contains(t, refused.Reason, c.reason)
				assert.Empty(t, s.byID(settle.ActionDeadLetter))
			}
			if c.fix != nil {
				c.fix(a, ch)
			}
			if c.fix != nil || c.reason == "" {
				eventually(t, func() bool { return len(s.byID(settle.ActionDeadLetter)) == all-good }, "the rejected messages are dead-lettered")
			}
			s.stop()
			mu.Lock()
			defer mu.Unlock()
			for id, n := range calls {
				most := 1
				switch {
				case strings.HasPrefix(id, "odd"):
				case strings.HasSuffix(id, "copied") && c.refuse == nil:
					most = 3
				}
				assert.LessOrEqual(t, n, most, id)
			}
			assert.Len(t, calls, all)
			if c.fix == nil && c.reason != "" {
				eventually(t, func() bool { return ready(t, ch, "q") == all-good }, "the rejected messages are requeued")
			}
		})
	}
}
