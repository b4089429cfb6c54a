package app_test

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// deadSignals waits until the dead letters of a signal whose cause contains a text have a number.
func (f *flows) deadSignals(name, cause string, want int64) {
	f.t.Helper()
	sqltest.Eventually(f.t, f.db, want, fmt.Sprintf("SELECT count(*) FROM jobs WHERE queue = 'settle.signal.%s.dead' AND cause LIKE '%%%s%%'", name, cause))
}

func (f *flows) insertInto(name, id, headers, body string) {
	sqltest.Exec(f.t, f.db, fmt.Sprintf("INSERT INTO jobs (queue, msg_key, headers, payload) VALUES ('settle.signal.%s', '%s', '%s', '%s')", name, id, headers, body))
}

// untilPast waits for the deadline of a stored wait.
func (f *flows) untilPast(id, name string) {
	f.t.Helper()
	f.until(id, func(sqlq.Info) bool { return time.Since(f.entry(id, name).Until) > 50*time.Millisecond })
}

// setDeadline moves the deadline of the job's only wait, and leaves the job snoozed.
func (f *flows) setDeadline(id, name string, until time.Time) {
	old := f.entry(id, name).Until.Format(time.RFC3339Nano)
	sqltest.Exec(f.t, f.db, fmt.Sprintf("UPDATE jobs SET steps = replace(steps, '%s', '%s') WHERE id = %s", old, until.UTC().Format(time.RFC3339Nano), id))
}

func TestSignal_KeepsTheSendersFields(t *testing.T) {
	type old struct{ OK bool }
	type current struct {
		OK     bool
		Amount int
	}
	eachFlows(t, app.Config{}, func(t *testing.T, f *flows) {
		paid := job.DefineSignal[old]("paid")
		f.Router.Use(paid)
		id := f.enqueue("pays", func(ctx context.Context, _ *settle.Delivery) (string, error) {
			_, _, err := paid.Await(ctx, days)
			return "", err
		})
		f.start()
		f.until(id, isWaiting)
		require.NoError(t, job.DefineSignal[current]("paid").Send(t.Context(), f.main, id, current{true, 250}))
		f.result(id)
		assert.JSONEq(t, `{"OK":true,"Amount":250}`, string(f.entry(id, "paid").Value))
		assert.Panics(t, func() { f.Router.Use(job.DefineSignal[current]("paid")) })
		assert.NotPanics(t, func() { f.Router.Use(job.DefineSignal[old]("paid").For("2")) })
	})
}

func TestSignal_RejectsADifferentValue(t *testing.T) {
	eachFlows(t, app.Config{}, func(t *testing.T, f *flows) {
		id := f.enqueue("plan", func(ctx context.Context, d *settle.Delivery) (string, error) {
			if _, err := awaitsApproval(days)(ctx, d); err != nil {
				return "", err
			}
			return "", job.Sleep(ctx, "afterwards", days)
		})
		f.send(id, "pro")
		var other string
		require.NoError(t, f.db.Commit(t.Context(), func(tx engine.Execer) (err error) {
			assert.ErrorContains(t, approval.Send(t.Context(), f.main.PublisherIn(tx), id, "free"), "different value")
			other, err = flow.Enqueue(t.Context(), f.main.PublisherIn(tx), "other")
			return err
		}))
		f.start()
		f.result(other)
		f.until(id, func(info sqlq.Info) bool {
			return isWaiting(info) && strings.Contains(string(info.Steps), "afterwards")
		})
		assert.ErrorContains(t, approval.Send(t.Context(), f.main, id, "free"), "different value")
		f.insertSignal(id, ` "pro" `)
		f.insertSignal(id, `"free"`)
		sqltest.Eventually(t, f.db, int64(0), undelivered)
		f.deadSignals("approval", "different value", 1)
		assert.Equal(t, `"pro"`, string(f.entry(id, "approval").Value))
	})
}

func TestSignal_IsNotSwallowedByAnInvalidOne(t *testing.T) {
	eachFlows(t, app.Config{}, func(t *testing.T, f *flows) {
		id := f.enqueue("waits", awaitsApproval(0))
		require.NoError(t, job.DefineSignal[int]("approval").Send(t.Context(), f.main, id, 1))
		f.send(id, "valid")
		f.start()
		assert.Equal(t, "valid", f.result(id))
		f.deadSignals("approval", "cannot decode", 1)
	})
}

