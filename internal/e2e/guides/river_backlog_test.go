//go:build !basic

package guides_test

import (
	"context"
	"os"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/riverqueue/river"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
)

// moveStatement returns the guide's statement, with a smaller batch.
func moveStatement(t *testing.T) string {
	guide, err := os.ReadFile("../../../docs/from-river.md")
	require.NoError(t, err)
	statement := regexp.MustCompile(`WITH moved AS [^;]+`).FindString(string(guide))
	require.Contains(t, statement, "LIMIT 10000")
	return strings.Replace(statement, "LIMIT 10000", "LIMIT 20", 1)
}

func TestRiver_BacklogMovesWhileRiverRuns(t *testing.T) {
	t.Parallel()
	s := newMailService(t)
	const text = "zoë \"\\\n"
	turns := make(chan struct{}, 300) // keeps River from finishing the backlog alone
	client := s.runRiver(func(ctx context.Context, j *river.Job[email]) error {
		select {
		case <-turns:
		case <-ctx.Done():
		}
		return s.recordOnRiver(ctx, j)
	})
	s.runSettle(func(ctx context.Context, e email, d *settle.Delivery) error {
		assert.Equal(t, text, e.Text)
		return s.recordOnSettle(ctx, e, d)
	})
	backlog := make([]river.InsertManyParams, 300)
	for i := range backlog {
		backlog[i].Args = email{N: i, Text: text}
	}
	_, err := client.InsertMany(t.Context(), backlog)
	require.NoError(t, err)

	move := moveStatement(t)
	for round := 1; round <= 10; round++ {
		for range 8 {
			turns <- struct{}{}
		}
		sqltest.Exec(t, s.db.Database(), move)
		s.await(strconv.Itoa(8*round), "SELECT count(*)::text FROM effects WHERE library = 'river'")
	}
	close(turns)
	s.await("100 of 100", "SELECT count(finalized_at) || ' of ' || count(*) FROM river_job")
	s.await("200 of 200", "SELECT count(processed_at) || ' of ' || count(*) FROM jobs")
	s.await("300 of 300", "SELECT count(DISTINCT n) || ' of ' || count(*) FROM effects")
}

func TestRiver_MovedJobsKeepTheirSettings(t *testing.T) {
	t.Parallel()
	s := newMailService(t)
	sqltest.Exec(t, s.db.Database(), `
		INSERT INTO river_job (kind, args, state, queue, priority, attempt, max_attempts, scheduled_at, metadata) VALUES
		('email.send', '{}', 'retryable', 'default', 1, 2, 4,  '2020-06-01', '{}'),
		('email.send', '{}', 'scheduled', 'later',   3, 0, 25, '2100-06-01', '{}'),
		('email.send', '{}', 'pending',   'stays',   1, 0, 25, now(), '{}'),
		('email.send', '{}', 'running',   'stays',   1, 1, 25, now(), '{}'),
		('email.send', '{}', 'retryable', 'stays',   1, 1, 25, now(), '{"river:resumable_step": "a"}'),
		('email.send', '{}', 'retryable', 'stays',   1, 1, 25, now(), '{"river:resumable_cursor": {"a": 1}}'),
		('not.ported', '{}', 'available', 'stays',   1, 0, 25, now(), '{}')`)
	sqltest.Exec(t, s.db.Database(), moveStatement(t))
	s.await("5", "SELECT count(*)::text FROM river_job")
	s.await("default 0 2020-06-01, later -2 2100-06-01",
		"SELECT string_agg(concat_ws(' ', queue, priority, retry_after::date), ', ' ORDER BY id) FROM jobs")

	s.runSettle(func(ctx context.Context, _ email, d *settle.Delivery) error {
		assert.NoError(t, s.record(ctx, "settle", d.Attempt))
		return assert.AnError
	})
	s.await("1", "SELECT count(*)::text FROM jobs WHERE queue = 'default.dead'")
	s.await("3 4", "SELECT string_agg(n::text, ' ' ORDER BY n) FROM effects")
}
