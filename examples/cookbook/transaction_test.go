package cookbook

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/sqlq/sqlite"
)

func TestPublishTx_JobInTransaction(t *testing.T) {
	ctx := t.Context()
	db, err := sqlite.Open(t.TempDir()+"/customers.db", sqlite.Options{})
	require.NoError(t, err)
	defer db.Close()
	a := app.New(db, app.Config{})
	emails := a.EnqueueOnly("emails") // or a.Queue, to also run its jobs
	require.NoError(t, a.Migrate(ctx))

	tx, err := db.SQL().BeginTx(ctx, nil)
	require.NoError(t, err)
	_, err = tx.ExecContext(ctx, "CREATE TABLE IF NOT EXISTS customer (email TEXT); INSERT INTO customer VALUES ('ann@example.com')")
	require.NoError(t, err)
	require.NoError(t, emails.In(tx).Publish(ctx, settle.Message{Body: []byte("welcome, ann@example.com")}))
	require.NoError(t, tx.Commit()) // commits both or neither

	depth, err := emails.Depth(ctx, "")
	require.NoError(t, err)
	require.EqualValues(t, 1, *depth.Ready) // one email to send
}
