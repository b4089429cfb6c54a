package postgres

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

func TestFIFOClaims_ExcludeEachOtherWithAndWithoutSchema(t *testing.T) {
	t.Parallel()
	db := fresh(t, Options{})
	table := sqlq.Standard("spelled", "main")
	table.FIFO = true
	newQueue(t, db, table)
	conn, err := db.Database().DB.Conn(t.Context())
	require.NoError(t, err)
	defer conn.Close()
	l, err := db.Database().Layout(t.Context(), conn, table, "")
	require.NoError(t, err)
	lock, args, err := schema.Bind(dialect{}, fifoGuard(l), schema.Args{"group": "main"})
	require.NoError(t, err)
	tx, err := conn.Begin(t.Context(), engine.Step{SQL: lock, Args: args})
	require.NoError(t, err)
	defer func() { assert.NoError(t, tx.Rollback(t.Context())) }()

	// These are the locks of release 6133a07 for the two spellings.
	for _, name := range []string{`"spelled"`, `"` + l.Place() + `"."spelled"`} {
		assert.False(t, sqltest.One[bool](t, db.Database(), `SELECT pg_try_advisory_xact_lock(hashtextextended('settle fifo `+name+` main', 0))`), name)
	}
}
