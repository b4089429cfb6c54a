package docs

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/postgres"
)

// A restore resets the id sequence. After the manual's statement, a lost job's id stays unused.
func TestRestore_SkippingIDsPreventsTheirReuse(t *testing.T) {
	t.Parallel()
	db, err := postgres.Open(sqltest.NewDatabase(t, sqltest.Postgres), postgres.Options{})
	require.NoError(t, err)
	defer db.Close()
	queue := db.Queue(sqlq.Jobs("jobs", "emails"))
	require.NoError(t, queue.CreateTable(t.Context()))
	digest := job.Define[struct{}]("email.digest")
	enqueue := func() string {
		id, err := digest.Enqueue(t.Context(), queue, struct{}{})
		require.NoError(t, err)
		return id
	}
	const restore = "TRUNCATE jobs RESTART IDENTITY"
	lost := enqueue()
	sqltest.Exec(t, db.Database(), restore)
	require.Equal(t, lost, enqueue())

	sqltest.Exec(t, db.Database(), restore)
	for _, block := range fenced.FindAllStringSubmatch(read(t, "sql-failover.md"), -1) {
		if block[1] == "sql" {
			sqltest.Exec(t, db.Database(), block[2])
		}
	}
	enqueue()
	_, err = job.Result[string](t.Context(), queue, lost)
	assert.ErrorIs(t, err, sqlq.ErrNotFound)
}
