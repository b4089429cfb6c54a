package integration_test

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/internal/util/ctxtime"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// deniedReads fails every query on the pool while denied is set.
type deniedReads struct {
	engine.DB
	denied atomic.Bool
}

func (db *deniedReads) Query(ctx context.Context, text string, args ...any) (engine.Rows, error) {
	if db.denied.Load() {
		return nil, errors.New("permission denied")
	}
	return db.DB.Query(ctx, text, args...)
}

func TestCancel_FailingPollsAreReported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := open(t, sqltest.SQLite)
		reads := &deniedReads{DB: db.DB}
		db.DB = reads
		table := sqlq.Standard("jobs", "mail")
		table.FIFO = true // it polls for requests too
		q := engine.NewQueue(db, table)
		require.NoError(t, q.CreateTable(t.Context()))
		require.NoError(t, q.Publish(t.Context(), settle.Message{Key: "k"}))
		var log strings.Builder
		c, err := q.Open(t.Context(), settle.Registration{
			Workers: 1, Prefetch: 1, Batch: 1, Logger: slog.New(slog.NewTextHandler(&log, nil)), Notify: func(settle.Notice) {},
		})
		require.NoError(t, err)
		running := receiveAll(t, c, 1)
		for _, denied := range []bool{false, true, false} {
			reads.denied.Store(denied)
			ctxtime.Sleep(t.Context(), 10*time.Second)
		}
		settleAll(t, c, settle.Verdict{Action: settle.ActionAck}, running...)
		require.NoError(t, c.Close(t.Context()))
		synctest.Wait()
		assert.Equal(t, 2, strings.Count(log.String(), "background check failed"), log.String())
		assert.Equal(t, 2, strings.Count(log.String(), "background check recovered"))
	})
}
