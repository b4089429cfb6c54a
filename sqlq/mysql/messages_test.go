package mysql

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// List, Reschedule and Cancel work with IDs beyond int64, which UUID_SHORT returns on some servers.
func TestSingleMessagesWithHugeIDs(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachServer(t, func(t *testing.T, s services.Service) {
		db := openFresh(t, s, Options{})
		table := sqlq.Standard("jobs", "main")
		q := newQueue(t, db, table)
		sqltest.Exec(t, &db.db, "ALTER TABLE jobs MODIFY id BIGINT UNSIGNED NOT NULL")
		sqltest.Exec(t, &db.db, "INSERT INTO jobs (id, queue, payload) VALUES (18446744073709551614, 'main', 'a'), (18446744073709551615, 'main', 'b')")
		first, next, err := q.List(t.Context(), sqlq.ListQuery{Limit: 1})
		require.NoError(t, err)
		rest, _, err := q.List(t.Context(), sqlq.ListQuery{After: next})
		require.NoError(t, err)
		for i, info := range append(first, rest...) {
			assert.Equal(t, string(rune('a'+i)), string(info.Message.Body))
			require.NoError(t, q.Reschedule(t.Context(), info.ID, time.Hour))
			require.NoError(t, q.Cancel(t.Context(), info.ID))
		}
		assert.Zero(t, sqltest.One[int](t, &db.db, "SELECT COUNT(*) FROM jobs"))
	})
}

func TestSingleMessages(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachServer(t, func(t *testing.T, s services.Service) {
		sqltest.Messages(t, func(t testing.TB) *engine.Database { return newTestDB(t, s).open(t, Options{MaxConns: 30}).Database() }, sampleForms(s)...)
	})
}
