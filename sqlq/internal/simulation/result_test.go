package simulation

import (
	"context"

	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/sqlq/postgres"
)

// A result is what has become of a job at the end of a simulation.
type result struct {
	job            int
	runs           []run
	queued         bool
	dead           bool
	cancelled      bool
	handlerEffects int
	stepEffects    int
}

func (w *world) resultOf(db *postgres.DB, n int) result {
	r := result{job: n, runs: w.history.runsOf(n), cancelled: n == 0 && w.cancelled > 0}
	// Only the default table has processed_at. The others delete a completed job.
	const query = `SELECT
		EXISTS (SELECT FROM jobs WHERE id::text = $1 AND queue = $2 AND to_jsonb(jobs) ->> 'processed_at' IS NULL),
		EXISTS (SELECT FROM jobs WHERE id::text = $1 AND queue = $2 || '.dead'),
		count(*) FILTER (WHERE name = $4),
		count(*) FILTER (WHERE name = $5)
		FROM effects WHERE job = $3`
	row := db.Pool().QueryRow(context.Background(), query, w.ids[n], queueName, n, handlerEffect, stepEffect)
	require.NoError(w.t, row.Scan(&r.queued, &r.dead, &r.handlerEffects, &r.stepEffects))
	if r.cancelled && w.unconfirmed {
		uncommitted := r.count(finished) == 0 || w.handleTx && r.handlerEffects == 0
		r.cancelled = uncommitted && !r.dead
	}
	return r
}

// succeeded reports whether the job has left the queue as a success.
func (r result) succeeded() bool { return !r.queued && !r.dead && !r.cancelled }

// count returns the number of runs that match.
func (r result) count(match func(run) bool) int {
	n := 0
	for _, one := range r.runs {
		if match(one) {
			n++
		}
	}
	return n
}
