package mysql

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
)

// schemaTable is a table with a Schema, on a DSN that names no database.
type schemaTable struct {
	sqlq.Table
	db  *DB
	ref string
}

// eachSchemaTable runs a test on both servers. Two of the tables are named like aliases in the statements.
func eachSchemaTable(t *testing.T, test func(*testing.T, schemaTable)) {
	t.Parallel()
	eachServer(t, func(t *testing.T, s services.Service) {
		for _, name := range []string{"Jobs", "s", "t"} {
			t.Run(name, func(t *testing.T) {
				h := newTestDB(t, s)
				table := sqltest.In(sqlq.Standard(name, "main"), sqlq.Lease{For: time.Hour})
				table.Schema = h.name
				test(t, schemaTable{table, openDSN(t, strings.TrimSuffix(h.dsn, h.name), Options{}), h.name + "." + name})
			})
		}
	})
}

func (s schemaTable) rows(t *testing.T) int {
	return sqltest.One[int](t, &s.db.db, "SELECT count(*) FROM "+s.ref)
}

func TestNoDatabase_GroupedAcksDeleteRows(t *testing.T) {
	services.Extended(t)
	eachSchemaTable(t, func(t *testing.T, s schemaTable) {
		q := newQueue(t, s.db, s.Table)
		sqltest.Publish(t, q, "a", "b", "c", "d", "e")
		c := sqltest.Open(t, q, settle.Registration{Workers: 4})
		assert.Equal(t, []error{nil, nil}, sqltest.SettleAll(c, ack, sqltest.Receive(t, c, 2)...))
		assert.Equal(t, 3, s.rows(t))

		ds := sqltest.Receive(t, c, 2) // with a lost row, the group needs the joined statement
		sqltest.Exec(t, &s.db.db, "UPDATE "+s.ref+" SET attempt = attempt + 1 WHERE id = 3")
		errs := sqltest.SettleAll(c, ack, ds...)
		assert.ErrorIs(t, errs[0], settle.ErrLeaseLost)
		assert.NoError(t, errs[1])
		assert.Equal(t, 2, s.rows(t))
	})
}

func TestNoDatabase_RetentionDeletesRows(t *testing.T) {
	services.Extended(t)
	eachSchemaTable(t, func(t *testing.T, s schemaTable) {
		s.ProcessedAt = "processed_at"
		q := newQueue(t, s.db, s.Table)
		sqltest.Publish(t, q, "a", "b", "c")
		sqltest.Exec(t, &s.db.db, "UPDATE "+s.ref+" SET processed_at = '2020-01-01' WHERE id < 3")
		sqltest.Serve(t, func(rt *settle.Runtime) {
			rt.Add(q.Retention(sqlq.Retention{KeepProcessed: time.Hour}))
		})
		sqltest.Eventually(t, &s.db.db, "3", "SELECT GROUP_CONCAT(id) FROM "+s.ref)
	})
}

func TestNoDatabase_ExpiredKeysAreDeleted(t *testing.T) {
	services.Extended(t)
	eachSchemaTable(t, func(t *testing.T, s schemaTable) {
		q := newQueue(t, s.db, s.Table)
		require.NoError(t, q.Publish(t.Context(), settle.Message{Unique: settle.Unique{Key: "k", For: time.Microsecond}}))
		holds := sqltest.One[string](t, &s.db.db, "SELECT queue FROM "+s.ref+" WHERE queue <> 'main'")
		text, err := q.SQL(t.Context(), settle.Options{})
		require.NoError(t, err)
		statement, args := sqltest.Statement(t, text, "expired keys", map[string]any{"hold_group": holds, "limit": 10})
		sqltest.Exec(t, &s.db.db, statement, args...)
		assert.Equal(t, "main", sqltest.One[string](t, &s.db.db, "SELECT GROUP_CONCAT(queue) FROM "+s.ref))
	})
}
