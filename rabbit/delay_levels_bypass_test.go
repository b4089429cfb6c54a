package rabbit

import (
	"context"
	"strconv"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
)

// retryOnce fails n messages once, and checks that each has its second attempt after the delay.
func retryOnce(t *testing.T, q *QuorumQueue, url string, n int, delay time.Duration) *service {
	t.Helper()
	var seen callLog
	began := time.Now()
	s := serve(t, q, settle.Options{}, func(_ context.Context, d *settle.Delivery) settle.Outcome {
		if seen.next(d) == 1 {
			return settle.RetryAfter(delay, errFault)
		}
		assert.Equal(t, 2, d.Attempt)
		assert.GreaterOrEqual(t, time.Since(began), delay-clockSkew)
		return settle.Ack()
	})
	s.opened(1)
	msgs := make([]amqp.Publishing, n)
	for i := range msgs {
		msgs[i].Body = []byte(strconv.Itoa(i))
	}
	publishTo(t, rawChannel(t, url), q.Queue, msgs...)
	s.awaitSettled(2 * n)
	s.stop()
	for body, calls := range seen.count {
		assert.Equal(t, 2, calls, body)
	}
	return s
}

// The levels exist without a bypass, as earlier releases declare them.
func TestDelayLevels_SurviveARoutingKeyPolicy(t *testing.T) {
	services.Extended(t)
	eachDeadFixture(t, noName, func(t *testing.T, f deadFixture) {
		f.putPolicy("policy", "dlx", ".*", `{"dead-letter-exchange":"amq.direct","dead-letter-routing-key":"all.dead.letters"}`)
		l := DelayLevels{Max: time.Second}
		b := newBroker(t, f.guest())
		at := b.declarer(b.consuming)
		defer at.close()
		require.NoError(t, at.topology(within(t), new(l.topology("q"))))
		retryOnce(t, &QuorumQueue{Broker: b, Queue: "q", DeclareTopology: true, Delay: l}, f.guest(), 40, 2900*time.Millisecond)
	})
}

func TestDelayLevels_MissingBypassIsAWarning(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	a := newAccount(t, services.Rabbit)
	a.setPermissions(`^q(\.retry\.(100|1s|2s))?$`, ".*", ".*")
	for _, declare := range []bool{true, false} {
		url := a.url
		if !declare {
			url = a.guest()
		}
		q := &QuorumQueue{Broker: newBroker(t, url), Queue: "q", DeclareTopology: declare, Delay: DelayLevels{Max: time.Second}}
		s := retryOnce(t, q, a.url, 1, time.Millisecond)
		assert.Contains(t, s.log.String(), "delay levels have no bypass")
	}
}
