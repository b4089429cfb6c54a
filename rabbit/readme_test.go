package rabbit

import (
	"testing"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/outcometable"
)

func TestReadme_DescribesEachOutcome(t *testing.T) {
	texts := map[frame]string{frameAck: "`basic.ack`", frameReject: "`basic.reject`", frameCopy: "publish a copy"}
	jobs := new(Broker).Jobs("orders").settings(settle.Registration{MaxAttempts: 25, DeadLetter: "orders.dead"})
	for _, server := range []version{{major: 3, minor: 10}, {major: 4, minor: 3}} {
		p := jobs.policy(server)
		outcometable.Check(t, "..", "rabbit/consumer_policy.go", func(v settle.Verdict) string { return texts[p.frameFor(v)] })
	}
}
