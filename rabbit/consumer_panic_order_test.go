package rabbit

import (
	"context"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
)

func TestSingleActiveConsumer_PanicStaysFirstWithoutPrefetch(t *testing.T) {
	t.Parallel()
	url := services.URL(t, services.Rabbit)
	for name, p := range map[string]profile{
		"wait queue": {quorum: true, single: true, delay: WaitQueue{}},
		"no delay":   {quorum: true, single: true, delay: NoDelay{}},
	} {
		t.Run(name, func(t *testing.T) {
			if name == "no delay" {
				services.Extended(t)
			}
			t.Parallel()
			b, _ := testBroker(t, url, nil)
			queue := newName()
			remove(t, url, queue, queue+".dead", queue+".retry")
			var seen callLog
			options := settle.Options{Prefetch: 1, MaxAttempts: 3, DeadLetter: queue + ".dead"}
			s := serve(t, p.source(b, queue), options, func(_ context.Context, d *settle.Delivery) settle.Outcome {
				if seen.next(d) == 1 && d.ID == "1" {
					panic("bug")
				}
				return settle.Ack()
			})
			s.opened(1)
			ch := rawChannel(t, url)
			for _, id := range []string{"1", "2", "3"} {
				publishTo(t, ch, queue, amqp.Publishing{MessageId: id, Body: []byte(id)})
			}
			s.acked(3)
			s.stop()
			var order []string
			for _, d := range seen.deliveries() {
				order = append(order, d.ID)
			}
			assert.Equal(t, []string{"1", "1", "2", "3"}, order)
		})
	}
}
