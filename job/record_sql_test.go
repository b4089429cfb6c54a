package job_test

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/testkit/fakeclock"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/job/jobtest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/postgres"
)

// shop is a database with a jobs table and a ledger, and a worker that runs each job's own function.
type shop struct {
	database
	kind       string
	url        string
	fakeClock  bool           // see onFakeClock
	deadLetter string         // replaces that of shopOptions
	workers    int            // likewise
	backoff    settle.Backoff // likewise
	works      sync.Map       // from a job's argument to its jobFunc
}

type jobFunc = func(ctx context.Context, d *settle.Delivery) error

var shopOptions = settle.Options{Workers: 2, MaxAttempts: 3, DeadLetter: "default.dead", Backoff: settle.Backoff{Base: time.Millisecond, Max: time.Millisecond}}

func eachShop(t *testing.T, lease time.Duration, test func(*testing.T, *shop)) {
	t.Parallel()
	for _, kind := range []string{sqltest.SQLite, sqltest.Postgres, sqltest.MySQL, sqltest.MariaDB} {
		t.Run(kind, func(t *testing.T) {
			sqltest.ExtendedOnMySQL.Declare(t, kind)
			t.Parallel()
			table := sqlq.Jobs("jobs", "default")
			table.Form = sqlq.Lease{For: lease}
			url := sqltest.NewDatabase(t, kind)
			s := &shop{database: openTableAt(t, kind, url, table), kind: kind, url: url}
			sqltest.Exec(t, s.Database(), "CREATE TABLE ledger (n integer)")
			test(t, s)
		})
	}
}

// onFakeClock adapts a test of eachShop, so that settle's timers use the fake clock. That stands still
// while a statement runs. The servers keep real time, so the test must not wait for a delay or a lease.
func onFakeClock(test func(*testing.T, *shop)) func(*testing.T, *shop) {
	return func(t *testing.T, s *shop) {
		fakeclock.Test(t, func(t *testing.T) { // the pools must be created in the bubble
			test(t, &shop{database: openTableAt(t, s.kind, s.url, s.queue.Table()), kind: s.kind, url: s.url, fakeClock: true})
		})
	}
}

// start runs a worker until stop is called or the test ends.
func (s *shop) start(t *testing.T, transactional bool) (stop func()) {
	router := job.NewTxRouter[*sql.Tx]()
	rt := &settle.Runtime{Logger: slog.New(slog.DiscardHandler)}
	order.Work(router, func(ctx context.Context, name string, d *settle.Delivery) error {
		work, _ := s.works.Load(name)
		return work.(jobFunc)(ctx, d)
	})
	o := shopOptions
	o.DeadLetter = cmp.Or(s.deadLetter, o.DeadLetter)
	o.Workers = cmp.Or(s.workers, o.Workers)
	o.Backoff = cmp.Or(s.backoff, o.Backoff)
	if transactional {
		o.Workers = 1
		o.Timeout = time.Minute
		s.handleTx(rt, router.Handler(), o)
	} else {
		rt.Handle(s.queue, router.Router.Handler(), o)
	}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- rt.Run(ctx) }()
	stop = sync.OnceFunc(func() {
		cancel()
		assert.NoError(t, <-done)
	})
	t.Cleanup(stop)
	return stop
}

var shopJobs atomic.Int64

func (s *shop) submit(t *testing.T, work jobFunc, options ...job.Option) (id string) {
	name := fmt.Sprint(shopJobs.Add(1))
	s.works.Store(name, work)
	return enqueue(t, s.queue, order, name, options...)
}

func wait[R any](t *testing.T, s *shop, id string) (R, error) {
	ctx, cancel := context.WithTimeout(t.Context(), services.Patience(time.Minute))
	defer cancel()
	return job.Wait[R](ctx, s.queue, id)
}

func (s *shop) await(t *testing.T, id string, holds func(sqlq.Info) bool) {
	assert.Eventually(t, func() bool {
		info, err := s.queue.Get(t.Context(), id)
		return err == nil && holds(info)
	}, sqltest.Deadline, 5*time.Millisecond)
}

// book returns a step that inserts n into the ledger, and then calls after.
func book(n int, after func(context.Context) error) func(context.Context, *sql.Tx) (int, error) {
	return func(ctx context.Context, tx *sql.Tx) (int, error) {
		if _, err := tx.ExecContext(ctx, fmt.Sprintf("INSERT INTO ledger VALUES (%d)", n)); err != nil || after == nil {
			return n, err
		}
		return n, after(ctx)
	}
}

func (s *shop) booked(t *testing.T, n int) int {
	return sqltest.One[int](t, s.Database(), fmt.Sprintf("SELECT count(*) FROM ledger WHERE n = %d", n))
}

