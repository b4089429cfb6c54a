package app_test

import (
	"context"
	"errors"
	"fmt"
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

const (
	days        = 72 * time.Hour
	signalQueue = "settle.signal.approval"
	undelivered = "SELECT count(*) FROM jobs WHERE queue = '" + signalQueue + "' AND processed_at IS NULL"
	// checkedSignals counts those that their delivery has left for the job to read.
	checkedSignals = undelivered + " AND snoozes > 0"
)

func (f *flows) send(id, value string) {
	f.t.Helper()
	require.NoError(f.t, approval.Send(f.t.Context(), f.main, id, value))
}

func (f *flows) insertSignal(id, body string) {
	sqltest.Exec(f.t, f.db, fmt.Sprintf("INSERT INTO jobs (queue, msg_key, payload) VALUES ('%s', '%s', '%s')", signalQueue, id, body))
}

func TestSignal_WakesItsJobAndKeepsTheFirstValue(t *testing.T) {
	eachFlowsIn(t, sqltest.ExtendedOnMariaDB, app.Config{}, func(t *testing.T, f *flows) {
		early := f.enqueue("early", awaitsApproval(days))
		f.send(early, "first")
		f.send(early, "first")
		late := f.enqueue("late", awaitsApproval(days))
		plain := f.enqueue("plain", awaitsApproval(days))
		f.start()
		assert.Equal(t, "first", f.result(early))
		f.send(early, "first")

		f.until(late, isWaiting)
		err := f.db.Commit(t.Context(), func(tx engine.Execer) error {
			return errors.Join(approval.Send(t.Context(), f.main.PublisherIn(tx), late, "rolled back"), errors.New("undo"))
		})
		require.EqualError(t, err, "undo")
		require.NoError(t, f.db.Commit(t.Context(), func(tx engine.Execer) error {
			return approval.Send(t.Context(), f.main.PublisherIn(tx), late, "müller")
		}))
		assert.Equal(t, "müller", f.result(late))
		assert.Equal(t, 2, f.runsOf("late"))

		f.insertSignal(plain, `{"not":"a string"}`)
		f.insertSignal("987654", `"for nobody"`)
		sqltest.Eventually(t, f.db, int64(2), "SELECT count(*) FROM jobs WHERE queue = '"+signalQueue+".dead'")
		f.insertSignal(plain, `"from SQL"`)
		assert.Equal(t, "from SQL", f.result(plain))
	})
}

func TestSignal_RejectsAJobThatCannotReceiveIt(t *testing.T) {
	eachFlows(t, app.Config{}, func(t *testing.T, f *flows) {
		done := f.enqueue("done", nil)
		timedOut := f.enqueue("timed out", func(ctx context.Context, d *settle.Delivery) (string, error) {
			value, err := awaitsApproval(time.Millisecond)(ctx, d)
			return value, errors.Join(err, job.Sleep(ctx, "afterwards", days))
		})
		f.start()
		f.result(done)
		f.until(timedOut, func(info sqlq.Info) bool { return strings.Contains(string(info.Steps), "afterwards") })
		for id, want := range map[string]error{done: job.ErrSignalTooLate, timedOut: job.ErrSignalTooLate, "987654": sqlq.ErrNotFound, "": sqlq.ErrNotFound} {
			assert.ErrorIs(t, approval.Send(t.Context(), f.main, id, "yes"), want, id)
		}
		assert.ErrorContains(t, approval.Send(t.Context(), f.main, timedOut, strings.Repeat("x", 64<<10)), "at most 65536")
		f.insertSignal(done, `"yes"`)
		f.insertSignal(timedOut, `"yes"`)
		sqltest.Eventually(t, f.db, int64(2), "SELECT count(*) FROM jobs WHERE queue = '"+signalQueue+".dead' AND cause LIKE '%too late%'")
	})
}

// The signal commits while the job runs, so it is still undelivered when the timeout has passed.
func TestSignal_IsNotOvertakenByItsTimeout(t *testing.T) {
	eachFlows(t, app.Config{}, func(t *testing.T, f *flows) {
		id := f.enqueue("hasty", func(ctx context.Context, d *settle.Delivery) (string, error) {
			if err := approval.Send(ctx, f.main, d.ID, "in time"); err != nil {
				return "", err
			}
			value, err := awaitsApproval(0)(ctx, d)
			if _, waits := errors.AsType[*settle.SnoozeError](err); !waits {
				err = settle.Permanent(err)
			}
			return value, err
		})
		f.start()
		assert.Equal(t, "in time", f.result(id))
	})
}

func TestSignal_SkipsNoBackoff(t *testing.T) {
	eachFlows(t, app.Config{}, func(t *testing.T, f *flows) {
		id := f.enqueue("backs off", func(ctx context.Context, d *settle.Delivery) (string, error) {
			if d.Snoozes > 0 {
				return "", job.Snooze(days)
			}
			return awaitsApproval(days)(ctx, d)
		})
		f.start()
		f.until(id, isWaiting)
		require.NoError(t, f.main.Reschedule(t.Context(), id, 0))
		f.until(id, func(info sqlq.Info) bool { return isWaiting(info) && info.Snoozes == 2 })
		f.send(id, "yes")
		sqltest.Eventually(t, f.db, int64(0), undelivered+" AND snoozes = 0")
		info := f.get(id)
		assert.True(t, isWaiting(info) && info.Snoozes == 2, "%+v", info)
		f.define("backs off", awaitsApproval(0))
		require.NoError(t, f.main.Reschedule(t.Context(), id, 0))
		assert.Equal(t, "yes", f.result(id))
	})
}

func TestSignal_KeepsTheIdempotencyKeys(t *testing.T) {
	eachFlows(t, app.Config{}, func(t *testing.T, f *flows) {
		id := f.enqueue("keyed", func(ctx context.Context, _ *settle.Delivery) (string, error) {
			return job.Step(ctx, "charge", func(ctx context.Context) (string, error) { return job.IdempotencyKey(ctx), nil })
		}, job.Delay(days))
		f.start()
		f.send(id, "early")
		sqltest.Eventually(t, f.db, int64(1), checkedSignals)
		require.Equal(t, sqlq.StateDelayed, f.get(id).State)
		require.NoError(t, f.main.Reschedule(t.Context(), id, 0))
		withSignal := f.result(id)

		sqltest.Exec(t, f.db, "UPDATE jobs SET steps = NULL, final_state = 'cancelled' WHERE id = "+id)
		require.NoError(t, f.main.Resume(t.Context(), id))
		assert.Equal(t, withSignal, f.result(id))
	})
}

func TestSignal_WakesAJobThatHeadsAFIFOKey(t *testing.T) {
	table := sqlq.Jobs("jobs", "")
	table.FIFO = true
	table.Priority = ""
	eachFlows(t, app.Config{Table: table}, func(t *testing.T, f *flows) {
		id := f.enqueue("ordered", func(ctx context.Context, d *settle.Delivery) (string, error) {
			if _, err := awaitsApproval(days)(ctx, d); err != nil {
				return "", err
			}
			return calls([]string{"child"})(ctx, d)
		}, job.Key("account"))
		f.start()
		f.until(id, isWaiting)
		f.send(id, "yes")
		assert.Equal(t, "(result of child)", f.result(id))
	})
}
