package settletest_test

import (
	"context"
	"testing"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/settlemem"
	"github.com/settlemq/settle/settletest"
)

// This example runs the suite against settlemem. To test a custom source, put the same code in a
// _test.go file as func TestContract(t *testing.T).
func ExampleRun() {
	TestContract := func(t *testing.T) {
		settletest.Run(t, settletest.Fixture{
			New: func(_ testing.TB, spec settletest.Spec) *settletest.Queue {
				broker := new(settlemem.Broker)
				orders := broker.Queue("orders")
				dead := broker.Queue("orders.dead")
				queue := &settletest.Queue{
					Source:    orders,
					Publish:   orders.Publish,
					Publisher: orders,
					Remaining: func(context.Context) (int, error) { return orders.Len(), nil },
					DeadLetters: func(context.Context) ([]settletest.DeadLetter, error) {
						var all []settletest.DeadLetter
						for _, m := range dead.Messages() {
							all = append(all, settletest.DeadLetter{Body: m.Body, Headers: m.Headers})
						}
						return all, nil
					},
					Sever: func(context.Context) error {
						broker.Sever()
						return nil
					},
				}
				if spec.DeadLetter {
					queue.DeadLetter = "orders.dead"
				}
				return queue
			},
			Lease: 50 * time.Millisecond, // settlemem has no leases
			Refused: func(testing.TB) (settle.Source, settle.Options) {
				return new(settlemem.Broker).Queue("orders"), settle.Options{MaxAttempts: 3, DeadLetter: "orders"}
			},
			Gaps: map[settletest.Rule]string{
				settletest.RulePastCap:      "this example leaves PublishAttempt out",
				settletest.RuleTwoConsumers: "this example leaves Second out",
				settletest.RuleSetUp:        "this example leaves Revoke out",

				settletest.RuleRefusedAck:        "this example leaves Refuse out",
				settletest.RuleRefusedRetry:      "this example leaves Refuse out",
				settletest.RuleRefusedDeadLetter: "this example leaves Refuse out",
				settletest.RuleRefusedReceive:    "this example leaves Refuse out",
				settletest.RuleRefusedSettle:     "this example leaves Refuse out",

				settletest.RuleDeadRefused: "this example leaves Nowhere out",
			},
		})
	}
	_ = TestContract
}
