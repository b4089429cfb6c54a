package batch

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// failures returns the endings of a batch's failed members, read in pages of two.
func (f *fixture) failures(b *Batch) (endings []string) {
	f.t.Helper()
	for after := ""; ; {
		page, next, err := b.Failed(f.t.Context(), after, 2)
		require.NoError(f.t, err)
		require.LessOrEqual(f.t, len(page), 2)
		for _, m := range page {
			endings = append(endings, fmt.Sprintf("%s %s", m.Final, m.Message.Body))
		}
		after = next
		if next == "" {
			return endings
		}
	}
}

func TestBatch_CountsEveryEnding(t *testing.T) {
	eachDatabaseIn(t, nil, func(t *testing.T, f *fixture) {
		ctx := t.Context()
		b := f.closed("ok", "retry", "drop", "dead")
		ids, err := member.EnqueueMany(ctx, b, []string{"later", "snooze"}, job.To("other"))
		require.NoError(t, err)
		_, err = member.Enqueue(ctx, b, "old", job.Expires(time.Microsecond))
		require.NoError(t, err)
		_, err = member.Enqueue(ctx, f.jobs, "dead") // not a member
		require.NoError(t, err)
		f.consume(f.jobs, handle)
		f.consume(f.queue("other"), handle)
		f.await("the retry and the snooze", func() bool {
			page, _, err := f.queue("other").List(ctx, sqlq.ListQuery{State: sqlq.StateDelayed})
			return err == nil && len(page) == 2
		})
		f.awaitCounts(b, Counts{Total: 7, Pending: 2, Succeeded: 2, Dropped: 1, Dead: 1, Expired: 1})
		f.waits(b)

		require.NoError(t, f.queue("other").Cancel(ctx, ids[0]))
		f.waits(b)
		f.sql("DELETE FROM jobs WHERE id = " + ids[1])
		f.finishes(b, Failed, Counts{Total: 7, Succeeded: 2, Dropped: 1, Dead: 1, Expired: 1, Cancelled: 1, Unknown: 1}, "finish", "failure")
		assert.Equal(t, []string{`dropped "drop"`, `dead "dead"`, `cancelled "later"`, `expired "old"`}, f.failures(b))
	})
}

func TestBatch_FinishesOnlyAfterClose(t *testing.T) {
	eachDatabase(t, func(t *testing.T, f *fixture) {
		ctx := t.Context()
		b := f.open("ok")
		empty := f.open()
		f.consume(f.jobs, handle)
		f.awaitCounts(b, Counts{Total: 1, Succeeded: 1})
		f.waits(b)
		f.waits(empty)
		_, err := member.Enqueue(ctx, f.Batch(b.ID()), "ok")
		require.NoError(t, err)
		require.NoError(t, b.Close(ctx))
		f.finishes(b, Succeeded, Counts{Total: 2, Succeeded: 2}, "finish", "success")

		_, err = member.Enqueue(ctx, b, "late")
		assert.ErrorIs(t, err, ErrFinished)
		assert.True(t, settle.IsPermanent(err))
		_, err = f.Create(ctx, Parent(b))
		assert.ErrorIs(t, err, ErrFinished)
		assert.ErrorIs(t, b.Cancel(ctx), ErrFinished)
		assert.NoError(t, b.Close(ctx))
		assert.Equal(t, Succeeded, f.status(b).State)

		open, _, err := f.List(ctx, Query{State: Open})
		require.NoError(t, err)
		assert.Equal(t, []Status{f.status(empty)}, open)
		require.NoError(t, empty.Close(ctx))
		f.finishes(empty, Succeeded, Counts{}, "finish", "success")
		first, next, err := f.List(ctx, Query{Limit: 1})
		require.NoError(t, err)
		second, next, err := f.List(ctx, Query{Limit: 1, After: next})
		require.NoError(t, err)
		assert.Equal(t, []Status{f.status(empty), f.status(b)}, append(first, second...))
		assert.Empty(t, next)

		gone := f.Batch("gone")
		_, err = gone.Status(ctx)
		for _, err := range []error{err, gone.Close(ctx), gone.Cancel(ctx), gone.Publish(ctx, settle.Message{})} {
			assert.ErrorIs(t, err, ErrNotFound)
		}
	})
}

