package outbox_test

import (
	"context"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/sqltest"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/outbox"
)

// lagging is a database whose first reads of records come from a node that does not have them yet.
type lagging struct {
	engine.DB
	reads atomic.Int32
}

func (l *lagging) Query(ctx context.Context, sql string, args ...any) (engine.Rows, error) {
	rows, err := l.DB.Query(ctx, sql, args...)
	if err == nil && strings.HasPrefix(sql, "SELECT") && strings.Contains(sql, "payload") && l.reads.Add(1) <= 3 {
		return nothing{rows}, nil
	}
	return rows, err
}

type nothing struct{ engine.Rows }

func (nothing) Next() bool { return false }

// A record that a node of the database does not show yet is sent once it does. One that was deleted leaves nothing behind.
func TestARecordThatIsNotThereYetIsSent(t *testing.T) {
	t.Parallel()
	everyStore(t, func(t *testing.T, s store) {
		db, box, log := standard(t, s)
		db.record(t, box, texts(3, "m")...)
		db.exec(t, "DELETE FROM outbox WHERE payload = 'm1'")
		lag := &lagging{DB: db.Database().DB}
		db.Database().DB = lag
		p := &script{}
		start(t, &outbox.Relay{Box: box, Publisher: p, Done: outbox.OnConfirm})
		awaitCounts(t, box, outbox.Counts{})
		assert.ElementsMatch(t, []string{"m0", "m2"}, bodies(p.copies()))
		assert.Contains(t, log.log(), "not visible yet")
		require.Greater(t, lag.reads.Load(), int32(3))
		assert.Zero(t, sqltest.One[int](t, db.Database(), "SELECT count(*) FROM outbox_relay"))
	})
}
