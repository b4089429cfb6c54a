package batch

import (
	"context"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

func TestCancel_FreedWorkersStartNoMember(t *testing.T) {
	eachDatabase(t, func(t *testing.T, f *fixture) {
		ctx := t.Context()
		root := f.closed(make([]string, 110)...)
		leaf := root
		for range 2 {
			var err error
			leaf, err = f.Create(ctx, Parent(leaf))
			require.NoError(t, err)
			_, err = member.EnqueueMany(ctx, leaf, make([]string, 20))
			require.NoError(t, err)
		}
		other := f.closed("other")
		var started atomic.Int64
		f.consume(f.jobs, func(ctx context.Context, d *settle.Delivery) settle.Outcome {
			if b, _ := f.Of(d); b.id == other.id {
				return settle.Ack()
			}
			started.Add(1)
			<-ctx.Done()
			return settle.Retry(ctx.Err())
		})
		f.await("every worker to be busy", func() bool { return started.Load() == int64(options.Workers) })

		require.NoError(t, root.Cancel(ctx))
		f.finishes(leaf, Cancelled, Counts{Total: 20, Cancelled: 20})
		f.finishes(root, Cancelled, Counts{Total: 111, Cancelled: 111}, "finish", "failure")
		f.finishes(other, Succeeded, Counts{Total: 1, Succeeded: 1}, "finish", "success")
		assert.EqualValues(t, options.Workers, started.Load())
	})
}

// Workers that finish short jobs would otherwise keep claiming during a long cancellation.
func TestCancel_PostponesTheWaitingMembers(t *testing.T) {
	eachDatabase(t, func(t *testing.T, f *fixture) {
		ctx := t.Context()
		for name, idType := range map[string]string{"numbered": "", "named": "varchar(64)"} {
			table := sqlq.Jobs(name, "work")
			table.IDType = idType
			q := engine.NewQueue(f.db, table)
			require.NoError(t, q.CreateTable(ctx))
			f.Batches = New(q, Options{})
			require.NoError(t, f.CreateTable(ctx))
			b := f.open("", "", "")
			f.open("other")

			require.True(t, f.store().postpone(ctx, []string{b.id}))
			ready, _, err := q.List(ctx, sqlq.ListQuery{State: sqlq.StateReady})
			require.NoError(t, err)
			require.Len(t, ready, 1)
			assert.Equal(t, `"other"`, string(ready[0].Message.Body))
		}
	})
}

// The caller of Cancel dies after it has postponed the members.
func TestCancel_ServiceCancelsPostponedMembers(t *testing.T) {
	eachDatabase(t, func(t *testing.T, f *fixture) {
		b := f.closed("", "", "")
		f.sql("UPDATE jobs_batches SET state = '" + string(Cancelling) + "'")
		require.True(t, f.store().postpone(t.Context(), []string{b.id}))
		f.waits(b)

		_, err := cancelAll(t.Context(), f.store())
		require.NoError(t, err)
		f.finishes(b, Cancelled, Counts{Total: 3, Cancelled: 3}, "finish", "failure")
	})
}

func TestCancel_ReportsThatMembersWereNotPostponed(t *testing.T) {
	eachDatabase(t, func(t *testing.T, f *fixture) {
		b := f.closed("")
		var log strings.Builder
		s := f.store()
		s.options.Logger = slog.New(slog.NewTextHandler(&log, nil))
		require.True(t, s.postpone(t.Context(), []string{b.id}))
		require.Empty(t, log.String())

		f.sql("ALTER TABLE jobs RENAME TO gone")
		require.False(t, s.postpone(t.Context(), []string{b.id}))
		require.Contains(t, log.String(), postponeTask.Effect)
	})
}
