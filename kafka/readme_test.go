package kafka

import (
	"testing"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/outcometable"
)

func TestReadme_DescribesEachOutcome(t *testing.T) {
	texts := map[operation]string{
		opFinish:     "commit past the record",
		opPostpone:   "keep the record in the ledger",
		opDeadLetter: "publish a copy to the dead-letter topic",
	}
	outcometable.Check(t, "..", "kafka/verdict.go", func(v settle.Verdict) string { return texts[operationFor(v, true)] })
}
