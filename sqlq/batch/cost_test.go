package batch

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/internal/testkit/sqltest/reads"
)

// addDead inserts a dead member of b into a table for each row of the queue "seed". Updating real members
// would leave old row versions, whose cost depends on the other transactions of the server.
func (f *fixture) addDead(b *Batch, table string) {
	const insert = "INSERT INTO %s (queue, payload, retry_after, attempt, batch_id) SELECT 'rejected', payload, retry_after, 2, '%s' FROM jobs WHERE queue = 'seed'"
	f.sql(fmt.Sprintf(insert, table, b.id))
}

// idle creates a batch that every check for stalls examines.
func (f *fixture) idle() *Batch {
	b, err := f.Create(f.t.Context(), StallAfter(time.Microsecond))
	require.NoError(f.t, err)
	return b
}

func (f *fixture) checkStalls() {
	stalls, err := f.Stalled(f.t.Context())
	assert.NoError(f.t, err)
	assert.Len(f.t, stalls, 1)
}

// Each case sets up an unfinished batch and returns the periodic work that it causes. The first run of
// that work may read all members. The clock is fake, so its result does not expire on a slow machine.
func TestService_DoesNotRereadDeadMembers(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	cases := map[string]func(*fixture) (work func()){
		"closed, with a pending member among them": func(f *fixture) func() {
			b := f.idle()
			f.addDead(b, "jobs")
			_, err := member.Enqueue(f.t.Context(), b, "ok")
			require.NoError(f.t, err)
			f.addDead(b, "jobs")
			require.NoError(f.t, b.Close(f.t.Context()))
			return func() {
				f.poll()
				f.checkStalls()
			}
		},
		"open": func(f *fixture) func() {
			f.addDead(f.idle(), "jobs")
			return f.checkStalls
		},
		"open, with a dead-letter table": func(f *fixture) func() {
			f.withDeadTable()
			reads.DisableAutovacuum(f.t, f.db, "jobs_dead")
			f.addDead(f.idle(), "jobs_dead")
			return f.checkStalls
		},
		"cancelling": func(f *fixture) func() {
			b := f.idle()
			f.addDead(b, "jobs")
			require.NoError(f.t, b.Cancel(f.t.Context()))
			return func() {
				_, err := cancelAll(f.t.Context(), f.store())
				assert.NoError(f.t, err)
			}
		},
	}
	for _, kind := range []string{sqltest.SQLite, sqltest.Postgres, sqltest.MySQL, sqltest.MariaDB} {
		for name, setUp := range cases {
			t.Run(kind+"/"+name, func(t *testing.T) {
				small := readsOfSecondRun(t, kind, 400, setUp)
				large := readsOfSecondRun(t, kind, 4000, setUp)
				t.Logf("%d reads, and %d with ten times the dead members", small, large)
				assert.Less(t, large, small*3/2+20) // an index may have gained a level
			})
		}
	}
}

func readsOfSecondRun(t *testing.T, kind string, seeds int, setUp func(*fixture) func()) (n int64) {
	url := sqltest.NewDatabase(t, kind)
	synctest.Test(t, func(t *testing.T) {
		f := &fixture{t: t, kind: kind, url: url}
		f.testDB.Database = reads.Open(t, kind, url)
		f.Batches = New(f.queue("work"), Options{})
		require.NoError(t, f.jobs.CreateTable(t.Context()))
		require.NoError(t, f.CreateTable(t.Context()))
		reads.DisableAutovacuum(t, f.db, "jobs")
		require.NoError(t, f.queue("seed").Publish(t.Context(), make([]settle.Message, seeds)...))
		work := setUp(f)
		time.Sleep(time.Millisecond) // SQLite uses this clock
		work()
		n = reads.During(t, f.db, work)
	})
	return n
}

func TestService_ResumesTheCancellationOfABatchWithManyDeadMembers(t *testing.T) {
	eachDatabase(t, func(t *testing.T, f *fixture) {
		require.NoError(t, f.queue("seed").Publish(t.Context(), make([]settle.Message, 2*fewMembers)...))
		waiting := f.open("ok")
		parent := f.open()
		child, err := f.Create(t.Context(), Parent(parent))
		require.NoError(t, err)
		for _, b := range []*Batch{waiting, parent} {
			f.addDead(b, "jobs")
			f.sql(fmt.Sprintf("UPDATE jobs_batches SET state = '%s' WHERE id = '%s'", Cancelling, b.id))
		}
		_, err = cancelAll(t.Context(), f.store())
		require.NoError(t, err)
		assert.Equal(t, 1, f.status(waiting).Cancelled)
		assert.Equal(t, Cancelling, f.status(child).State)
	})
}
