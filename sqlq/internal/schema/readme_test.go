package schema

import (
	"testing"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/outcometable"
)

func TestReadme_DescribesEachOutcome(t *testing.T) {
	texts := map[Event]string{
		EventAck:        "mark the row `succeeded`",
		EventDrop:       "mark the row `dropped`",
		EventRetry:      "end the row's lease",
		EventRetryAfter: "set the row's due time",
		EventDeadLetter: "move the row to the dead-letter queue",
	}
	outcometable.Check(t, "../../..", "sqlq/internal/schema/verdict.go", func(v settle.Verdict) string { return texts[EventFor(v, false)] })
}
