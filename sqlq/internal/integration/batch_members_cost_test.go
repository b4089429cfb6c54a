package integration_test

import (
	"fmt"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/internal/testkit/sqltest/reads"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/batch"
	"github.com/settlemq/settle/sqlq/engine"
)

// eachCountedDatabase runs a test with a fake clock on each database whose reads can be counted.
func eachCountedDatabase(t *testing.T, test func(*testing.T, *engine.Database), kinds ...string) {
	services.Extended(t)
	t.Parallel()
	for _, kind := range kinds {
		t.Run(kind, func(t *testing.T) {
			url := sqltest.NewDatabase(t, kind)
			synctest.Test(t, func(t *testing.T) { test(t, reads.Open(t, kind, url)) })
		})
	}
}

func TestBatchMembers_PageCostsTheSameInALargerBatch(t *testing.T) {
	eachCountedDatabase(t, func(t *testing.T, db *engine.Database) {
		q := sqltest.Create(t, db, sqlq.Jobs("jobs", "a"))
		reads.DisableAutovacuum(t, db, "jobs")
		batches := batch.New(q, batch.Options{})
		require.NoError(t, batches.CreateTable(t.Context()))
		page := func(n int) (b *batch.Batch, read func()) {
			b, err := batches.Create(t.Context())
			require.NoError(t, err)
			addRows(t, db, "a", n, "batch_id", "CASE WHEN n < 150 OR n % 3 = 0 THEN '"+b.ID()+"' END")
			first, after, err := b.Members(t.Context(), batch.MemberQuery{})
			require.NoError(t, err)
			return b, func() {
				second, next, err := b.Members(t.Context(), batch.MemberQuery{After: after})
				require.NoError(t, err)
				require.Len(t, second, 100)
				require.NotEmpty(t, next)
				var from, to int
				_, err = fmt.Sscan(first[0].ID+" "+second[99].ID, &from, &to)
				require.NoError(t, err)
				require.Equal(t, 150+49*3, to-from)
			}
		}
		_, small := page(2000)
		few := reads.During(t, db, small)
		_, large := page(20_000)
		assert.LessOrEqual(t, reads.During(t, db, large), 2*few)
		if !db.OneWriter {
			assert.LessOrEqual(t, sqltest.CountStatements(db).During(large), 5)
		}
	}, sqltest.SQLite, sqltest.Postgres, sqltest.MySQL, sqltest.MariaDB)
}