func TestBatch_JoinsOnEveryInsertPathButNotAsDuplicate(t *testing.T) {
	eachDatabase(t, func(t *testing.T, f *fixture) {
		ctx := t.Context()
		b := f.open()
		other := f.open()
		forms := func(key string) []settle.Message {
			return []settle.Message{
				{Unique: settle.Unique{Key: key + "a"}},
				{Unique: settle.Unique{Key: key + "b"}},
				{Unique: settle.Unique{Key: key + "c", For: time.Hour}},
				{Unique: settle.Unique{Key: key + "d", Scope: settle.UniqueWhileWaiting}},
				{Unique: settle.Unique{Key: key + "e", Replace: true}},
				{Unique: settle.Unique{Key: key + "f"}},
			}
		}
		plain := []settle.Message{{}, {}, {Expires: time.Hour}}
		require.NoError(t, b.Publish(ctx, append(forms("x"), plain...)...))
		receipts, err := b.Enqueue(ctx, append(forms("y"), plain...)...)
		require.NoError(t, err)
		info, err := f.jobs.Get(ctx, receipts[0].ID)
		require.NoError(t, err)
		assert.Equal(t, b.ID(), info.Batch)

		// Duplicates and replacements move no job into a batch, and none out of it.
		require.NoError(t, f.jobs.Publish(ctx, slices.Concat(forms("x"), forms("z"))...))
		require.NoError(t, other.Publish(ctx, forms("z")...))
		receipts, err = other.Enqueue(ctx, forms("y")...)
		require.NoError(t, err)
		assert.False(t, slices.ContainsFunc(receipts, func(r sqlq.Receipt) bool { return !r.Duplicate }))
		assert.Equal(t, Counts{}, f.status(other).Counts)

		// A rejected or reported message does not undo the others.
		err = b.Publish(ctx, settle.Message{Unique: settle.Unique{Key: "xa", Tell: true}}, settle.Message{}, settle.Message{Unique: settle.Unique{For: 1}})
		errs := settle.PublishErrors(err, 3)
		assert.ErrorIs(t, errs[0], settle.ErrDuplicate)
		assert.NoError(t, errs[1])
		assert.True(t, settle.IsPermanent(errs[2]))

		assert.Equal(t, Counts{Total: 19, Pending: 19}, f.status(b).Counts)
		f.sql("DELETE FROM jobs")
		assert.Equal(t, Counts{Total: 19, Unknown: 19}, f.status(b).Counts)
	})
}

func TestBatch_GrowsFromRunningMembers(t *testing.T) {
	eachDatabase(t, func(t *testing.T, f *fixture) {
		// Each member adds two with a shorter argument.
		grow := func(ctx context.Context, d *settle.Delivery, to func(*Batch) settle.Publisher) settle.Outcome {
			b, ok := f.Of(d)
			if rest, _ := member.Decode(d); assert.True(t, ok) && rest != "" {
				_, err := member.EnqueueMany(ctx, to(b), []string{rest[1:], rest[1:]}, job.To(map[bool]string{true: "work", false: "tx"}[len(rest)%2 == 0]))
				assert.NoError(t, err)
			}
			return settle.Ack()
		}
		b := f.closed("....")
		f.start(func(rt *settle.Runtime) {
			rt.Add(f.Batches, New(f.queue("tx"), Options{Every: time.Millisecond}))
			rt.Handle(f.jobs, func(ctx context.Context, d *settle.Delivery) settle.Outcome {
				return grow(ctx, d, func(b *Batch) settle.Publisher { return b })
			}, options)
			f.testDB.handleTx(rt, sqlq.Jobs("jobs", "tx"), func(ctx context.Context, tx engine.Execer, d *settle.Delivery) settle.Outcome {
				return grow(ctx, d, func(b *Batch) settle.Publisher { return b.In(tx) })
			}, options)
		})
		f.await("the service to finish the batch", func() bool { return f.status(b).State == Succeeded })
		f.finishes(b, Succeeded, Counts{Total: 31, Succeeded: 31}, "finish", "success")
	})
}

