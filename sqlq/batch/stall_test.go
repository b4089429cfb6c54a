package batch

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// runDue handles the jobs of the queue "work" until none is ready or running.
func (f *fixture) runDue() {
	defer f.consume(f.jobs, handle)()
	f.await("the due jobs", func() bool {
		page, _, err := f.jobs.List(f.t.Context(), sqlq.ListQuery{})
		return err == nil && !slices.ContainsFunc(page, func(m sqlq.Info) bool { return m.State == sqlq.StateReady || m.State == sqlq.StateInFlight })
	})
}

// age moves all stored times back by an hour, except for leases and attempts.
func (f *fixture) age() {
	d := f.db.Dialect
	f.sql(fmt.Sprintf("UPDATE jobs SET retry_after = %s, created_at = %s, processed_at = %s",
		d.AddHours("retry_after", -1), d.AddHours("created_at", -1), d.AddHours("processed_at", -1)))
	f.sql("UPDATE jobs_batches SET created_at = created_at - 3600000000, finished_at = finished_at - 3600000000")
	f.sql("UPDATE jobs_batch_parts SET part_key = " + f.db.Dialect.Join([]string{"'0'", "part_key"}) + " WHERE part_key <> ''")
}

func (f *fixture) enqueue(to settle.Publisher, how string, options ...job.Option) {
	f.t.Helper()
	_, err := member.Enqueue(f.t.Context(), to, how, options...)
	require.NoError(f.t, err)
}

func (f *fixture) create(options ...Option) *Batch {
	f.t.Helper()
	b, err := f.Create(f.t.Context(), options...)
	require.NoError(f.t, err)
	return b
}

// stalls checks which batches another process finds stalled, and a part of the text or error of each.
func (f *fixture) stalls(want map[*Batch]string) {
	f.t.Helper()
	stalls, err := New(f.queue("tool"), Options{}).Stalled(f.t.Context())
	require.NoError(f.t, err)
	got := make(map[string]string)
	for _, s := range stalls {
		got[s.ID] = s.Text + " " + s.Err
	}
	assert.Len(f.t, got, len(want))
	for b, text := range want {
		assert.Regexp(f.t, text, got[b.id])
	}
}

func TestStalled_JudgesPendingMembers(t *testing.T) {
	eachDatabase(t, func(t *testing.T, f *fixture) {
		failing := f.create(StallAfter(time.Microsecond))
		f.enqueue(failing, "later")
		f.enqueue(f.create(StallAfter(time.Microsecond)), "snooze")
		f.closed("later") // it has only just failed
		f.runDue()
		f.stalls(map[*Batch]string{failing: `member 1 \(member\) in the queue "work" is failing.*busy`})
		f.sql("DELETE FROM jobs_batches")

		unserved := f.create(Parent(f.open()))
		f.enqueue(unserved, "ok", job.To("idle"))
		f.enqueue(f.create(StallAfter(-1)), "ok", job.To("idle"))
		f.enqueue(f.open(), "ok", job.Delay(2*time.Hour))
		f.enqueue(f.open(), "runs for long", job.To("slow"))
		f.enqueue(f.open(), "waits for a worker", job.To("slow"))
		f.enqueue(f.jobs, "earlier", job.To("draining"))
		f.enqueue(f.open(), "ok", job.To("draining"))
		skipped := f.open()
		f.enqueue(skipped, "ok", job.To("skipping"))
		f.stalls(nil)

		f.age()
		f.enqueue(f.jobs, "newer", job.To("skipping"))
		f.update("locked_until = %s", time.Hour, sqltest.One[int](t, f.db, "SELECT min(id) FROM jobs WHERE queue = 'slow'"))
		for _, queue := range []string{"draining", "skipping"} {
			f.update("final_state = 'succeeded', processed_at = %s", 0, sqltest.One[int](t, f.db, "SELECT id FROM jobs WHERE batch_id IS NULL AND queue = '"+queue+"'"))
		}
		f.stalls(map[*Batch]string{unserved: `"idle" waits for a worker; pauses, limits and workers are unknown`, skipped: `"skipping" waits for a worker; pauses`})
	})
}