func TestWait_ReportsEveryEnding(t *testing.T) {
	eachShop(t, 5*time.Minute, func(t *testing.T, s *shop) {
		type report struct{ Title string }
		release := make(chan struct{})
		running := s.submit(t, func(ctx context.Context, _ *settle.Delivery) error {
			err := errors.Join(job.SetProgress(ctx, 3, 4, "päge"), job.SetResult(ctx, report{"Zoë 😀 \x00"}))
			select {
			case <-release:
			case <-ctx.Done():
			}
			return err
		})
		discarded := s.submit(t, func(ctx context.Context, d *settle.Delivery) error {
			if d.Attempt == 1 {
				return errors.Join(job.SetResult(ctx, "of a failed attempt"), errors.New("busy"))
			}
			return nil
		})
		ended := map[sqlq.FinalState]string{
			sqlq.FinalDead: s.submit(t, func(ctx context.Context, _ *settle.Delivery) error {
				return job.SetResult(ctx, strings.Repeat("x", 2<<20))
			}),
			sqlq.FinalCancelled: s.submit(t, nil),
			sqlq.FinalExpired:   s.submit(t, nil, job.Expires(time.Millisecond)),
		}
		require.NoError(t, s.queue.Cancel(t.Context(), ended[sqlq.FinalCancelled]))
		short, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
		defer cancel()
		_, err := job.Wait[report](short, s.queue, running)
		assert.ErrorIs(t, err, job.ErrNotFinished)
		assert.ErrorIs(t, err, context.DeadlineExceeded)

		s.start(t, false)
		s.await(t, running, func(i sqlq.Info) bool { return i.Progress == sqlq.Progress{Done: 3, Total: 4, Message: "päge"} })
		assert.ErrorIs(t, errOf(job.Result[report](t.Context(), s.queue, running)), job.ErrNotFinished)
		close(release)
		got, err := wait[report](t, s, running)
		require.NoError(t, err)
		assert.Equal(t, report{"Zoë 😀 \x00"}, got)
		assert.ErrorContains(t, errOf(wait[int](t, s, running)), "cannot decode the stored value into int")
		assert.ErrorIs(t, errOf(wait[string](t, s, discarded)), job.ErrNoResult)
		assert.NoError(t, errOf(wait[struct{}](t, s, discarded)))
		for state, id := range ended {
			var end *job.EndedError
			require.ErrorAs(t, errOf(wait[report](t, s, id)), &end, state)
			assert.Equal(t, state, end.State)
		}
		assert.ErrorContains(t, errOf(wait[report](t, s, ended[sqlq.FinalDead])), "cannot store string as the result")
		assert.ErrorIs(t, errOf(wait[report](t, s, "987654")), sqlq.ErrNotFound)
		standard := engine.NewQueue(s.Database(), sqlq.Standard("jobs", "default"))
		assert.ErrorIs(t, errOf(job.Wait[report](t.Context(), standard, running)), job.ErrNoRecord)

		sqltest.Exec(t, s.Database(), "UPDATE jobs SET final_state = NULL") // as earlier releases leave it
		assert.ErrorContains(t, errOf(wait[report](t, s, running)), "final state is unknown")
		assert.ErrorContains(t, errOf(wait[report](t, s, ended[sqlq.FinalDead])), `"default.dead"`)
	})
}

func TestSteps_OnEveryDatabase(t *testing.T) {
	eachShop(t, 5*time.Minute, func(t *testing.T, s *shop) {
		for _, c := range []struct {
			name string
			test func(*testing.T, *shop)
		}{
			{"retry and redrive", stepsSurviveRetryAndRedrive},
			{"lost lease", lostLeaseStoresNoStep},
			{"cancelled context", stepIsStoredAfterCancellation},
			{"concurrency", concurrentStepsAreAllStored},
			{"restart", sleepSurvivesRestart},
			{"unique while waiting", startedStepsDoNotAbsorbAChange},
			{"dead-letter table", stepsSurviveADeadLetterTable},
		} {
			t.Run(c.name, func(t *testing.T) { c.test(t, s) })
		}
	})
}

