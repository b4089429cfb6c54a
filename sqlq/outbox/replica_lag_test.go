package outbox_test

import (
	"context"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/outbox"
)

// laggingDB simulates a lagging replica: its first three reads of records return no rows.
type laggingDB struct {
	engine.DB
	reads atomic.Int32
}

func (l *laggingDB) Query(ctx context.Context, sql string, args ...any) (engine.Rows, error) {
	rows, err := l.DB.Query(ctx, sql, args...)
	if err == nil && strings.HasPrefix(sql, "SELECT") && strings.Contains(sql, "payload") && l.reads.Add(1) <= 3 {
		return emptyRows{rows}, nil
	}
	return rows, err
}

type emptyRows struct{ engine.Rows }

func (emptyRows) Next() bool { return false }

// A record that is not visible yet is sent later. The side row of a deleted record is removed.
func TestRelay_WaitsForReplicationLag(t *testing.T) {
	t.Parallel()
	everyStore(t, func(t *testing.T, s store) {
		db, box, log := standard(t, s)
		db.record(t, box, texts(3, "m")...)
		db.exec(t, "DELETE FROM outbox WHERE payload = 'm1'")
		lag := &laggingDB{DB: db.Database().DB}
		db.Database().DB = lag
		p := &fakePublisher{}
		start(t, &outbox.Relay{Box: box, Publisher: p, Done: outbox.OnConfirm})
		awaitCounts(t, box, outbox.Counts{})
		assert.ElementsMatch(t, []string{"m0", "m2"}, bodies(p.copies()))
		assert.Contains(t, log.log(), "not visible yet")
		require.Greater(t, lag.reads.Load(), int32(3))
		assert.Zero(t, sqltest.One[int](t, db.Database(), "SELECT count(*) FROM outbox_relay"))
	})
}
