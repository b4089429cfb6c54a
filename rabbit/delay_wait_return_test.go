package rabbit

import (
	"context"
	"strconv"
	"sync"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/testkit/services"
)

// Each message is the last one in the wait queue, so no later message can release it.
func TestWaitQueue_ReturnsMessagesThatExpireDuringAKeepalive(t *testing.T) {
	t.Parallel()
	for _, s := range []services.Service{services.Rabbit, services.Rabbit40} {
		t.Run(string(s), func(t *testing.T) {
			olderServers.Declare(t, string(s))
			url := services.URL(t, s)
			b, _ := testBroker(t, url, nil)
			queue, ch := rawQueue(t, url, nil)
			wait := queue + waitSuffix
			remove(t, url, wait)
			session, err := (&ClassicQueue{Broker: b, Queue: queue, DeclareTopology: true, Delay: WaitQueue{}}).Open(within(t), registration(0, ""))
			require.NoError(t, err)
			require.NoError(t, session.Close(within(t)))
			c := session.(*consumer)

			ctx, cancel := context.WithCancel(t.Context())
			var polling sync.WaitGroup
			defer polling.Wait()
			defer cancel()
			polling.Go(func() {
				at := c.settings.declarer()
				defer at.close()
				for ctx.Err() == nil {
					c.touch(context.Background(), at, wait, time.Now())
				}
			})
			for i := range 100 {
				publishTo(t, ch, wait, amqp.Publishing{Expiration: strconv.Itoa(1 + i%10)})
				require.Len(t, drain(t, ch, queue, 1), 1)
			}
		})
	}
}
