package sqltest

import (
	"context"
	"fmt"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// Runs checks per-key order when one claim takes several rows of a key. Rows behind a row that
// another transaction has locked must wait for it.
func Runs(t *testing.T, db *engine.Database) {
	table := sqlq.Standard("jobs", "main")
	table.FIFO = true
	table.Runs = true
	q := Create(t, db, table)
	for _, m := range []struct{ key, body string }{{"a", "a1"}, {"b", "b1"}, {"a", "a2"}, {"", "c1"}, {"a", "a3"}, {"b", "b2"}, {"", "c2"}, {"a", "a4"}, {"d", "d1"}, {"d", "d2"}} {
		require.NoError(t, q.Publish(t.Context(), settle.Message{Key: m.key, Body: []byte(m.body)}))
	}
	conn, err := db.DB.Conn(t.Context())
	require.NoError(t, err)
	defer conn.Close() //nolint:errcheck // it was closed before, unless the test has failed
	var locks []engine.Step
	for _, id := range []int{3, 4, 9} { // separately, since MySQL may lock every row it scans
		locks = append(locks, engine.Step{SQL: fmt.Sprintf("SELECT id FROM jobs WHERE id = %d FOR UPDATE", id), Rows: func(engine.Rows) error { return nil }})
	}
	tx, err := conn.Begin(t.Context(), locks...)
	require.NoError(t, err)
	defer tx.Rollback(context.Background()) //nolint:errcheck // as above

	c := Open(t, q, settle.Registration{Batch: 10})
	first := Receive(t, c, 10)
	assert.Equal(t, []string{"a1", "b1", "b2", "c2"}, Bodies(first), "a2, c1 and d1 are locked")
	require.NoError(t, tx.Rollback(t.Context()))
	require.NoError(t, conn.Close())
	for _, err := range SettleAll(c, Ack, first...) {
		require.NoError(t, err)
	}
	assert.Equal(t, []string{"a2", "c1", "a3", "a4", "d1", "d2"}, Drain(t, c, 6))
}
