package sqlite

import (
	"database/sql"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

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