func TestSignal_ThatIsNeverReadBecomesADeadLetter(t *testing.T) {
	eachFlows(t, app.Config{}, func(t *testing.T, f *flows) {
		plain := f.enqueue("plain", nil, job.Delay(days))
		stepped := f.enqueue("stepped", func(ctx context.Context, _ *settle.Delivery) (string, error) {
			return job.Step(ctx, "only", func(context.Context) (string, error) { return "", nil })
		}, job.Delay(days))
		f.start()
		f.send(stepped, "payment")
		// As after a long wait, the signal's next check is far away.
		require.Eventually(t, func() bool {
			later := "retry_after = (SELECT due FROM (SELECT retry_after AS due FROM jobs WHERE id = " + stepped + ") AS j)"
			sqltest.Exec(t, f.db, "UPDATE jobs SET snoozes = 30, "+later+" WHERE queue = '"+signalQueue+"' AND snoozes > 0 AND locked_until IS NULL")
			return sqltest.One[int64](t, f.db, undelivered+" AND snoozes = 30") == 1
		}, sqltest.Deadline, 5*time.Millisecond)
		f.send(plain, "payment")
		for _, id := range []string{plain, stepped} {
			require.NoError(t, f.main.Reschedule(t.Context(), id, 0))
			f.result(id)
		}
		f.deadSignals("approval", "ended without reading", 2)
	})
}

func TestSignal_ForAWaitThatADeployHasRemovedBecomesADeadLetter(t *testing.T) {
	eachFlows(t, app.Config{}, func(t *testing.T, f *flows) {
		f.start()
		id := f.enqueue("deployed", awaitsApproval(days))
		f.until(id, isWaiting)
		f.define("deployed", nil)
		f.send(id, "payment")
		f.result(id)
		f.deadSignals("approval", "ended without reading", 1)
	})
}

func TestSignal_ForADebouncedEditIsNotTakenForTheDrafts(t *testing.T) {
	eachFlows(t, app.Config{}, func(t *testing.T, f *flows) {
		require.NoError(t, f.control.Pause(t.Context(), signalQueue))
		id := f.enqueue("draft", nil, job.Debounce("document", days))
		f.send(id, "yes")
		require.Equal(t, id, f.enqueue("edit", awaitsApproval(days), job.Debounce("document", days)))
		require.NoError(t, f.main.Reschedule(t.Context(), id, 0))
		f.start()
		f.until(id, isWaiting)
		f.send(id, "yes")
		require.NoError(t, f.main.Reschedule(t.Context(), id, 0))
		assert.Equal(t, "yes", f.result(id))
	})
}

func TestSignal_DeadLettersCanBeConsumed(t *testing.T) {
	eachFlows(t, app.Config{}, func(t *testing.T, f *flows) {
		refunded := make(chan string, 1)
		dead := engine.NewQueue(f.db, sqlq.Jobs("jobs", signalQueue+".dead"))
		f.Consume(dead, 1, settle.JSON(func(_ context.Context, payment string, d *settle.Delivery) settle.Outcome {
			refunded <- payment + " for " + d.Key
			return settle.Ack()
		}), app.KeepCompleted(days))
		id := f.enqueue("ends", nil)
		f.send(id, "payment")
		f.start()
		f.result(id)
		sqltest.Eventually(t, f.db, int64(1), "SELECT count(*) FROM jobs WHERE queue = '"+signalQueue+".dead' AND final_state = 'succeeded'")
		assert.Equal(t, "payment for "+id, <-refunded)
	})
}

func TestSignal_CountsOnlyBeforeItsDeadline(t *testing.T) {
	eachFlows(t, app.Config{}, func(t *testing.T, f *flows) {
		late := f.enqueue("late", awaitsApproval(days))
		plain := f.enqueue("late from SQL", awaitsApproval(days))
		punctual := f.enqueue("punctual", awaitsApproval(days))
		all := []string{late, plain, punctual}
		require.NoError(t, f.control.Pause(t.Context(), signalQueue))
		f.start()
		for _, id := range all {
			f.until(id, isWaiting)
		}
		f.send(punctual, "yes")
		for _, id := range all {
			f.setDeadline(id, "approval", time.Now())
			f.untilPast(id, "approval")
		}
		f.send(late, "yes")
		f.insertSignal(plain, `"yes"`)
		for _, id := range all {
			require.NoError(t, f.main.Reschedule(t.Context(), id, 0))
		}
		assert.Equal(t, "timed out", f.result(late))
		assert.Equal(t, "timed out", f.result(plain))
		assert.Equal(t, "yes", f.result(punctual))
		assert.Equal(t, 2, f.runsOf("punctual"), "it does not poll for the delivery")
	})
}

func TestSignal_IsRejectedAfterTheDeadlineOfAJobThatHasNotRun(t *testing.T) {
	eachFlows(t, app.Config{}, func(t *testing.T, f *flows) {
		id := f.enqueue("offer", awaitsApproval(days))
		f.start()
		f.until(id, isWaiting)
		f.setDeadline(id, "approval", time.Now().Add(-time.Minute))
		f.send(id, "yes")
		f.insertSignal(id, `"yes"`)
		f.deadSignals("approval", "too late", 2)
		require.NoError(t, f.main.Reschedule(t.Context(), id, 0))
		assert.Equal(t, "timed out", f.result(id))
	})
}

