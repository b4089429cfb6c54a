package mysql

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/testkit/services"
)

// inertConnector opens connections that can only be closed.
type inertConnector struct{ driver.Connector }

type inertConn struct{ driver.Conn }

func (inertConnector) Connect(context.Context) (driver.Conn, error) { return inertConn{}, nil }

func (inertConn) Close() error { return nil }

// A caller that retries slow transactions leaves its read-only connection idle only briefly.
func TestFailover_DiscardsAConnectionThatIsBrieflyIdle(t *testing.T) {
	services.Extended(t)
	synctest.Test(t, func(t *testing.T) {
		pool := sql.OpenDB(inertConnector{})
		defer pool.Close()
		var f failover
		defer f.close()
		f.watch(pool)
		useAndPause := func(use func()) {
			c, err := pool.Conn(t.Context())
			require.NoError(t, err)
			use()
			require.NoError(t, c.Close())
			time.Sleep(100 * time.Millisecond)
		}

		useAndPause(f.reset)
		assert.Zero(t, pool.Stats().OpenConnections)
		useAndPause(f.reset)
		assert.Equal(t, 1, pool.Stats().OpenConnections, "reconnects are rate-limited")
		time.Sleep(discardInterval)
		assert.Zero(t, pool.Stats().OpenConnections)
	})
}
