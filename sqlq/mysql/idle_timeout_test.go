package mysql

import (
	"context"
	"database/sql/driver"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/internal/admission"
)

// A proxy may route a whole text by its first statement, and sends a SET to every server.
func TestOpen_BeginsTheTextOfATransactionWithItsStart(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachServer(t, func(t *testing.T, s services.Service) {
		p := openFresh(t, s, Options{MaxConns: 1}).db.DB.(*pool)
		ctx := p.line.As(t.Context(), admission.Call{Class: admission.Lease, LockTimeout: 3 * time.Second})
		c, err := p.take(ctx)
		require.NoError(t, err)
		sent := &textLog{nativeConn: c.driverConn.nativeConn}
		c.driverConn.nativeConn = sent
		require.NoError(t, c.Close())
		require.NoError(t, p.Batch(ctx, []engine.Step{{SQL: "DO 1"}}))
		require.Len(t, sent.texts, 1)
		assert.Regexp(t, `(?s)^START TRANSACTION;.*@@wait_timeout = .*innodb_lock_wait_timeout = 3;\s+DO 1;\s+COMMIT;`, sent.texts[0])
	})
}

// textLog is a connection that records the texts without results.
type textLog struct {
	nativeConn
	texts []string
}

func (l *textLog) ExecContext(ctx context.Context, text string, args []driver.NamedValue) (driver.Result, error) {
	l.texts = append(l.texts, text)
	return l.nativeConn.ExecContext(ctx, text, args)
}
