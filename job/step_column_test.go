package job_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/format/steplog"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
)

func (s *shop) storedSteps(t *testing.T, id string) steplog.Log {
	info, err := s.queue.Get(t.Context(), id)
	require.NoError(t, err)
	log, err := steplog.Parse(info.Steps)
	require.NoError(t, err)
	return log
}

func TestSteps_ContinueFromAColumnThatOthersWrote(t *testing.T) {
	const entry = `{"name":"first","kind":"step","at":"2026-01-02T03:04:05Z","value":"%s"}`
	eachShop(t, 5*time.Minute, func(t *testing.T, s *shop) {
		s.start(t, false)
		for name, c := range map[string]struct{ column, value string }{
			"the first release": {`{"seed":"0123456789abcdef0123","steps":[` + entry + `]}`, "plain"},
			"an operator":       {`{"rev":"AAAAAAAAAAAA","seed":"0123","steps":[` + entry + `]}`, "müller"},
		} {
			id := s.submit(t, func(ctx context.Context, d *settle.Delivery) error {
				sqltest.Exec(t, s.Database(), fmt.Sprintf("UPDATE jobs SET steps = '"+c.column+"' WHERE id = %s", c.value, d.ID))
				first, err := job.Step(ctx, "first", constant("repeated"))
				return errors.Join(err, errOf(job.Step(ctx, "second", constant(2))), errOf(job.Step(ctx, "third", constant(3))), job.SetResult(ctx, first))
			})
			first, err := wait[string](t, s, id)
			require.NoError(t, err, name)
			assert.Equal(t, c.value, first, name)
			assert.Len(t, s.storedSteps(t, id).Entries, 3, name)
		}
	})
}

// The edit keeps the revision.
func TestStep_OverwritesAnEditOfARunningJob(t *testing.T) {
	eachShop(t, 5*time.Minute, func(t *testing.T, s *shop) {
		id := s.submit(t, func(ctx context.Context, d *settle.Delivery) error {
			err := errOf(job.Step(ctx, "first", constant("original")))
			sqltest.Exec(t, s.Database(), "UPDATE jobs SET steps = replace(steps, 'original', 'x')")
			return errors.Join(err, errOf(job.Step(ctx, "second", constant(2))), job.SetResult(ctx, d.Attempt))
		})
		s.start(t, false)
		attempt, err := wait[int](t, s, id)
		require.NoError(t, err)
		assert.Equal(t, 1, attempt)
		entries := s.storedSteps(t, id).Entries
		require.Len(t, entries, 2)
		assert.Equal(t, `"original"`, string(entries[0].Value))
	})
}

func TestSteps_OfANewerFormatWaitForAnotherWorker(t *testing.T) {
	s := &shop{database: openTable(t, sqltest.SQLite, sqlq.Jobs("jobs", "default"))}
	var l ledger
	id := s.submit(t, func(ctx context.Context, _ *settle.Delivery) error { return replaced(l.step("ship"), nil)(ctx) })
	const column = `{"rev":"AAAAAAAAAAAA","format":99,"seed":"s","steps":7}`
	sqltest.Exec(t, s.Database(), "UPDATE jobs SET steps = '"+column+"'")
	s.start(t, false)
	require.EventuallyWithT(t, func(c *assert.CollectT) {
		info, err := s.queue.Get(t.Context(), id)
		require.NoError(c, err)
		assert.Positive(c, info.Snoozes)
		assert.Equal(c, column, string(info.Steps))
	}, sqltest.Deadline, 5*time.Millisecond)
	assert.Empty(t, l.String())
}