func stepsSurviveRetryAndRedrive(t *testing.T, s *shop) {
	var runs, charges atomic.Int32
	var keys sync.Map
	id := s.submit(t, func(ctx context.Context, _ *settle.Delivery) error {
		run := runs.Add(1)
		charge, err := job.Step(ctx, "charge", func(context.Context) (string, error) { return fmt.Sprint("ch_é", charges.Add(1)), nil })
		if err != nil {
			return err
		}
		_, err = job.LoopTx(ctx, s.DB, "book", 10, func(ctx context.Context, tx *sql.Tx, n int) (int, bool, error) {
			keys.Store(job.IdempotencyKey(ctx), nil)
			assert.ErrorContains(t, errOf(job.Step(ctx, "nested", constant(1))), "inside StepTx or LoopTx")
			_, err := book(n, nil)(ctx, tx)
			switch {
			case n == 11 && run == 1:
				panic("bug")
			case n == 11 && run <= 3:
				return 0, false, errors.New("unavailable")
			}
			return n + 1, n < 12, err
		})
		return errors.Join(err, job.SetResult(ctx, charge))
	})
	s.start(t, false)
	assert.ErrorContains(t, errOf(wait[string](t, s, id)), `ended as dead`)
	require.NoError(t, errOf(deadletter.Redrive(t.Context(), s.queue.DeadLetters("default.dead"), deadletter.Filter{ID: id}, deadletter.Options{})))
	charge, err := wait[string](t, s, id)
	require.NoError(t, err)
	assert.Equal(t, "ch_é1", charge)
	assert.Equal(t, []int{1, 1, 1}, []int{s.booked(t, 10), s.booked(t, 11), s.booked(t, 12)})
	distinct := 0
	for range keys.Range {
		distinct++
	}
	assert.Equal(t, 3, distinct, "one key per iteration")

	_, err = s.queue.ChangeJobs(t.Context(), []string{id}, sqlq.JobChange{Action: sqlq.JobRunAgain})
	require.NoError(t, err)
	sqltest.Eventually(t, s.Database(), 2, "SELECT count(*) FROM ledger WHERE n = 12")
	assert.EqualValues(t, 2, charges.Load(), "a job that is run again starts without steps")
}

func lostLeaseStoresNoStep(t *testing.T, s *shop) {
	s.start(t, false)
	for n, step := range map[int]func(context.Context) error{
		20: func(ctx context.Context) error { return errOf(job.Step(ctx, "late", constant(20))) },
		21: func(ctx context.Context) error { return errOf(job.StepTx(ctx, s.DB, "late", book(21, nil))) },
	} {
		result := make(chan error, 1)
		id := s.submit(t, func(ctx context.Context, d *settle.Delivery) error {
			assert.NoError(t, errOf(job.Step(ctx, "first", constant(1))))
			// Another worker claims the row.
			sqltest.Exec(t, s.Database(), "UPDATE jobs SET attempt = attempt + 1 WHERE id = "+d.ID)
			result <- step(context.WithoutCancel(ctx))
			return nil
		})
		assert.ErrorIs(t, <-result, settle.ErrLeaseLost)
		info, err := s.queue.Get(t.Context(), id)
		require.NoError(t, err)
		assert.Contains(t, string(info.Steps), "first")
		assert.NotContains(t, string(info.Steps), "late")
		assert.Zero(t, s.booked(t, n))
	}
}

func stepIsStoredAfterCancellation(t *testing.T, s *shop) {
	s.start(t, false)
	id := s.submit(t, func(handler context.Context, _ *settle.Delivery) error {
		ctx, cancel := context.WithCancel(handler)
		defer cancel()
		plain := errOf(job.Step(ctx, "plain", func(context.Context) (int, error) { cancel(); return 1, nil }))
		assert.ErrorIs(t, errOf(job.Step(ctx, "next", constant(1))), context.Canceled)
		assert.NoError(t, errOf(job.Step(handler, "next", constant(1))))
		ctx, cancel = context.WithCancel(handler)
		defer cancel()
		return settle.Permanent(errors.Join(plain, errOf(job.StepTx(ctx, s.DB, "tx", book(30, func(context.Context) error { cancel(); return nil })))))
	})
	require.NoError(t, errOf(wait[struct{}](t, s, id)))
	s.await(t, id, func(i sqlq.Info) bool { return strings.Contains(string(i.Steps), `"plain"`) })
	assert.Equal(t, 1, s.booked(t, 30))
}

func concurrentStepsAreAllStored(t *testing.T, s *shop) {
	s.start(t, false)
	var calls atomic.Int32
	id := s.submit(t, func(ctx context.Context, d *settle.Delivery) error {
		var wg sync.WaitGroup
		for i := range 8 {
			wg.Go(func() { assert.NoError(t, errOf(job.StepTx(ctx, s.DB, fmt.Sprint("tx", i), book(40, nil)))) })
			wg.Go(func() {
				assert.NoError(t, errOf(job.Step(ctx, fmt.Sprint("plain", i), func(context.Context) (int32, error) { return calls.Add(1), nil })))
			})
		}
		wg.Wait()
		if d.Attempt == 1 {
			return errors.New("again")
		}
		return nil
	})
	require.NoError(t, errOf(wait[struct{}](t, s, id)))
	assert.Equal(t, []int{8, 8}, []int{int(calls.Load()), s.booked(t, 40)})
}

