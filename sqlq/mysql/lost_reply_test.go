package mysql

import (
	"context"
	"io"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/internal/driver"
)

// restarting imitates a server restart between a commit and its reply, which cannot be timed on a
// real server. Commits take effect but return an error. Connection IDs are reused after a restart,
// so the ID of each lost connection appears to be in use.
type restarting struct{ engine.DB }

type restartingConn struct{ engine.Conn }

type restartingTx struct{ engine.Tx }

func (d restarting) Query(ctx context.Context, sql string, args ...any) (engine.Rows, error) {
	if strings.Contains(sql, "PROCESSLIST") {
		sql = strings.Replace(sql, "?", "CONNECTION_ID()", 1)
		args = nil
	}
	return d.DB.Query(ctx, sql, args...)
}

func (d restarting) Conn(ctx context.Context) (engine.Conn, error) {
	c, err := d.DB.Conn(ctx)
	return restartingConn{c}, err
}

func (c restartingConn) Begin(ctx context.Context, first ...engine.Step) (engine.Tx, error) {
	tx, err := c.Conn.Begin(ctx, first...)
	if err != nil {
		return nil, err
	}
	return restartingTx{tx}, nil
}

func (c restartingConn) Transact(ctx context.Context, steps, after []engine.Step) error {
	return unanswered(c.Conn.Transact(ctx, steps, after))
}

func (tx restartingTx) Commit(ctx context.Context, last, after []engine.Step) error {
	return unanswered(tx.Tx.Commit(ctx, last, after))
}

func unanswered(err error) error {
	if err != nil {
		return err
	}
	return driver.Unsure(io.ErrUnexpectedEOF)
}

// After an outage the runtime retries only every few seconds. A committed ack must be recognized
// without several such retries, or a drain would report it as unfinished.
func TestAck_CommittedBeforeRestartIsRecognized(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachServer(t, func(t *testing.T, s services.Service) {
		for _, name := range []string{"row lock", "advisory lock"} {
			t.Run(name, func(t *testing.T) {
				db := openFresh(t, s, Options{})
				q := newQueue(t, db, sqltest.In(sqlq.Standard("jobs", "main"), forms()[name]))
				sqltest.Publish(t, q.Queue, "a")
				db.db.DB = restarting{db.db.DB}
				c := sqltest.Open(t, q, settle.Registration{})
				require.NoError(t, sqltest.Settle(c, sqltest.Receive(t, c, 1)[0], ack))
				assert.Zero(t, sqltest.One[int](t, &db.db, sqltest.Queued))
			})
		}
	})
}
