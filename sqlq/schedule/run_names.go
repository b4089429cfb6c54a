package schedule

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/settlemq/settle/internal/admission"
	"github.com/settlemq/settle/internal/brokerjobs"
	"github.com/settlemq/settle/internal/outage"
	"github.com/settlemq/settle/sqlq/internal/consume"
)

// This file names the runs that go to a broker. A broker cannot roll back, so each failed try may leave a
// copy. The name gives all copies one ID, whichever process publishes them.

// identityRow is the id of the row whose time distinguishes the table from those of other services. No
// release takes it for a row of an entry.
const identityRow = startPrefix + `\id`

var identityTask = outage.Task{Name: "storing the identity of the schedule table", Effect: "the copies of a run on a broker get different IDs"}

// scheduled returns the context with which an entry publishes some runs. Each element of runs distinguishes
// one of them from the entry's other runs. The runs get no names if the database rejects the identity row.
func (r *runner) scheduled(ctx context.Context, p *entryState, runs ...string) (context.Context, error) {
	if _, onBroker := p.To.(brokerjobs.Source); !onBroker || len(runs) == 0 {
		return brokerjobs.Scheduled(ctx), nil
	}
	identity, err := r.tableIdentity(ctx)
	if err != nil && (ctx.Err() != nil || r.table.DB.Unavailable(err)) {
		return nil, err
	}
	r.identityCheck.Record(ctx, r.Logger, identityTask, err)
	if err != nil {
		return brokerjobs.Scheduled(ctx), nil
	}
	named := make([]brokerjobs.Run, len(runs))
	for i, run := range runs {
		named[i] = brokerjobs.Run{Target: p.To, Name: fmt.Sprintf("%s %q %q %s", identity, r.Table, escape(p.Name), run)}
	}
	return brokerjobs.Scheduled(ctx, named...), nil
}

// tableIdentity returns the time in the identity row, and inserts that row if it is missing.
func (r *runner) tableIdentity(ctx context.Context) (stamp, error) {
	if known := r.identity.Load(); known != nil {
		return *known, nil
	}
	reading, end := consume.Admit(ctx, r.table.DB, admission.Poll, r.table.Name, 0)
	rows, err := r.allRows(reading)
	end()
	identity := rows[identityRow]
	if err == nil && identity == "" {
		identity, err = r.ensureRow(ctx, identityRow, randomPast())
	}
	if err != nil {
		return "", err
	}
	r.identity.Store(&identity)
	return identity, nil
}

// ensureRow inserts a row unless it exists, and returns its time.
func (r *runner) ensureRow(ctx context.Context, id string, at time.Time) (stamp, error) {
	err := r.insertRow(ctx, &entryState{id: id}, at)
	if other, ok := errors.AsType[*overtakenError](err); ok {
		return other.is, nil
	}
	return stamp(formatTime(at)), err
}

// randomPast returns a time in 1970 that no other row has.
func randomPast() time.Time { return time.Unix(0, 0).Add(rand.N(365 * 24 * time.Hour)) }
