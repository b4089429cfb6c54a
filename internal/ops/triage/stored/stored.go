// Package stored finds the problems of stored schedules, for the web UI and the command. It is separate from
// package triage, so that a program with metrics does not have to link package schedule.
package stored

import (
	"context"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ops/symptom"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/schedule"
)

// Problems returns one item for the schedules of a store that need attention, or none. It needs no
// worker, and has the subject of a worker's own report, so that the two merge.
func Problems(ctx context.Context, store *schedule.Store) ([]control.Attention, error) {
	n, example, err := store.Problems(ctx)
	if err != nil || n == 0 {
		return nil, err
	}
	a := control.Attention{Kind: symptom.Service, Name: store.Name(), Text: symptom.StoreText(n, example.Name)}
	a.Severity = settle.Severity(symptom.StoreSeverity(example.Err != nil || example.Overdue))
	if example.Overdue && example.Err == nil {
		a.Text += " Check that a worker runs the store."
	} else if problem := example.Problem(); problem != nil {
		a.Err = problem.Error()
	}
	return []control.Attention{a}, nil
}
