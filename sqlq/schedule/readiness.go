package schedule

import (
	"context"
	"errors"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ops/symptom"
	"github.com/settlemq/settle/sqlq/internal/database"
)

// This file decides which failures of a scheduler fail the runtime's readiness: a set-up that has never
// worked, and a database that is unreachable.

// readiness is the state of that decision. Only the goroutine of Serve uses it.
type readiness struct {
	opened bool // nil was reported
	proven bool // every entry has been polled without a set-up error
}

// reportHealth reports the result of a poll, and the errors of the entries.
func (r *runner) reportHealth(ctx context.Context, pollErr error) {
	var busy, misconfigured bool
	for _, p := range r.current() {
		busy = busy || p.busy.Load() // before its failure, which is stored first
		misconfigured = misconfigured || r.isSetUpError(p.failure.Load())
	}
	if pollErr == nil && !busy && !misconfigured {
		r.proven = true
	}
	err := r.health(pollErr)
	neverWorked := misconfigured && !r.proven || pollErr != nil && !r.opened
	if neverWorked || pollErr != nil && !database.Reachable(ctx, r.table.DB) {
		r.report(err)
		return
	}
	if err != nil && !r.opened {
		r.report(nil) // a restart may meet a bad entry in its first poll
	}
	r.opened = true
	r.report(symptom.Tolerate(err))
}

// isSetUpError reports whether an entry has failed for a reason such as a missing table or privilege,
// and not because of its message or its row. failure may be nil.
func (r *runner) isSetUpError(failure *error) bool {
	return failure != nil && errors.As(*failure, new(*settle.ConfigError)) && !settle.IsPermanent(*failure) && !r.table.DB.Refuses(*failure)
}
