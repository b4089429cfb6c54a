package pulsar

import (
	"context"
	"net/http"
	"strings"
	"testing"

	client "github.com/apache/pulsar-client-go/pulsar"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
)

// The dead-letter topic becomes unwritable, for a different reason in each case. Other messages are
// still handled, and one notice gives the reason. The dead letters are written after the repair.
func TestDeadLetterTopic_UnwritableThenRepaired(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for name, c := range map[string]struct {
		breakIt  func(t *testing.T, v *server, dead string) (repair func())
		wantText string
	}{
		"terminated": {func(_ *testing.T, v *server, dead string) func() {
			v.do(http.MethodPost, path(dead)+"/terminate", nil)
			return func() {
				v.remove(dead, 0) // this also deletes the topic's permissions
				v.do(http.MethodPut, path(dead), nil)
				v.do(http.MethodPost, path(dead)+"/permissions/guest", []string{"consume", "produce"})
			}
		}, "terminated"},
		"no right to produce": {func(_ *testing.T, v *server, dead string) func() {
			v.do(http.MethodPost, path(dead)+"/permissions/guest", []string{"consume"})
			v.unload(dead)
			return func() { v.do(http.MethodPost, path(dead)+"/permissions/guest", []string{"consume", "produce"}) }
		}, "lacks the produce permission"},
		"no right to consume": {func(_ *testing.T, v *server, dead string) func() {
			v.do(http.MethodPost, path(dead)+"/permissions/guest", []string{"produce"})
			v.unload(dead)
			return func() { v.do(http.MethodPost, path(dead)+"/permissions/guest", []string{"consume", "produce"}) }
		}, "lacks the consume permission"},
		"producers": {func(t *testing.T, v *server, dead string) func() {
			v.setPolicy(dead, "maxProducers", 1)
			var release func()
			await(t, "the only producer slot is still taken", func() bool {
				v.unload(dead)
				held, err := v.raw.CreateProducer(client.ProducerOptions{Topic: dead, SendTimeout: -1})
				if err == nil {
					release = held.Close
				}
				return err == nil
			})
			return release
		}, "producer limit"},
		"full": {func(_ *testing.T, v *server, dead string) func() {
			return v.fill(dead, "producer_exception")
		}, "backlog quota"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			v := serverOf(t, services.Pulsar)
			topic := v.topic(0, subscriptionName)
			dead := v.topic(0, subscriptionName)
			v.do(http.MethodPost, path(topic)+"/permissions/guest", []string{"consume"})
			v.do(http.MethodPost, path(dead)+"/permissions/guest", []string{"consume", "produce"})
			var good, bad []string
			for i, name := range numbered(200) {
				if i%10 == 0 {
					bad = append(bad, "bad-"+name)
				} else {
					good = append(good, name)
				}
			}
			j := newJournal()
			r := run(t, j, &Subscription{
				Broker: v.broker(func(c *Config) { c.Token = services.PulsarGuestToken(t) }), Topic: topic, SubscriptionName: subscriptionName,
			}, func(_ context.Context, d *settle.Delivery) settle.Outcome {
				if strings.HasPrefix(string(d.Body), "bad") {
					return settle.DeadLetter(errFault)
				}
				return settle.Ack()
			}, settle.Options{Workers: 8, MaxAttempts: 3, DeadLetter: dead})
			repair := c.breakIt(t, v, dead)
			publish(t, &Publisher{Broker: v.broker(), Topic: topic}, append(bad, good...)...)
			await(t, "the other messages were not acknowledged", func() bool { return j.ackedOf(good) == len(good) })
			await(t, "no notice was sent", func() bool { return j.noticeCount(settle.NoticeRefused) > 0 })
			var why *settle.RefusedError
			require.ErrorAs(t, j.noticesOf(settle.NoticeRefused)[0].Err, &why)
			assert.Contains(t, why.Reason, c.wantText)
			assert.Contains(t, why.Reason, dead)
			repair()
			await(t, "the dead letters do not arrive", func() bool {
				for _, name := range bad {
					if j.settlements(name) != 1 {
						return false
					}
				}
				return true
			})
			reasons := make(map[string]bool)
			for _, n := range j.noticesOf(settle.NoticeRefused) {
				require.ErrorAs(t, n.Err, &why)
				assert.False(t, reasons[why.Reason], "reported twice: %s", why.Reason)
				reasons[why.Reason] = true
			}
			for _, name := range append(bad, good...) {
				assert.Equal(t, []int{1}, j.attemptsOf(name), name)
			}
			r.stop()
			v.awaitEmptyBacklog(topic)
		})
	}
}