// update changes one job. The verb in set stands for the time that is delay from now.
func (f *fixture) update(set string, delay time.Duration, id int) {
	f.t.Helper()
	s := f.store()
	_, err := s.side.Write(f.t.Context(), fmt.Sprintf("UPDATE jobs SET "+set+" WHERE id = %d", s.afterDelay(), id), schema.Args{"delay": delay.Microseconds()})
	require.NoError(f.t, err)
}

func TestStalled_JudgesBatchesWithoutPendingMembers(t *testing.T) {
	eachDatabase(t, func(t *testing.T, f *fixture) {
		flow := f.create()
		require.NoError(t, f.create(Parent(flow), OnFinish(done, "next stage")).Close(t.Context()))
		f.poll()
		open := f.open("ok", "dead")
		closed := f.closed("ok")
		filling := f.open()
		f.runDue()
		f.stalls(nil)

		f.open("ok") // these two end after the hour
		f.open("dead")
		f.age()
		f.runDue()
		f.enqueue(filling, "ok", job.To("deleted"))
		f.sql("DELETE FROM jobs WHERE queue = 'deleted'")
		f.stalls(map[*Batch]string{open: "still open", closed: `rt.Add\(batches\)`})

		f.sql("DELETE FROM jobs WHERE queue = 'done'")
		f.db.Middleware = []settle.PublishMiddleware{func(settle.PublishFunc) settle.PublishFunc {
			return func(context.Context, settle.Place, []settle.Message) error { return errors.New("no signing key") }
		}}
		_, err := finishAll(t.Context(), f.store())
		require.Error(t, err)
		f.stalls(map[*Batch]string{open: "still open", flow: "still open", closed: "completion jobs fails.*no signing key"})

		f.db.Middleware = nil
		f.finishes(closed, Succeeded, Counts{Total: 1, Succeeded: 1}, "finish", "success")
		f.stalls(map[*Batch]string{open: "still open", flow: "still open"})
	})
}

func TestIsFailing_NeedsLastingFailures(t *testing.T) {
	cutoff := time.Now()
	old := func(outcome string) sqlq.Attempt {
		return sqlq.Attempt{Start: cutoff.Add(-time.Minute), Outcome: outcome}
	}
	recent := func(outcome string) sqlq.Attempt {
		return sqlq.Attempt{Start: cutoff.Add(time.Minute), Outcome: outcome}
	}
	for name, c := range map[string]struct {
		status  sqlq.JobState
		history []sqlq.Attempt
		want    bool
	}{
		"long backoff":           {sqlq.JobRetrying, []sqlq.Attempt{old("retried")}, true},
		"between failures":       {sqlq.JobRunning, []sqlq.Attempt{old("retried"), old("released"), old("retried"), recent("retried"), recent("")}, true},
		"crashes":                {sqlq.JobReady, []sqlq.Attempt{old(""), recent(""), recent("")}, true},
		"recent failure":         {sqlq.JobRetrying, []sqlq.Attempt{old("snoozed"), recent("retried")}, false},
		"retry behind a backlog": {sqlq.JobReady, []sqlq.Attempt{old("retried")}, false},
		"sleeps after a failure": {sqlq.JobRetrying, []sqlq.Attempt{old("retried"), old("snoozed")}, false},
		"runs after failures":    {sqlq.JobRunning, []sqlq.Attempt{old("retried"), old("retried"), old("retried"), old("")}, false},
	} {
		assert.Equal(t, c.want, isFailing(&Member{sqlq.Info{History: c.history}, c.status}, cutoff), name)
	}
}

func TestStalled_CountsCloseAndCancelAsProgress(t *testing.T) {
	eachDatabase(t, func(t *testing.T, f *fixture) {
		closed, closedIn, cancelled := f.create(), f.create(), f.create()
		f.age()
		f.stalls(map[*Batch]string{closed: "still open", closedIn: "still open", cancelled: "still open"})
		require.NoError(t, errors.Join(closed.Close(t.Context()), cancelled.Cancel(t.Context())))
		require.NoError(t, f.db.Commit(t.Context(), func(tx engine.Execer) error { return closedIn.CloseIn(t.Context(), tx) }))
		f.stalls(nil)

		f.age()
		require.NoError(t, closed.Close(t.Context()), "it changes nothing")
		f.stalls(map[*Batch]string{closed: "not finished", closedIn: "not finished", cancelled: "not finished"})
	})
}
