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
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
)

var hourly = settle.Backoff{Min: time.Hour, Base: time.Hour, Max: time.Hour}

func TestDebounce_ProtectsOnlyAFinishedStep(t *testing.T) {
	eachShop(t, 5*time.Minute, func(t *testing.T, s *shop) {
		s.backoff = hourly
		t.Run("stored forms", func(t *testing.T) { debounceReadsTheStoredSteps(t, s) })
		s.start(t, false)
		t.Run("waiting", func(t *testing.T) { debounceReplacesAFailingJob(t, s) })
		t.Run("running", func(t *testing.T) { debounceSupersedesAFailingJob(t, s) })
	})
}

func debounceReadsTheStoredSteps(t *testing.T, s *shop) {
	for column, replaces := range map[string]bool{
		`{"seed":"s"}`: true,
		`{"seed":"s","begun":{"kind":"/","step":"/"}}`:       true,
		`{"steps":[{"name":"step","kind":"sleep"}]}`:         false,
		`{"steps":[{"name":"a","kind":"step"}]}`:             false,
		`{"steps": [{"name": "a", "kind": "step"}]}`:         false,
		`{"steps":[{"name":"a","kind":"loop","more":true}]}`: false,
	} {
		key := job.Debounce(column, time.Hour)
		first := s.submit(t, nil, key)
		sqltest.Exec(t, s.Database(), fmt.Sprintf("UPDATE jobs SET steps = '%s' WHERE id = %s", column, first))
		assert.Equal(t, replaces, first == s.submit(t, nil, key), column)
	}
}

// The arguments are equal, so only the creation time can change the keys.
func debounceReplacesAFailingJob(t *testing.T, s *shop) {
	for _, key := range []job.Option{job.Debounce("a", 0), job.DebounceUpTo("b", 0, time.Hour)} {
		keys := make(chan string, 2)
		s.works.Store("same", func(ctx context.Context, _ *settle.Delivery) error {
			return errOf(job.Step(ctx, "charge", func(ctx context.Context) (int, error) {
				keys <- job.IdempotencyKey(ctx)
				if len(keys) == 1 {
					return 0, errDeclined
				}
				return 0, nil
			}))
		})
		id := enqueue(t, s.queue, order, "same", key)
		sqltest.Eventually(t, s.Database(), 1, "SELECT count(*) FROM jobs WHERE locked_until IS NULL AND steps IS NOT NULL AND id = "+id)
		require.Equal(t, id, enqueue(t, s.queue, order, "same", key))
		require.NoError(t, errOf(wait[struct{}](t, s, id)))
		assert.NotEqual(t, <-keys, <-keys)
	}
}

func debounceSupersedesAFailingJob(t *testing.T, s *shop) {
	for _, ending := range []error{errDeclined, job.Snooze(time.Hour)} {
		key := job.Debounce(ending.Error(), 0)
		superseded, release := context.WithCancel(t.Context())
		first := s.submit(t, func(ctx context.Context, _ *settle.Delivery) error {
			err := charges(0, errDeclined)(ctx)
			<-superseded.Done()
			return errors.Join(err, ending)
		}, key, job.Key("k"))
		s.await(t, first, func(i sqlq.Info) bool { return i.Steps != nil })
		second := s.submit(t, func(context.Context, *settle.Delivery) error { return nil }, key, job.Key("k"))
		release()
		require.NoError(t, errOf(wait[struct{}](t, s, second)))
		info, err := s.queue.Get(t.Context(), first)
		require.NoError(t, err)
		assert.Equal(t, sqlq.FinalDropped, info.Final, "an earlier release would run it after its successor")
	}
}

func TestDebounce_SupersedesAFailingJobThatWaitsInPlace(t *testing.T) {
	t.Parallel()
	for _, kind := range []string{sqltest.SQLite, sqltest.Postgres, sqltest.MySQL, sqltest.MariaDB} {
		t.Run(kind, func(t *testing.T) {
			sqltest.ExtendedOnMySQL.Declare(t, kind)
			table := sqlq.Jobs("jobs", "default")
			table.Priority = ""
			table.FIFO = true
			s := &shop{database: openTable(t, kind, table), backoff: hourly}
			s.start(t, false)
			debounceSupersedesAFailingJob(t, s)
		})
	}
}

func TestDebounce_WorksWithoutUpdatingTheStepsColumn(t *testing.T) {
	s := &shop{database: openTable(t, sqltest.SQLite, sqlq.Jobs("jobs", "default"))}
	sqltest.Exec(t, s.Database(), "CREATE TRIGGER guard BEFORE UPDATE OF steps ON jobs BEGIN SELECT RAISE(ABORT, 'denied'); END")
	key := job.Debounce("k", time.Hour)
	first := s.submit(t, nil, key)
	assert.Equal(t, first, s.submit(t, nil, key))
}
