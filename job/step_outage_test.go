package job_test

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/faults"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

func eachProxiedShop(t *testing.T, lease time.Duration, test func(*testing.T, *shop, *faults.Line)) {
	t.Parallel()
	for _, kind := range []string{sqltest.Postgres, sqltest.MySQL, sqltest.MariaDB} {
		t.Run(kind, func(t *testing.T) {
			sqltest.ExtendedOnMySQL.Declare(t, kind)
			t.Parallel()
			line := faults.Proxy(t, sqltest.NewDatabase(t, kind))
			table := sqlq.Jobs("jobs", "default")
			table.Form = sqlq.Lease{For: lease}
			s := &shop{database: openTableAt(t, kind, line.URL(), table)}
			sqltest.Exec(t, s.Database(), "CREATE TABLE ledger (n integer)")
			test(t, s, line)
		})
	}
}

// aroundCommit is a database whose transactions commit through a function.
type aroundCommit struct {
	job.DB[*sql.Tx]
	commit func(commit func() error) error
}

func (a aroundCommit) HandlerTx(ctx context.Context, first ...engine.Step) (engine.HandlerTx[*sql.Tx], error) {
	tx, err := a.DB.HandlerTx(ctx, first...)
	commit := tx.Commit
	tx.Commit = func() error { return a.commit(commit) }
	return tx, err
}

// One job meets an outage at each statement of its steps, while a caller waits for it.
func TestSteps_WaitForAnUnavailableDatabase(t *testing.T) {
	eachProxiedShop(t, 5*time.Minute, func(t *testing.T, s *shop, line *faults.Line) {
		passed := map[string]bool{}
		cutOnce := func(point string) (cut bool) {
			if passed[point] {
				return false
			}
			passed[point] = true
			line.Refuse()
			line.Sever()
			time.AfterFunc(100*time.Millisecond, line.Restore)
			return true
		}
		db := aroundCommit{s.DB, func(commit func() error) error {
			cutOnce("before the commit")
			err := commit()
			if err == nil && cutOnce("after the commit") {
				return errOutage
			}
			return err
		}}
		var runs, charges atomic.Int32
		id := s.submit(t, func(ctx context.Context, _ *settle.Delivery) error {
			runs.Add(1)
			cutOnce("load")
			assert.NoError(t, errOf(job.Step(ctx, "charge", func(context.Context) (int32, error) {
				cutOnce("store")
				return charges.Add(1), nil
			})))
			cutOnce("sleep")
			assert.NoError(t, job.Sleep(ctx, "pause", 0))
			cutOnce("begin")
			last, err := job.LoopTx(ctx, db, "book", new(0), func(ctx context.Context, tx *sql.Tx, n *int) (*int, bool, error) {
				*n++
				cutOnce("before the function's write")
				if _, err := book(*n, nil)(ctx, tx); err != nil {
					return nil, false, err
				}
				cutOnce("after the function's write")
				return n, *n < 2, nil
			})
			assert.NoError(t, err)
			cutOnce("ack")
			return job.SetResult(ctx, last)
		})
		s.start(t, false)
		last, err := wait[int](t, s, id)
		require.NoError(t, err)
		assert.Equal(t, 2, last)
		assert.Equal(t, []int32{1, 1}, []int32{runs.Load(), charges.Load()})
		assert.Equal(t, []int{1, 1}, []int{s.booked(t, 1), s.booked(t, 2)})
	})
}

func TestStep_StopsWaitingWhenTheLeaseExpires(t *testing.T) {
	eachProxiedShop(t, 2*time.Second, func(t *testing.T, s *shop, line *faults.Line) {
		result := make(chan error, 1)
		var ran atomic.Bool
		s.submit(t, func(ctx context.Context, _ *settle.Delivery) error {
			if !ran.Swap(true) {
				line.Refuse()
				line.Sever()
				defer line.Restore()
				result <- errOf(job.Step(context.WithoutCancel(ctx), "charge", constant(1)))
			}
			return nil
		})
		s.start(t, false)
		assert.ErrorIs(t, <-result, settle.ErrLeaseLost)
	})
}

func TestWait_ReturnsErrorsThatAreNoOutage(t *testing.T) {
	eachShop(t, time.Minute, func(t *testing.T, s *shop) {
		assert.NotEmpty(t, s.submit(t, nil, job.UniqueFor("k", time.Hour)))
		duplicate := s.submit(t, nil, job.UniqueFor("k", time.Hour))
		assert.ErrorContains(t, errOf(wait[int](t, s, duplicate)), "no id for a duplicate under UniqueFor")

		sqltest.Exec(t, s.Database(), "DROP TABLE jobs")
		var closed *shop
		t.Run("open and close", func(t *testing.T) { closed = &shop{database: openTable(t, s.kind, s.queue.Table())} })
		for _, s := range []*shop{s, closed} {
			_, err := wait[int](t, s, "1")
			assert.Error(t, err)
			assert.NotErrorIs(t, err, job.ErrNotFinished)
		}
	})
}

func TestIdempotencyKey_SurvivesARestore(t *testing.T) {
	eachShop(t, time.Minute, func(t *testing.T, s *shop) {
		id := s.submit(t, func(ctx context.Context, _ *settle.Delivery) error {
			key, err := job.Step(ctx, "charge", func(ctx context.Context) (string, error) { return job.IdempotencyKey(ctx), nil })
			return errors.Join(err, job.SetResult(ctx, key))
		})
		sqltest.Exec(t, s.Database(), "CREATE TABLE saved AS SELECT * FROM jobs")
		restoredKey := func() string {
			sqltest.Exec(t, s.Database(), "DELETE FROM jobs")
			sqltest.Exec(t, s.Database(), "INSERT INTO jobs SELECT * FROM saved")
			stop := s.start(t, false)
			defer stop()
			key, err := wait[string](t, s, id)
			require.NoError(t, err)
			return key
		}
		first := restoredKey()
		assert.Equal(t, first, restoredKey())
		sqltest.Exec(t, s.Database(), "UPDATE saved SET created_at = (SELECT processed_at FROM jobs)")
		assert.NotEqual(t, first, restoredKey(), "a later job with the same id and arguments")
		sqltest.Exec(t, s.Database(), "UPDATE saved SET created_at = NULL")
		assert.NotEqual(t, restoredKey(), restoredKey(), "without a creation time, keys are random")
	})
}

// A failover loses the commit of a StepTx, but not the claim, and the handler continues.
func TestStepTx_RunsAgainIfItsCommitIsReverted(t *testing.T) {
	eachShop(t, time.Minute, func(t *testing.T, s *shop) {
		id := s.submit(t, func(ctx context.Context, d *settle.Delivery) error {
			assert.NoError(t, errOf(job.Step(ctx, "reserve", constant(1))))
			before, err := s.queue.Get(ctx, d.ID)
			assert.NoError(t, errors.Join(err, errOf(job.StepTx(ctx, s.DB, "book", book(1, nil)))))
			if d.Attempt == 1 {
				sqltest.Exec(t, s.Database(), "DELETE FROM ledger")
				sqltest.Exec(t, s.Database(), fmt.Sprintf("UPDATE jobs SET steps = '%s'", before.Steps))
			}
			return errOf(job.Step(ctx, "ship", constant(1)))
		})
		s.start(t, false)
		require.NoError(t, errOf(wait[struct{}](t, s, id)))
		assert.Equal(t, 1, s.booked(t, 1))
	})
}
