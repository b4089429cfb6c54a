package app_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/sqlite"
)

func TestMain(m *testing.M) {
	sqltest.Main(m, map[string]func([]string) error{"interrupted worker": runInterruptedWorker})
}

// atMostOnce is the recipe in docs/jobs.md.
func atMostOnce(ctx context.Context, action func() error) error {
	first := false
	_, err := job.Step(ctx, "started", func(context.Context) (struct{}, error) {
		first = true // a stored step does not run again
		return struct{}{}, nil
	})
	if err != nil {
		return err // the action has not run, so a retry is safe
	}
	if !first {
		return settle.Permanent(errors.New("an earlier run was interrupted; check its effect"))
	}
	return settle.Permanent(action()) // nil stays nil
}

func TestAtMostOnce_MatchesTheManual(t *testing.T) {
	page, err := os.ReadFile("../docs/jobs.md")
	require.NoError(t, err)
	source, err := os.ReadFile("at_most_once_test.go")
	require.NoError(t, err)
	_, recipe, _ := strings.Cut(string(source), "\nfunc atMostOnce(")
	recipe, _, _ = strings.Cut(recipe, "\n}\n")
	assert.True(t, strings.Contains(string(page), "\nfunc atMostOnce("+recipe+"\n}\n"), "docs/jobs.md has another recipe")
}

// payout has the argument "guarded" if it uses the recipe.
var payout = job.Define[string]("payout")

func handlePayouts(a *app.App[*sqlite.Queue], pay func(ctx context.Context, kind string) error) *sqlite.Queue {
	payout.Work(a.Router, func(ctx context.Context, kind string, _ *settle.Delivery) error {
		if kind != "guarded" {
			return pay(ctx, kind)
		}
		return atMostOnce(ctx, func() error { return pay(ctx, kind) })
	})
	return a.Queue("payouts", 2)
}

// runInterruptedWorker starts payouts and never completes them. Its arguments are the database and the
// interruption.
func runInterruptedWorker(args []string) error {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	db, err := sqlite.Open(args[0], sqlite.Options{})
	if err != nil {
		return err
	}
	a := app.New(db, app.Config{Logger: sqltest.Quiet})
	a.Runtime.DrainTimeout = time.Millisecond
	handlePayouts(a, func(ctx context.Context, kind string) error {
		fmt.Println(kind)
		if args[1] == "deploy that is ignored" {
			select {}
		}
		<-ctx.Done()
		return ctx.Err()
	})
	err = a.Run(ctx)
	// The app's services can also miss a deadline of a millisecond.
	if _, unfinished := errors.AsType[*settle.DrainError](err); unfinished || errors.Is(err, settle.ErrDraining) {
		return nil
	}
	return err
}

func TestAtMostOnce_HoldsWhereAttemptLimitRunsAgain(t *testing.T) {
	t.Parallel()
	for _, interruption := range []string{"kill", "deploy", "deploy that is ignored"} {
		t.Run(interruption, func(t *testing.T) {
			t.Parallel()
			path := sqltest.NewDatabase(t, sqltest.SQLite)
			db, err := sqlite.Open(path, sqlite.Options{BusyTimeout: time.Minute})
			require.NoError(t, err)
			t.Cleanup(func() { assert.NoError(t, db.Close()) })
			a, _ := migrated(t, db, app.Config{})
			paid := make(chan string, 10)
			payouts := handlePayouts(a, func(_ context.Context, kind string) error {
				paid <- kind
				return nil
			})
			guarded, err := payout.Enqueue(t.Context(), payouts, "guarded")
			require.NoError(t, err)
			limited, err := payout.Enqueue(t.Context(), payouts, "limited", job.AttemptLimit(1))
			require.NoError(t, err)

			worker := sqltest.Spawn(t, "interrupted worker", path, interruption)
			require.ElementsMatch(t, []string{"guarded", "limited"}, worker.Lines(2))
			if interruption == "kill" {
				worker.Kill()
				sqltest.Exec(t, db.Database(), "UPDATE jobs SET locked_until = created_at, retry_after = created_at") // ends the leases
			} else {
				require.NoError(t, worker.Stop())
			}

			start(t, a.Run)
			_, err = job.Wait[struct{}](bounded(t), payouts, limited)
			require.NoError(t, err)
			assert.Equal(t, "limited", <-paid)
			awaitDeadLetter(t, payouts, guarded)

			redriven, err := deadletter.Redrive(t.Context(), payouts.DeadLetters("payouts.dead"), deadletter.Filter{}, deadletter.Options{})
			require.NoError(t, err)
			require.Equal(t, 1, redriven.Done)
			assert.Contains(t, awaitDeadLetter(t, payouts, guarded), "an earlier run was interrupted")
			assert.Empty(t, paid)

			fresh, err := payout.Enqueue(t.Context(), payouts, "guarded")
			require.NoError(t, err)
			_, err = job.Wait[struct{}](bounded(t), payouts, fresh)
			require.NoError(t, err)
			assert.Len(t, paid, 1, "a new job runs")
		})
	}
}

// awaitDeadLetter returns the cause of a job that ends as a dead letter.
func awaitDeadLetter(t *testing.T, q sqlq.Queue, id string) string {
	t.Helper()
	_, err := job.Wait[struct{}](bounded(t), q, id)
	var ended *job.EndedError
	require.ErrorAs(t, err, &ended)
	require.Equal(t, sqlq.FinalDead, ended.State)
	return ended.Cause
}
