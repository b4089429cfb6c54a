package pulsar

import (
	"testing"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/outcometable"
)

func TestReadme_DescribesEachOutcome(t *testing.T) {
	texts := map[operation]string{opAck: "acknowledge", opCopy: "publish a copy"}
	jobs := settings{Subscription: new(Broker).Jobs("orders", "billing"), deadLetter: "orders-billing-dead"}
	outcometable.Check(t, "..", "pulsar/verdict.go", func(v settle.Verdict) string { return texts[jobs.operationFor(v)] })
}
