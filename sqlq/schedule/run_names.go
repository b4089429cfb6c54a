package schedule

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/settlemq/settle/internal/backend"
	"github.com/settlemq/settle/internal/util/outage"
)

// This file names the runs that go to a broker. A broker cannot roll back, so each failed try may leave a
// copy. The name gives all copies one ID, whichever process publishes them.

// seedPrefix begins the id of an entry's seed row, whose random time is part of the names of its next runs.
// The transaction that publishes them replaces the seed. A run that an operator repeats thus gets a new name,
// and so does the same instant in the table of another service.
//
// The seed stays if a later instant is due by the time that the entry's row is locked. Another process may
// have sent a copy of that run and then rolled back, and the next try must give it the same name.
const seedPrefix = startPrefix + `\seed `

var seedTask = outage.Task{Name: "storing the seed of a schedule's IDs", Effect: "the copies of a run on a broker get different IDs"}

func seedRow(name string) string { return seedPrefix + digest(escape(name)) }

// nameInstants returns the context with which an entry publishes some instants, and the change that replaces
// its seed. The runs get no names if the database rejects the seed row.
func (r *runner) nameInstants(ctx context.Context, p *entryState, rows map[string]stamp, instants []time.Time) (context.Context, []change, error) {
	if _, onBroker := p.To.(backend.JobSource); !onBroker || len(instants) == 0 {
		return r.scheduled(ctx, p), nil, nil
	}
	id := seedRow(p.Name)
	seed := rows[id]
	if seed == "" {
		var err error
		seed, err = r.ensureRow(ctx, id, randomPast())
		if err != nil && (ctx.Err() != nil || r.table.DB.Unavailable(err)) {
			return nil, nil, err
		}
		r.seedCheck.Record(ctx, r.Logger, seedTask, err)
		if err != nil {
			return r.scheduled(ctx, p), nil, nil
		}
	}
	runs := make([]string, len(instants))
	for i, at := range instants {
		runs[i] = formatTime(at) + " with " + string(seed)
	}
	reseed := change{id: id, from: seed, to: randomPast(), before: p.When.Next(instants[len(instants)-1])}
	return r.scheduled(ctx, p, runs...), []change{reseed}, nil
}

// scheduled returns the context with which an entry publishes some runs. Each element of runs distinguishes
// one of them from the entry's other runs. Only a broker's target uses the names.
func (r *runner) scheduled(ctx context.Context, p *entryState, runs ...string) context.Context {
	named := make([]backend.ScheduledRun, len(runs))
	for i, run := range runs {
		named[i] = backend.ScheduledRun{Target: p.To, Name: fmt.Sprintf("%q %q %s", r.Table, escape(p.Name), run)}
	}
	return backend.Scheduled(ctx, named...)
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
