package outbox_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq/outbox"
)

// With stale statistics of a nearly empty table, the database scans the whole table for each batch.
func TestRelay_AnalyzesGrownTable(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	onStores(t, []string{inSQLite, inPostgres}, func(t *testing.T, s store) {
		db, box, _ := standard(t, s)
		known := "SELECT max(CAST(stat AS INTEGER)) FROM sqlite_stat1 WHERE tbl = 'outbox'"
		if s.kind == inPostgres {
			known = "SELECT CAST(reltuples AS integer) FROM pg_class WHERE oid = to_regclass('outbox')"
			db.exec(t, "ALTER TABLE outbox SET (autovacuum_enabled = off)")
		}
		db.record(t, box, texts(3, "first")...)
		db.exec(t, "ANALYZE outbox")
		db.exec(t, "CREATE TABLE later (a integer)") // a schema change makes all SQLite connections reload the statistics
		db.record(t, box, texts(s.some(5000), "burst")...)
		start(t, &outbox.Relay{Box: box, Publisher: new(fakePublisher), Done: outbox.OnConfirm})
		require.Eventually(t, func() bool { return sqltest.One[int](t, db.Database(), known) > 500 }, sqltest.Deadline, 10*time.Millisecond)
	})
}
