package sqlite

import (
	"context"
	"database/sql"
	"fmt"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
)

// A trigger records the setting of the connection that inserts each row.
func TestPublish_UsesAConnectionThatWaitsForTheDisk(t *testing.T) {
	t.Parallel()
	pool, err := sql.Open("sqlite", dsn(filepath.Join(t.TempDir(), "q.db"), time.Second, "NORMAL"))
	require.NoError(t, err)
	defer pool.Close()
	wrapped, err := Wrap(pool, Options{})
	require.NoError(t, err)
	for name, db := range map[string]*DB{
		"group commit":     openFile(t, Options{}),
		"isolated callers": openFile(t, Options{IsolateCallers: true}),
		"wrapped pool":     wrapped,
	} {
		t.Run(name, func(t *testing.T) {
			q := newQueue(t, db, sqlq.Standard("jobs", "main"))
			sqltest.Exec(t, &db.db, "CREATE TABLE seen (synchronous INTEGER)")
			sqltest.Exec(t, &db.db, "CREATE TRIGGER note AFTER INSERT ON jobs BEGIN INSERT INTO seen SELECT synchronous FROM pragma_synchronous; END")
			sqltest.Publish(t, q, "alone")
			sqltest.Publish(t, q, "first", "second")
			assert.Equal(t, "2,2,2", sqltest.One[string](t, &db.db, "SELECT group_concat(synchronous) FROM seen"), "2 is FULL")
		})
	}
}

func TestOpen_OnlyClaimsAndPlainAcksSkipTheDisk(t *testing.T) {
	t.Parallel()
	db := openFile(t, Options{})
	q := newQueue(t, db, sqlq.Standard("jobs", "main"))
	sqltest.Exec(t, &db.db, "CREATE TABLE seen (event TEXT, synchronous INTEGER)")
	for _, event := range []string{"INSERT", "UPDATE", "DELETE"} {
		sqltest.Exec(t, &db.db, fmt.Sprintf("CREATE TRIGGER on_%s AFTER %[1]s ON jobs BEGIN INSERT INTO seen SELECT '%[1]s', synchronous FROM pragma_synchronous; END", event))
	}
	const seen = "SELECT group_concat(DISTINCT event || ' ' || synchronous) FROM seen" // 1 is NORMAL, and 2 is FULL
	enqueue := func() {
		sqltest.Exec(t, &db.db, "DELETE FROM seen")
		tx, err := db.SQL().BeginTx(t.Context(), nil)
		require.NoError(t, err)
		require.NoError(t, q.In(tx).Publish(t.Context(), settle.Message{}))
		require.NoError(t, tx.Commit())
	}

	enqueue()
	c := sqltest.Open(t, q, settle.Registration{})
	require.NoError(t, sqltest.Settle(c, sqltest.Receive(t, c, 1)[0], ack))
	require.NoError(t, c.Close(t.Context()))
	assert.Equal(t, "INSERT 2,UPDATE 1,DELETE 1", sqltest.One[string](t, &db.db, seen))

	enqueue()
	sqltest.Serve(t, func(rt *settle.Runtime) {
		HandleTx(rt, q, func(context.Context, *sql.Tx, *settle.Delivery) settle.Outcome { return settle.Ack() },
			settle.Options{Workers: 1, Timeout: 10 * time.Second})
	})
	sqltest.Eventually(t, &db.db, 0, "SELECT count(*) FROM jobs")
	assert.Equal(t, 2, sqltest.One[int](t, &db.db, "SELECT synchronous FROM seen WHERE event = 'DELETE'"), "the handler's transaction")
}