func TestSignal_WaitsWithoutADeadline(t *testing.T) {
	eachFlows(t, app.Config{}, func(t *testing.T, f *flows) {
		endless := f.enqueue("endless", awaitsApproval(app.Forever))
		overdue := f.enqueue("overdue", awaitsApproval(-time.Second))
		f.start()
		assert.Equal(t, "timed out", f.result(overdue))
		f.until(endless, isWaiting)
		f.send(endless, "yes")
		assert.Equal(t, "yes", f.result(endless))
	})
}

func TestSignal_LargeRoundsInALoopAreAllReceived(t *testing.T) {
	const rounds = 40
	value := func(round int) string { return strconv.Itoa(round) + strings.Repeat("x", 30_000) }
	eachFlows(t, app.Config{}, func(t *testing.T, f *flows) {
		id := f.enqueue("rounds", func(ctx context.Context, _ *settle.Delivery) (string, error) {
			n, err := job.Loop(ctx, "rounds", 0, func(ctx context.Context, round int) (int, bool, error) {
				got, _, err := approval.For(strconv.Itoa(round)).Await(ctx, days)
				return round + 1, round+1 < rounds && got == value(round), err
			})
			return strconv.Itoa(n), err
		})
		for round := range rounds {
			require.NoError(t, approval.For(strconv.Itoa(round)).Send(t.Context(), f.main, id, value(round)))
		}
		f.start()
		assert.Equal(t, strconv.Itoa(rounds), f.result(id))
		assert.NoError(t, approval.For("3").Send(t.Context(), f.main, id, value(3)))
		assert.ErrorContains(t, approval.For("3").Send(t.Context(), f.main, id, "another"), "different value")
	})
}

func TestSignal_DoesNotPassToADebouncedEdit(t *testing.T) {
	eachFlows(t, app.Config{}, func(t *testing.T, f *flows) {
		draft := func(key, text string) string {
			return f.enqueue(text, awaitsApproval(0), job.DebounceUpTo(key, days, 2*days))
		}
		undelivered := draft("a", "first draft")
		f.send(undelivered, "yes")
		require.Equal(t, undelivered, draft("a", "first edit"))
		approvedAgain := draft("c", "third draft")
		f.send(approvedAgain, "yes")
		require.Equal(t, approvedAgain, draft("c", "third edit"))
		f.send(approvedAgain, "yes, the edit")
		f.start()
		f.deadSignals("approval", "replaced", 2)

		delivered := draft("b", "second draft")
		f.send(delivered, "yes")
		sqltest.Eventually(t, f.db, int64(2), checkedSignals)
		require.Equal(t, delivered, draft("b", "second edit"))
		for id, want := range map[string]string{undelivered: "timed out", delivered: "timed out", approvedAgain: "yes, the edit"} {
			require.NoError(t, f.main.Reschedule(t.Context(), id, 0))
			assert.Equal(t, want, f.result(id))
		}
		f.deadSignals("approval", "replaced", 3)
	})
}

func TestSignal_TypedByAPersonNeedsEveryField(t *testing.T) {
	type review struct {
		OK   bool
		By   string
		Note string `json:",omitempty"`
	}
	eachFlows(t, app.Config{}, func(t *testing.T, f *flows) {
		reviewed := job.DefineSignal[review]("reviewed")
		f.Router.Use(reviewed)
		awaits := func(ctx context.Context, _ *settle.Delivery) (string, error) {
			r, _, err := reviewed.Await(ctx, days)
			return fmt.Sprint(r), err
		}
		typed, program := f.enqueue("typed", awaits), f.enqueue("program", awaits)
		const strict = `{"x-settle-signal-strict":"true"}`
		for _, body := range []string{`null`, `{"By":"ann"}`, `{"OK":null,"By":"ann"}`} {
			f.insertInto("reviewed", typed, strict, body)
		}
		f.insertInto("reviewed", program, "{}", `{"By":"ann"}`)
		f.start()
		f.deadSignals("reviewed", "cannot decode", 3)
		f.insertInto("reviewed", typed, strict, `{"OK":true,"By":"ann"}`)
		assert.Equal(t, "{true ann }", f.result(typed))
		assert.Equal(t, "{false ann }", f.result(program))
	})
}

func TestSignal_KeyMustBeExactlyTheID(t *testing.T) {
	eachFlowsIn(t, sqltest.ExtendedOnMariaDB, app.Config{}, func(t *testing.T, f *flows) {
		id := f.enqueue("waits", awaitsApproval(days))
		f.start()
		f.until(id, isWaiting)
		f.insertSignal("000"+id, `"padded"`)
		f.deadSignals("approval", "not exactly its row id", 1)
		f.send("000"+id, "from Go")
		assert.Equal(t, "from Go", f.result(id))
	})
}