func TestBatch_WaitsForChildren(t *testing.T) {
	eachDatabase(t, func(t *testing.T, f *fixture) {
		ctx := t.Context()
		parent := f.closed("ok")
		var children []*Batch
		for _, how := range []string{"ok", "dead", "later"} {
			require.NoError(t, f.db.Commit(ctx, func(tx engine.Execer) error {
				child, err := f.CreateIn(ctx, tx, Parent(parent), Name("née "+how), OnFinish(done, "child"))
				require.NoError(t, err)
				children = append(children, child)
				_, err = member.Enqueue(ctx, child.In(tx), how)
				require.NoError(t, err)
				return child.CloseIn(ctx, tx)
			}))
		}
		f.consume(f.jobs, handle)
		f.finishes(children[0], Succeeded, Counts{Total: 1, Succeeded: 1}, "child")
		f.finishes(children[1], Failed, Counts{Total: 1, Dead: 1}, "child")
		f.awaitCounts(parent, Counts{Total: 4, Pending: 1, Succeeded: 2, FailedChildren: 1})
		f.waits(parent)
		deleted, err := f.Purge(ctx, 0)
		require.NoError(t, err)
		assert.Zero(t, deleted, "the parent has yet to count its children")
		listed, _, err := f.List(ctx, Query{Parent: parent.ID(), State: Failed})
		require.NoError(t, err)
		require.Len(t, listed, 1)
		assert.Equal(t, []string{"née dead", parent.ID()}, []string{listed[0].Name, listed[0].Parent})

		require.NoError(t, children[2].Cancel(ctx))
		f.finishes(parent, Failed, Counts{Total: 4, Succeeded: 2, Cancelled: 1, FailedChildren: 1}, "finish", "failure")
		kept := f.open()
		for age, want := range []int64{0, 4} {
			deleted, err = f.Purge(ctx, time.Duration(1-age)*time.Hour)
			require.NoError(t, err)
			assert.Equal(t, want, deleted)
		}
		parts, err := f.store().ids(ctx, "SELECT batch_id FROM jobs_batch_parts", map[string]any{})
		require.NoError(t, err)
		assert.Equal(t, []string{kept.ID()}, parts)
	})
}

func TestCancel_EndsMembersAndChildrenOfAnOpenBatch(t *testing.T) {
	eachDatabase(t, func(t *testing.T, f *fixture) {
		ctx := t.Context()
		b := f.open("running")
		_, err := member.EnqueueMany(ctx, b, make([]string, 3), job.To("idle"))
		require.NoError(t, err)
		child, err := f.Create(ctx, Parent(b), OnFailure(done, "child"))
		require.NoError(t, err)
		_, err = member.Enqueue(ctx, child, "", job.To("idle"))
		require.NoError(t, err)
		started := make(chan struct{})
		cause := make(chan error, 1)
		f.consume(f.jobs, func(ctx context.Context, _ *settle.Delivery) settle.Outcome {
			close(started)
			<-ctx.Done()
			cause <- context.Cause(ctx)
			return settle.Retry(ctx.Err())
		})
		<-started

		require.NoError(t, b.Cancel(ctx))
		assert.Equal(t, Counts{Total: 5, Pending: 1, Cancelled: 4}, f.status(b).Counts)
		assert.ErrorIs(t, <-cause, settle.ErrCancelled)
		assert.ErrorIs(t, b.Publish(ctx, settle.Message{}), ErrCancelled)
		require.NoError(t, b.Close(ctx))
		f.finishes(b, Cancelled, Counts{Total: 5, Cancelled: 5}, "finish", "failure")
		f.finishes(child, Cancelled, Counts{Total: 1, Cancelled: 1}, "child")
		assert.NoError(t, b.Cancel(ctx))
	})
}

func TestService_CompletesACancellationAndPurges(t *testing.T) {
	eachDatabase(t, func(t *testing.T, f *fixture) {
		b := f.open("", "")
		f.sql("UPDATE jobs_batches SET state = 'cancelling'") // Cancel has crashed
		f.start(func(rt *settle.Runtime) {
			rt.Add(New(f.jobs, Options{Every: 10 * time.Millisecond, Keep: time.Millisecond}))
		})
		f.await("the purge", func() bool {
			_, err := b.Status(t.Context())
			return settle.IsPermanent(err)
		})
		require.Len(t, f.completions(), 2)
		st, _ := Finished(f.completions()[0])
		assert.Equal(t, Cancelled, st.State)
		assert.Equal(t, Counts{Total: 2, Cancelled: 2}, st.Counts)
	})
}

