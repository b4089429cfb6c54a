package stored

import (
	"context"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ops/symptom"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/schedule"
)

// EntryProblems is like [Problems] for the entries of a scheduler that are blocked, or whose last job is a
// dead letter. The item is a warning, as dead letters are.
func EntryProblems(ctx context.Context, scheduler *schedule.Scheduler) ([]control.Attention, error) {
	n, example, err := scheduler.Problems(ctx)
	if err != nil || n == 0 {
		return nil, err
	}
	text := symptom.EntriesText(n, example.Name, example.Blocked)
	name := symptom.EntriesName(scheduler.Name())
	return []control.Attention{{Kind: symptom.Service, Severity: settle.SeverityWarning, Name: name, Text: text}}, nil
}
