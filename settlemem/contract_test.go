package settlemem_test

import (
	"context"
	"strconv"
	"testing"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/memtest"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/settlemem"
	"github.com/settlemq/settle/settletest"
)

// The contract is tested with delays held in the process, with delays applied by the broker, and
// with a maximum delay.
func TestContract(t *testing.T) {
	for i, c := range []struct {
		name   string
		broker func() *settlemem.Broker
	}{
		{"the process waits", func() *settlemem.Broker { return &settlemem.Broker{} }},
		{"the broker waits", func() *settlemem.Broker { return &settlemem.Broker{Delay: settle.DelayBySource} }},
		{"an hour at most", func() *settlemem.Broker { return &settlemem.Broker{LongestDelay: time.Hour} }},
	} {
		t.Run(c.name, func(t *testing.T) {
			f := fixture(c.broker)
			if i > 0 { // the first runs serially, for the strict leak check
				f.Concurrency = 8
			}
			settletest.Run(t, f)
		})
	}
}

func fixture(newBroker func() *settlemem.Broker) settletest.Fixture {
	return settletest.Fixture{
		CountsSnoozes: true,
		CountsCrashes: true,
		Deadline:      services.Patience(15 * time.Second),
		Lease:         50 * time.Millisecond, // deliveries have no lease
		New: func(_ testing.TB, spec settletest.Spec) *settletest.Queue {
			broker := newBroker()
			server := memtest.Serve(broker)
			queue := broker.Queue("orders")
			made := &settletest.Queue{
				Source:    queue,
				Publish:   queue.Publish,
				Publisher: queue,
				Remaining: func(context.Context) (int, error) { return queue.Len(), nil },
				Sever: func(context.Context) error {
					broker.Sever()
					return nil
				},
				PublishAttempt: func(_ context.Context, attempt int, m settle.Message) error {
					queue.PublishAttempt(attempt, m)
					return nil
				},
				Refuse: server.Refuse,
				Revoke: server.Revoke,
				Second: queue,

				Nowhere: memtest.Nowhere,
			}
			if spec.DeadLetter {
				made.DeadLetter = "orders.dead"
				made.DeadLetters = func(context.Context) ([]settletest.DeadLetter, error) {
					return deadLetters(broker.Queue("orders.dead")), nil
				}
			}
			return made
		},
		Refused: func(testing.TB) (settle.Source, settle.Options) {
			return newBroker().Queue("orders"), settle.Options{MaxAttempts: 3, DeadLetter: "orders"}
		},
	}
}

func deadLetters(q *settlemem.Queue) []settletest.DeadLetter {
	var all []settletest.DeadLetter
	for _, m := range q.Messages() {
		attempt, _ := strconv.Atoi(m.Headers.Get(settle.HeaderDeadAttempt))
		all = append(all, settletest.DeadLetter{
			Body: m.Body, Headers: m.Headers, Attempt: attempt, Cause: m.Headers.Get(settle.HeaderDeadCause),
		})
	}
	return all
}
