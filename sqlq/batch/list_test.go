package batch

import (
	"fmt"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
)

func TestList_CountsAPageTogether(t *testing.T) {
	eachDatabase(t, func(t *testing.T, f *fixture) {
		ctx := t.Context()
		want := make(map[string]Counts)
		for n := range 6 {
			want[f.open(slices.Repeat([]string{"ok"}, n)...).id] = Counts{Total: n, Pending: n}
		}

		parent := f.open("ok")
		_, err := f.Create(ctx, Parent(parent))
		require.NoError(t, err)
		want[parent.id] = Counts{Total: 2, Pending: 2}

		mixed := f.open()
		ids, err := member.EnqueueMany(ctx, mixed, slices.Repeat([]string{"ok"}, 5))
		require.NoError(t, err)
		require.NoError(t, f.jobs.Cancel(ctx, ids[0]))
		_, err = f.jobs.ChangeJobs(ctx, ids[1:2], sqlq.JobChange{Action: sqlq.JobDelete})
		require.NoError(t, err)
		f.sql("DELETE FROM jobs WHERE id = " + ids[2])
		f.sql("UPDATE jobs SET queue = 'rejected', attempt = 2 WHERE id = " + ids[3])
		want[mixed.id] = Counts{Total: 5, Pending: 1, Cancelled: 2, Unknown: 1, Dead: 1}

		f.withDeadTable()
		for n := 1; n <= 2; n++ {
			b := f.open(slices.Repeat([]string{"ok"}, n)...)
			f.sql(fmt.Sprintf("INSERT INTO jobs_dead SELECT * FROM jobs WHERE batch_id = '%s'", b.id))
			f.sql(fmt.Sprintf("DELETE FROM jobs WHERE batch_id = '%s'", b.id))
			want[b.id] = Counts{Total: n, Dead: n}
		}

		var page []Status
		sent := sqltest.CountStatements(f.db).During(func() { page, _, err = f.List(ctx, Query{}) })
		require.NoError(t, err)
		require.Len(t, page, len(want)+1) // and the child
		for _, st := range page {
			assert.Equal(t, want[st.ID], st.Counts)
			assert.Equal(t, f.status(f.Batch(st.ID)), st)
		}
		if f.kind != sqltest.SQLite {
			assert.Equal(t, 3, sent, "the page, and a count for each dead-letter table")
		}
	})
}
