package mysql

import (
	"context"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// levelsDB counts how often the priorities of a queue are read.
type levelsDB struct {
	engine.DB
	reads atomic.Int64
}

func (d *levelsDB) Query(ctx context.Context, text string, args ...any) (engine.Rows, error) {
	if strings.Contains(text, "t.`priority` IS NOT NULL ORDER BY") {
		d.reads.Add(1)
	}
	return d.DB.Query(ctx, text, args...)
}

// A claim is slow if it scans the delayed rows of a priority that it does not know. A busy queue does
// not poll, so its claims must cause the refresh.
func TestClaim_RefreshesPrioritiesWhileItStaysSlow(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	sqltest.OnFakeClock(t, sqltest.MySQL, sqltest.NewDatabase(t, sqltest.MySQL), func(t *testing.T, connect func() *sqltest.ClockLine) {
		const backlog = 100
		line := connect()
		db := openDSN(t, line.DSN, Options{})
		levels := &levelsDB{DB: db.db.DB}
		db.db.DB = levels
		table := sqlq.Standard("jobs", "main")
		table.Priority = "priority"
		q := newQueue(t, db, table)
		require.NoError(t, q.Publish(t.Context(), make([]settle.Message, backlog)...))
		c := sqltest.Open(t, q, settle.Registration{Workers: 1})

		line.DelayReplies(50 * time.Millisecond)
		defer line.Restore()
		for left := backlog; levels.reads.Load() < 4; left-- {
			require.Positive(t, left, "the priorities were read only %d times", levels.reads.Load())
			require.NoError(t, sqltest.Settle(c, sqltest.Receive(t, c, 1)[0], ack))
		}
	})
}