func sleepSurvivesRestart(t *testing.T, s *shop) {
	stop := s.start(t, false)
	id := s.submit(t, func(ctx context.Context, d *settle.Delivery) error {
		began, err := job.Step(ctx, "began", constant(time.Now()))
		if err = errors.Join(err, job.Sleep(ctx, "short", 200*time.Millisecond)); err != nil {
			return fmt.Errorf("cooling off: %v", err)
		}
		assert.GreaterOrEqual(t, time.Since(began), 200*time.Millisecond)
		assert.Equal(t, 1, d.Attempt)
		return job.Sleep(ctx, "long", time.Duration(1+d.Snoozes)*time.Hour)
	})
	var first sqlq.Info
	s.await(t, id, func(i sqlq.Info) bool { first = i; return time.Until(i.Due) > 30*time.Minute })
	stop()
	require.NoError(t, s.queue.Reschedule(t.Context(), id, 0))
	s.start(t, false)
	s.await(t, id, func(i sqlq.Info) bool {
		return i.Snoozes == first.Snoozes+1 && i.Attempts == 0 && i.Due.Sub(first.Due).Abs() < 10*time.Minute
	})
}

func TestStep_IsStoredAfterALeaseRenewal(t *testing.T) {
	eachShop(t, 5*time.Second, func(t *testing.T, s *shop) {
		s.start(t, false)
		id := s.submit(t, func(ctx context.Context, d *settle.Delivery) error {
			return errOf(job.Step(ctx, "slow", func(ctx context.Context) (int, error) {
				claimed, err := s.queue.Get(ctx, d.ID)
				s.await(t, d.ID, func(i sqlq.Info) bool { return i.LeasedUntil.After(claimed.LeasedUntil) })
				return 0, err
			}))
		})
		require.NoError(t, errOf(wait[struct{}](t, s, id)))
	})
}

func TestStepTx_RunsOnceAfterALostCommitReply(t *testing.T) {
	s := &shop{database: openTable(t, sqltest.SQLite, sqlq.Jobs("jobs", "default"))}
	sqltest.Exec(t, s.Database(), "CREATE TABLE ledger (n integer)")
	s.start(t, false)
	id := s.submit(t, func(ctx context.Context, _ *settle.Delivery) error {
		return errOf(job.Step(ctx, "outer", func(ctx context.Context) (int, error) {
			lostReply := aroundCommit{s.DB, func(commit func() error) error { return errors.Join(commit(), errOutage) }}
			assert.NoError(t, errOf(job.StepTx(ctx, lostReply, "book", book(1, nil))))
			return 0, nil // storing this must not erase the inner step
		}))
	})
	require.NoError(t, errOf(wait[struct{}](t, s, id)))
	s.await(t, id, func(i sqlq.Info) bool { return i.Attempts == 1 && strings.Contains(string(i.Steps), `"book"`) })
	assert.Equal(t, 1, s.booked(t, 1))
}

func TestStepTx_TakesAPgxTransaction(t *testing.T) {
	db, err := postgres.Open(sqltest.NewDatabase(t, sqltest.Postgres), postgres.Options{})
	require.NoError(t, err)
	defer db.Close()
	queue := db.Queue(sqlq.Jobs("jobs", "default"))
	require.NoError(t, queue.CreateTable(t.Context()))
	spoil := true
	r := runnerOf(t, func(ctx context.Context) error {
		return errOf(job.StepTx(ctx, db, "notify", func(ctx context.Context, tx pgx.Tx) (string, error) {
			id, err := sendEmail.Enqueue(ctx, queue.In(tx), Email{"ann"})
			if spoil {
				_, _ = tx.Exec(ctx, "SELECT 1/0")
			}
			return id, err
		}))
	})
	assert.ErrorContains(t, r.Run().Cause(), "ignore a failed statement")
	spoil = false
	r.InterruptDuring("notify")
	jobtest.RequireNotEnqueued(t, queue, sendEmail)
	r.InterruptAfter("notify")
	assert.Equal(t, settle.Ack(), r.Run())
	jobtest.RequireEnqueued(t, queue, sendEmail)
}

func TestStep_NamesAMissingColumn(t *testing.T) {
	table := sqlq.Jobs("jobs", "default")
	table.Steps = ""
	s := &shop{database: openTable(t, sqltest.SQLite, table)}
	s.start(t, false)
	id := s.submit(t, func(ctx context.Context, _ *settle.Delivery) error { return errOf(job.Step(ctx, "a", constant(1))) })
	assert.ErrorContains(t, errOf(wait[struct{}](t, s, id)), "no Steps column")
}