func TestBatches_RejectInvalidSettings(t *testing.T) {
	each(t, func(t *testing.T, f *fixture) {
		ctx := t.Context()
		old := engine.NewQueue(f.db, sqlq.Standard("old", "work"))
		bare := engine.NewQueue(f.db, sqlq.Jobs("bare", "work"))
		require.NoError(t, old.CreateTable(ctx))
		require.NoError(t, bare.CreateTable(ctx))
		for want, bs := range map[string]*Batches{
			"describe the table with sqlq.Jobs": New(old, Options{}),
			"Migrations or Diff":                New(engine.NewQueue(f.db, sqlq.Jobs("old", "work")), Options{}),
			"Batches.CreateTable":               New(bare, Options{}),
			"Keep":                              New(f.jobs, Options{Keep: -1}),
			"Every":                             New(f.jobs, Options{Every: -1}),
			`there is no table "typo"`:          New(f.jobs, Options{DeadTable: "typo"}),
			"the job table itself":              New(f.jobs, Options{DeadTable: "jobs"}),
		} {
			_, err := bs.Create(ctx)
			assert.ErrorContains(t, err, want)
			assert.ErrorAs(t, bs.Serve(ctx, func(error) {}), new(*settle.ConfigError), want)
		}
		_, err := New(bare, Options{}).Create(ctx)
		assert.ErrorIs(t, err, ErrNoTable)

		for want, option := range map[string]Option{
			"invalid name":           Name(strings.Repeat("n", 256)),
			"the parent is nil":      Parent(nil),
			"skipped as a duplicate": OnFinish(done, "", job.Unique("k")),
			"before its Delay":       OnFinish(done, "", job.Delay(time.Hour), job.Expires(time.Minute)),
		} {
			_, err := f.Create(ctx, option)
			assert.ErrorContains(t, err, want)
		}
		_, err = f.CreateIn(ctx, nil)
		assert.ErrorContains(t, err, "the transaction is nil")
		_, _, err = f.List(ctx, Query{State: "done"})
		assert.ErrorContains(t, err, "not a state")
		_, _, err = f.open().Failed(ctx, "7", 0)
		assert.ErrorContains(t, err, "invalid position")
		_, ok := Finished(new(settle.Delivery))
		assert.False(t, ok)
		_, ok = f.Of(new(settle.Delivery))
		assert.False(t, ok)
	}, sqltest.SQLite)
}

func TestBatch_WorksOnATableWithTextIDsAndNoGroup(t *testing.T) {
	eachDatabase(t, func(t *testing.T, f *fixture) {
		ctx := t.Context()
		table := sqlq.Jobs("solo", "")
		table.IDType = "varchar(64)"
		q := engine.NewQueue(f.db, table)
		bs := New(q, Options{Every: 10 * time.Millisecond})
		require.NoError(t, q.CreateTable(ctx))
		for _, m := range bs.Migrations() {
			f.sql(m.Up[0])
		}
		b, err := bs.Create(ctx, OnFailure(member, "completion", job.Header("tenant", "eu"), job.Key("k")))
		require.NoError(t, err)
		_, err = member.EnqueueMany(ctx, b, []string{"drop", "ok", "drop", "drop"})
		require.NoError(t, err)
		require.NoError(t, b.Close(ctx))
		finished := make(chan Status, 1)
		f.start(func(rt *settle.Runtime) {
			rt.Add(bs)
			rt.Handle(q, func(ctx context.Context, d *settle.Delivery) settle.Outcome {
				if st, ok := Finished(d); ok {
					assert.Equal(t, []any{"eu", "k"}, []any{d.Headers["tenant"], d.Key})
					finished <- st
				}
				return handle(ctx, d)
			}, settle.Options{})
		})
		f.await("the completion job", func() bool { return len(finished) == 1 })
		assert.Equal(t, Counts{Total: 4, Succeeded: 1, Dropped: 3}, (<-finished).Counts)
		assert.Len(t, f.failures(b), 3)
	})
}
