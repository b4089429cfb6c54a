package batch

import (
	"context"
	"database/sql"
	"fmt"
	"os"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

func TestFinish_HappensOnceWithManyFinishers(t *testing.T) {
	eachDatabase(t, func(t *testing.T, f *fixture) {
		var all []*Batch
		for range 10 {
			all = append(all, f.closed())
		}
		var finishers sync.WaitGroup
		for range 4 {
			finishers.Go(func() {
				for _, b := range all {
					_, err := f.store().finish(t.Context(), b.id)
					assert.NoError(t, err)
				}
			})
		}
		finishers.Wait()
		for _, b := range all {
			f.finishes(b, Succeeded, Counts{}, "finish", "success")
		}
	})
}

func TestFinish_RollsBackIfACompletionJobIsRejected(t *testing.T) {
	eachDatabase(t, func(t *testing.T, f *fixture) {
		ctx := t.Context()
		_, err := member.Enqueue(ctx, f.jobs, "", job.To("done"))
		require.NoError(t, err)
		f.sql("CREATE UNIQUE INDEX one_per_queue ON jobs (queue)")
		b := f.closed()
		other, err := f.Create(ctx, OnFinish(member, ""))
		require.NoError(t, err)
		require.NoError(t, other.Close(ctx))
		_, err = finishAll(ctx, f.store())
		assert.ErrorContains(t, err, b.ID())
		assert.Equal(t, Closed, f.status(b).State)
		assert.Equal(t, Succeeded, f.status(other).State)

		f.sql("DELETE FROM jobs")
		f.sql("DROP INDEX one_per_queue" + map[string]string{"mysql": " ON jobs"}[f.db.Dialect.Name()])
		f.finishes(b, Succeeded, Counts{}, "finish", "success")
	})
}

func TestFinish_WaitsForUncommittedMembers(t *testing.T) {
	eachServer(t, func(t *testing.T, f *fixture) {
		f.consume(f.jobs, handle)
		for _, level := range []sql.IsolationLevel{sql.LevelReadCommitted, sql.LevelRepeatableRead} {
			// If a call waited for an open transaction, it would reach this deadline.
			ctx, cancel := context.WithTimeout(t.Context(), services.Patience(10*time.Second))
			defer cancel()
			b := f.open()
			first := f.begin(level)
			second := f.begin(level)
			third := f.begin(level)
			for _, tx := range []transaction{first, second} {
				_, err := member.Enqueue(ctx, b.In(tx.in), "ok")
				require.NoError(t, err)
			}
			require.NoError(t, b.Close(ctx))
			f.waits(b)
			child, err := f.CreateIn(ctx, third.in, Parent(b)) // its snapshot is older than Close
			require.NoError(t, err)
			require.NoError(t, child.CloseIn(ctx, third.in))
			require.NoError(t, first.Commit())
			f.awaitCounts(b, Counts{Total: 1, Succeeded: 1})
			f.waits(b)
			require.NoError(t, second.Rollback())
			f.waits(b)
			require.NoError(t, third.Commit())
			f.waits(b)

			late := f.begin(level)
			f.finishes(b, Succeeded, Counts{Total: 2, Succeeded: 2}, "finish", "success")
			_, err = member.Enqueue(ctx, b.In(late.in), "ok")
			if f.kind == sqltest.Postgres && level == sql.LevelRepeatableRead {
				assert.ErrorContains(t, err, "40001")
			} else {
				assert.ErrorIs(t, err, ErrFinished)
			}
			require.NoError(t, late.Rollback())
		}
	})
}

func TestCancel_ReachesMembersThatCommitLater(t *testing.T) {
	eachServer(t, func(t *testing.T, f *fixture) {
		b := f.open()
		tx := f.begin(sql.LevelRepeatableRead)
		_, err := member.Enqueue(t.Context(), b.In(tx.in), "")
		require.NoError(t, err)
		require.NoError(t, b.Cancel(t.Context()))
		f.waits(b)
		require.NoError(t, tx.Commit())
		f.start(func(rt *settle.Runtime) { rt.Add(f.Batches) })
		f.finishes(b, Cancelled, Counts{Total: 1, Cancelled: 1}, "finish", "failure")
	})
}

// withDeadTable creates the table jobs_dead, and names it in the options of the fixture's batches.
func (f *fixture) withDeadTable() {
	require.NoError(f.t, engine.NewQueue(f.db, sqlq.Jobs("jobs_dead", "work")).CreateTable(f.t.Context()))
	f.Batches = New(f.jobs, Options{DeadTable: "jobs_dead"})
}

// deadLettered returns a closed batch whose only member is a dead letter.
func (f *fixture) deadLettered(deadLetter string) *Batch {
	b := f.closed("dead")
	defer f.start(func(rt *settle.Runtime) {
		rt.Handle(f.jobs, handle, settle.Options{MaxAttempts: 5, DeadLetter: deadLetter})
	})()
	f.awaitCounts(b, Counts{Total: 1, Dead: 1})
	return b
}

func TestRedrive_CountsOnlyBeforeTheFinish(t *testing.T) {
	eachDatabase(t, func(t *testing.T, f *fixture) {
		f.withDeadTable()
		for _, deadLetter := range []string{"rejected", "table:jobs_dead"} {
			after := f.deadLettered(deadLetter)
			f.finishes(after, Failed, Counts{Total: 1, Dead: 1}, "finish", "failure")
			assert.Equal(t, []string{`dead "dead"`}, f.failures(after))
			before := f.deadLettered(deadLetter)
			f.redrive(deadLetter, "work")
			f.waits(before)
			stop := f.consume(f.jobs, ack)
			f.finishes(before, Succeeded, Counts{Total: 1, Succeeded: 1}, "finish", "success")
			f.finishes(after, Failed, Counts{Total: 1, Dead: 1}, "finish", "failure")
			assert.Empty(t, f.failures(after))
			f.await("both redriven jobs", func() bool { n, err := f.jobs.Len(t.Context()); return err == nil && n == 0 })
			stop()
		}
	})
}

func TestRedrive_ToAnotherQueueStaysPending(t *testing.T) {
	eachDatabase(t, func(t *testing.T, f *fixture) {
		b := f.deadLettered("rejected")
		f.redrive("rejected", "repairs")
		f.sql("UPDATE jobs SET attempt = 2, cause = 'busy'") // a retry that is due looks like a dead letter
		f.waits(b)
		f.consume(f.queue("repairs"), ack)
		f.finishes(b, Succeeded, Counts{Total: 1, Succeeded: 1}, "finish", "success")
	})
}

func TestRedrive_ExcludesTheFinish(t *testing.T) {
	eachServer(t, func(t *testing.T, f *fixture) {
		f.withDeadTable()
		for table, deadLetter := range map[string]string{"jobs": "rejected", "jobs_dead": "table:jobs_dead"} {
			b := f.deadLettered(deadLetter)
			failed, _, err := b.Failed(t.Context(), "", 0)
			require.NoError(t, err)
			row := fmt.Sprintf("SELECT 1 FROM %s WHERE id = %s FOR UPDATE NOWAIT", table, failed[0].ID)

			redrive := f.begin(sql.LevelReadCommitted)
			require.NoError(t, redrive.QueryRow(row).Scan(new(int)))
			f.waits(b)
			require.NoError(t, redrive.Rollback())

			finish := f.begin(sql.LevelReadCommitted)
			redrive = f.begin(sql.LevelReadCommitted)
			st, err := f.store().verdict(t.Context(), finish.in, b.id)
			require.NoError(t, err)
			require.NotNil(t, st)
			assert.Error(t, redrive.QueryRow(row).Scan(new(int)), "a redrive must wait for the finish")
			require.NoError(t, finish.Rollback())
			require.NoError(t, redrive.Rollback())
			f.finishes(b, Failed, Counts{Total: 1, Dead: 1}, "finish", "failure")
		}
	})
}

func TestRetention_KeepsMembersUntilTheFinish(t *testing.T) {
	eachDatabase(t, func(t *testing.T, f *fixture) {
		ctx := t.Context()
		b := f.open("ok", "ok")
		failing := f.open("dead")
		plain, err := member.EnqueueMany(ctx, f.jobs, []string{"ok", "dead"})
		require.NoError(t, err)
		stop := f.start(func(rt *settle.Runtime) {
			rt.Handle(f.jobs, handle, settle.Options{Workers: 1, MaxAttempts: 5, DeadLetter: "work.dead"})
			rt.Add(f.jobs.Retention(sqlq.Retention{KeepProcessed: time.Microsecond, KeepDead: time.Microsecond, DeadLetter: "work.dead", Every: 10 * time.Millisecond}))
		})
		f.await("the deletion of later jobs", func() bool {
			_, first := f.jobs.Get(ctx, plain[0])
			_, second := f.jobs.Get(ctx, plain[1])
			return first != nil && second != nil
		})
		stop()
		require.NoError(t, b.Close(ctx))
		require.NoError(t, failing.Close(ctx))
		f.finishes(b, Succeeded, Counts{Total: 2, Succeeded: 2}, "finish", "success")
		f.finishes(failing, Failed, Counts{Total: 1, Dead: 1}, "finish", "failure")
		deleted, err := f.jobs.Purge(ctx, 0)
		require.NoError(t, err)
		assert.EqualValues(t, 2, deleted)
		assert.Equal(t, Counts{Total: 2, Succeeded: 2}, f.status(b).Counts)
	})
}

// A worker on sqlq.Standard runs the statements of the releases without the job record.
func TestFinish_NeverGuessesAfterAWorkerWithoutTheRecord(t *testing.T) {
	eachDatabase(t, func(t *testing.T, f *fixture) {
		ctx := t.Context()
		for _, processedAt := range []string{"", "processed_at"} {
			old := sqlq.Standard("jobs", "work")
			old.ProcessedAt = processedAt
			acked := f.closed("ok", "retry")
			rejected := f.closed("ok", "dead")
			waiting := f.closed("later")
			own, err := f.Create(ctx, OnSuccess(done, "success"), OnFailure(done, "failure"), OnUnknown(done, "unknown"))
			require.NoError(t, err)
			_, err = member.Enqueue(ctx, own, "drop")
			require.NoError(t, err)
			require.NoError(t, own.Close(ctx))
			stop := f.consume(engine.NewQueue(f.db, old), handle)
			f.finishes(acked, Unknown, Counts{Total: 2, Unknown: 2}, "finish", "failure")
			f.finishes(rejected, Failed, Counts{Total: 2, Dead: 1, Unknown: 1}, "finish", "failure")
			f.finishes(own, Unknown, Counts{Total: 1, Unknown: 1}, "unknown")
			stop()
			f.waits(waiting)
		}

		// An older release does not clear the final state when it redrives.
		b := f.deadLettered("work.dead")
		f.sql("UPDATE jobs SET queue = 'work' WHERE queue = 'work.dead'")
		f.waits(b)
	})
}

func TestFinish_DoesNotWaitForAMemberThatAnEventHasMoved(t *testing.T) {
	eachDatabase(t, func(t *testing.T, f *fixture) {
		table := sqlq.Jobs("jobs", "work")
		table.Form = sqlq.Lease{For: time.Second}
		table.Events = map[string][]string{"archive": {"UPDATE jobs SET queue = 'archive' WHERE id = :id"}}
		b := f.closed("")
		f.consume(engine.NewQueue(f.db, table), func(context.Context, *settle.Delivery) settle.Outcome { return settle.Event("archive", nil) })
		f.finishes(b, Failed, Counts{Total: 1, Dead: 1}, "finish", "failure")
	})
}

// workerProcess handles members, and exits without an ack at one that says "crash".
func workerProcess(args []string) error {
	db, err := openDatabase(args[0], args[1])
	if err != nil {
		return err
	}
	table := sqlq.Jobs("jobs", "work")
	table.Form = sqlq.Lease{For: time.Second}
	q := engine.NewQueue(db.Database, table)
	rt := &settle.Runtime{Logger: silent}
	rt.Add(New(q, Options{Every: time.Millisecond}))
	rt.Handle(q, func(_ context.Context, d *settle.Delivery) settle.Outcome {
		if how, _ := member.Decode(d); how == "crash" {
			os.Exit(0)
		}
		return settle.Ack()
	}, settle.Options{Workers: 1})
	return rt.Run(context.Background())
}

func TestFinish_CountsAMemberOnceAfterACrash(t *testing.T) {
	eachDatabase(t, func(t *testing.T, f *fixture) {
		b := f.closed("ok", "crash", "ok")
		require.NoError(t, sqltest.Spawn(t, "worker", f.kind, f.url).Wait())
		f.waits(b)
		f.consume(f.jobs, ack)
		f.finishes(b, Succeeded, Counts{Total: 3, Succeeded: 3}, "finish", "success")
	})
}
