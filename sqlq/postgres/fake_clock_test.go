package postgres

import (
	"context"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"
)

// freshOnFakeClock is like fresh, for a test in a synctest bubble. The bubble's clock stands still
// during network calls, so statements take no time, however slow the machine is. The exception is a
// statement that waits for a row lock: the clock runs until its context ends, and pgx then cancels
// the statement as usual. The server's own clock is still the real one.
func freshOnFakeClock(t *testing.T) *DB {
	t.Helper()
	db := fresh(t, Options{})
	config := db.pool.Config()
	config.ConnConfig.DialFunc = dialWithoutDeadlines

	// With these settings, the server sends a notice when a statement waits for a lock.
	config.ConnConfig.RuntimeParams["log_lock_waits"] = "on"
	config.ConnConfig.RuntimeParams["deadlock_timeout"] = "1ms"
	config.ConnConfig.RuntimeParams["client_min_messages"] = "log"
	const callerKey = "test.caller"
	config.PrepareConn = func(ctx context.Context, c *pgx.Conn) (bool, error) {
		c.PgConn().CustomData()[callerKey] = ctx
		return true, nil
	}
	config.ConnConfig.OnNotice = func(c *pgconn.PgConn, n *pgconn.Notice) {
		if strings.Contains(n.Message, "still waiting for ShareLock on transaction") {
			<-c.CustomData()[callerKey].(context.Context).Done()
		}
	}

	p, err := pgxpool.NewWithConfig(t.Context(), config)
	require.NoError(t, err)
	t.Cleanup(p.Close)
	db.db.DB.(*pool).p = p
	db.db.Durable.(*pool).p = p
	return db
}

// dialWithoutDeadlines ignores all deadlines, because a socket measures them in real time.
func dialWithoutDeadlines(_ context.Context, network, address string) (net.Conn, error) {
	c, err := net.Dial(network, address)
	if err != nil {
		return nil, err
	}
	return connWithoutDeadline{c}, nil
}

type connWithoutDeadline struct{ net.Conn }

func (connWithoutDeadline) SetDeadline(time.Time) error { return nil }
