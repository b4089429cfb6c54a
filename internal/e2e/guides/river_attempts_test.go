//go:build !basic

package guides_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/riverqueue/river"
	"github.com/riverqueue/river/riverdriver/riverpgxv5"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/testkit/sqltest"
)

// riverJob is a row of river_job, and the attempts that it must get after the move if all of them fail.
type riverJob struct {
	state                string
	attempt, maxAttempts int
	first, last          int
}

func TestRiver_MovedJobsKeepTheirRemainingAttempts(t *testing.T) {
	t.Parallel()
	checkMovedAttempts(t, moveStatement(t), settle.Options{}, []riverJob{
		{state: "available", attempt: 0, maxAttempts: 1, first: 1, last: 1},
		{state: "available", attempt: 0, maxAttempts: 25, first: 1, last: 25},
		{state: "retryable", attempt: 24, maxAttempts: 25, first: 25, last: 25},
		// River's limit is above the queue's.
		{state: "retryable", attempt: 25, maxAttempts: 27, first: 24, last: 25},
		{state: "scheduled", attempt: 40, maxAttempts: 100, first: 1, last: 25},
		// River runs a waiting job whatever its limit is.
		{state: "available", attempt: 3, maxAttempts: 3, first: 3, last: 3},
		{state: "retryable", attempt: 5, maxAttempts: 3, first: 3, last: 3},
		// These have ended, and are retried in River before the move.
		{state: "discarded", attempt: 25, maxAttempts: 25, first: 25, last: 25},
		{state: "discarded", attempt: 26, maxAttempts: 26, first: 25, last: 25},
		{state: "discarded", attempt: 3, maxAttempts: 3, first: 4, last: 4},
		{state: "cancelled", attempt: 25, maxAttempts: 25, first: 25, last: 25},
		{state: "cancelled", attempt: 1, maxAttempts: 3, first: 2, last: 3},
		{state: "completed", attempt: 25, maxAttempts: 25, first: 25, last: 25},
	})
}

func TestRiver_MovedJobsFitAnotherMaxAttempts(t *testing.T) {
	t.Parallel()
	for limit, jobs := range map[int][]riverJob{
		5: {
			{state: "retryable", attempt: 10, maxAttempts: 25, first: 1, last: 5},
			{state: "discarded", attempt: 25, maxAttempts: 25, first: 5, last: 5},
		},
		100: {
			{state: "retryable", attempt: 40, maxAttempts: 42, first: 41, last: 42},
			{state: "discarded", attempt: 100, maxAttempts: 100, first: 100, last: 100},
		},
	} {
		t.Run(fmt.Sprint(limit), func(t *testing.T) {
			move := strings.Replace(moveStatement(t), "25", fmt.Sprint(limit), 1)
			checkMovedAttempts(t, move, settle.Options{MaxAttempts: limit}, jobs)
		})
	}
}

// checkMovedAttempts moves the jobs to an app whose handler always fails.
func checkMovedAttempts(t *testing.T, move string, options settle.Options, jobs []riverJob) {
	ctx := t.Context()
	s := newMailService(t)
	client, err := river.NewClient(riverpgxv5.New(s.db.Pool()), &river.Config{Logger: sqltest.Quiet})
	require.NoError(t, err)
	for i, j := range jobs {
		ended := j.state == "discarded" || j.state == "cancelled" || j.state == "completed"
		var id int64
		require.NoError(t, s.db.Pool().QueryRow(ctx, `
			INSERT INTO river_job (kind, args, state, attempt, max_attempts, finalized_at)
			VALUES ('email.send', $1, $2, $3, $4, CASE WHEN $5 THEN now() END) RETURNING id`,
			email{N: i}, j.state, j.attempt, j.maxAttempts, ended).Scan(&id))
		if ended {
			_, err := client.JobRetry(ctx, id)
			require.NoError(t, err)
		}
	}
	sqltest.Exec(t, s.db.Database(), move)

	attempts := make([][]int, len(jobs))
	a := app.New(s.db, app.Config{Logger: sqltest.Quiet})
	require.NoError(t, a.Migrate(ctx))
	options.Backoff = settle.Backoff{Max: time.Millisecond}
	a.Queue(river.QueueDefault, 1, app.With(options))
	sendEmail.Work(a.Router, func(_ context.Context, e email, d *settle.Delivery) error {
		attempts[e.N] = append(attempts[e.N], d.Attempt)
		return assert.AnError
	})
	s.background(a.Run)
	s.await(fmt.Sprint(len(jobs)), "SELECT count(*)::text FROM jobs WHERE queue = 'default.dead'")
	require.NoError(t, a.Runtime.Shutdown(ctx))
	for i, j := range jobs {
		var want []int
		for n := j.first; n <= j.last; n++ {
			want = append(want, n)
		}
		assert.Equal(t, want, attempts[i], "%+v", j)
	}
}
