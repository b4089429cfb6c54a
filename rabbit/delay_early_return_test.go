package rabbit

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
)

// Server policies on wait queues do no harm. An expires policy loses no delayed message, and a
// message-ttl policy that shortens the delay does not bring a message to the handler early. Each
// message is redelivered once, as attempt 2.
//
// The server's clock decides the expiry. It is therefore nearly as long as the delay, so that a late
// keepalive is still in time.
func TestPoliciesOnWaitQueues(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachServer(t, func(t *testing.T, url string) {
		a := newAccount(t, serverOf(t))
		a.ctl("eval", fmt.Sprintf(`[rabbit_policy:set(<<%q>>, Name, Pattern, [{Key, N}], 0, <<"all">>, <<"test">>) ||
			{Name, Pattern, Key, N} <- [{<<"e">>, <<"^expires.*retry">>, <<"expires">>, 4000}, {<<"t">>, <<"^ttl.*retry">>, <<"message-ttl">>, 300}]].`, a.vhost))
		const wait = 5 * time.Second
		type run struct {
			queue string
			s     *service
			seen  callLog
			due   map[string]time.Time // needs no lock: there is one worker
		}
		var runs []*run
		b, _ := testBroker(t, a.url, nil)
		ch := rawChannel(t, a.guest())
		for _, policy := range []string{"expires", "ttl"} {
			if policy == "expires" && !dialServer(t, url).version.atLeast(4, 3) {
				continue // before 4.3, the keepalive is too infrequent for so short an expiry
			}
			for _, perDelay := range []bool{false, true} {
				for _, quorum := range []bool{false, true} {
					r := &run{queue: fmt.Sprintf("%s.%v.%v", policy, perDelay, quorum), due: make(map[string]time.Time)}
					source := profile{quorum: quorum, delay: WaitQueue{PerDelay: perDelay}}.source(b, r.queue)
					r.s = serve(t, source, settle.Options{}, func(_ context.Context, d *settle.Delivery) settle.Outcome {
						if r.seen.next(d) == 1 {
							r.due[d.ID] = time.Now().Add(wait)
							return settle.RetryAfter(wait, errFault)
						}
						assert.Equal(t, 2, d.Attempt)
						assert.Less(t, time.Until(r.due[d.ID]), clockSkew, "%s is early", d.ID)
						return settle.Ack()
					})
					r.s.opened(1)
					for i := range 4 {
						publishTo(t, ch, r.queue, amqp.Publishing{MessageId: fmt.Sprint(i), Body: fmt.Append(nil, i)})
					}
					runs = append(runs, r)
				}
			}
		}
		for _, r := range runs {
			r.s.awaitSettled(8)
			r.s.stop()
			assert.Equal(t, map[string]int{"0": 2, "1": 2, "2": 2, "3": 2}, r.seen.count, r.queue)
			assert.Equal(t, strings.HasPrefix(r.queue, "ttl"), strings.Contains(r.s.log.String(), "came back before its delay was over"), r.queue)
			q, err := ch.QueueDeclarePassive(r.queue, true, false, false, false, nil)
			require.NoError(t, err)
			assert.Zero(t, q.Messages)
		}
	})
}

// The due header holds the time at which the wait queue releases the copy. With PerDelay, that is
// later than the requested delay.
func TestWaitQueue_DueHeaderMatchesActualDelay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, w := range []WaitQueue{{}, {PerDelay: true}} {
			var out outgoing
			w.send("q", &out, 101*time.Second)
			due := time.UnixMilli(out.msg.Headers[dueHeader].(int64))
			assert.WithinDuration(t, time.Now().Add(w.actualDelay(101*time.Second)), due, time.Millisecond, "%+v", w)
		}
	})
}
