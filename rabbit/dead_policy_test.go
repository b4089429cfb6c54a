package rabbit

import (
	"fmt"
	"net/http"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/testkit/services"
)

// A copy would restart the TTL. Only the newest server has the management API, so the others get a fake.
func TestDeadLetters_KnownPolicyKeepsTTL(t *testing.T) {
	eachDeadFixture(t, defaultOnly, func(t *testing.T, f deadFixture) {
		api := withFakeManagement(t, func(w http.ResponseWriter, _ *http.Request) {
			fmt.Fprint(w, `{"items":[{"name":"ttl.dead","type":"quorum","arguments":{"x-delivery-limit":-1},"effective_policy_definition":{}}]}`)
		})
		if f.account.server == services.Rabbit {
			api = f.withManagement()
		}
		b, _ := testBroker(t, f.url, api)
		q := f.movedQueue(t, "ttl", 3, (&Queue{Kind: Quorum}).arguments(f.server))
		dead := b.DeadLetters(q.name)
		assert.ElementsMatch(t, q.ids, pagedIDs(t, dead, deadletter.Query{Limit: 2}))
		for _, d := range drain(t, q.admin, q.name, len(q.ids)) {
			assert.NotContains(t, d.Headers, movedHeader)
		}

		publishTo(t, q.admin, q.name, amqp.Publishing{Expiration: "1000"})
		eventually(t, func() bool {
			page, _, err := deadletter.List(t.Context(), dead, deadletter.Query{})
			return err == nil && len(page) == 0
		}, "the dead letter expires although it is listed")
	})
}

func TestDeadLetters_KnownPolicyPermitsReadOnlyListing(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	f := newDeadFixture(t, services.Rabbit, noName)
	f.putPolicy("operator_policy", "plan", "^operator", `{"delivery-limit":5}`)
	b, _ := testBroker(t, f.url, f.withManagement())
	unlimited := (&Queue{Kind: Quorum}).arguments(f.server)
	q := f.queue(t, "safe", 3, unlimited)
	assert.Equal(t, q.ids, pagedIDs(t, b.DeadLetters(q.name), deadletter.Query{}))
	for name, args := range map[string]amqp.Table{"limit5": unlimited, "operator": unlimited, "default": quorumArgs()} {
		_, _, err := deadletter.List(within(t), b.DeadLetters(f.queue(t, name, 1, args).name), deadletter.Query{})
		assert.ErrorIs(t, err, deadletter.ErrMayLoseData, name)
	}

	b, _ = testBroker(t, f.url, withFakeManagement(t, http.NotFound))
	_, _, err := deadletter.List(within(t), b.DeadLetters(q.name), deadletter.Query{})
	assert.ErrorIs(t, err, deadletter.ErrMayLoseData)
	assert.ErrorContains(t, err, "status 404")
}

func TestDeadLetters_DistantByteLimitIsListed(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	f := newDeadFixture(t, services.Rabbit, defaultOnly)
	q := f.movedQueue(t, "large", 3, amqp.Table{"x-queue-type": "quorum", "x-max-length-bytes": 1 << 30})
	assert.ElementsMatch(t, q.ids, pagedIDs(t, newBroker(t, f.guest()).DeadLetters(q.name), deadletter.Query{}))

	small := f.movedQueue(t, "small", 3, amqp.Table{"x-queue-type": "quorum", "x-max-length-bytes": 1 << 20})
	_, _, err := deadletter.List(within(t), newBroker(t, f.guest()).DeadLetters(small.name), deadletter.Query{})
	assert.ErrorIs(t, err, deadletter.ErrMayLoseData, "three large letters could fill this queue")

	f.putPolicy("policy", "bytes", "^large", `{"max-length-bytes":3000}`)
	b, _ := testBroker(t, f.url, f.withManagement())
	_, _, err = deadletter.List(within(t), b.DeadLetters(q.name), deadletter.Query{})
	assert.ErrorIs(t, err, deadletter.ErrMayLoseData, "the management API reveals the lower limit")
}
