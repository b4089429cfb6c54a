package simulation

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A clock keeps the server on the bubble's fake time. It is safe for concurrent use.
//
// Fake time stands still while a goroutine reads from a real socket. Every statement therefore takes no
// time, however slow the machine is.
type clock struct {
	t     *testing.T
	start time.Time

	mu     sync.Mutex // guards the fields below
	conn   *pgx.Conn
	server time.Time
}

func newClock(t *testing.T, d database) *clock {
	config := d.newConfig(d.dial).ConnConfig
	config.RuntimeParams["synchronous_commit"] = "off"
	conn, err := pgx.ConnectConfig(context.Background(), config)
	require.NoError(t, err)
	c := &clock{t: t, start: time.Now(), conn: conn}
	t.Cleanup(c.close)
	return c
}

func (c *clock) close() {
	c.mu.Lock()
	defer c.mu.Unlock()
	assert.NoError(c.t, c.conn.Close(context.Background()))
}

// now returns the time since the start of the simulation.
func (c *clock) now() time.Duration { return time.Since(c.start) }

// publish sets the server's time.
func (c *clock) publish() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.server.Equal(time.Now()) {
		return
	}
	c.server = time.Now()
	_, err := c.conn.Exec(context.Background(), "SELECT setval('clock', $1)", c.server.UnixMicro())
	assert.NoError(c.t, err, "setting the server's clock")
}

// isNeededBy reports whether a session waits for a lock of another session of this simulation. The
// holder may need fake time to pass before it releases the lock.
func (c *clock) isNeededBy(pid uint32) bool {
	const query = `SELECT EXISTS (SELECT FROM unnest(pg_blocking_pids($1)) AS holder, pg_stat_get_activity(holder)
		WHERE application_name = current_setting('application_name'))`
	c.mu.Lock()
	defer c.mu.Unlock()
	var waits bool
	err := c.conn.QueryRow(context.Background(), query, pid).Scan(&waits)
	assert.NoError(c.t, err, "checking for a lock wait")
	return waits
}

// sleep waits for d, or until ctx ends.
func sleep(ctx context.Context, d time.Duration) error {
	select {
	case <-time.After(d):
	case <-ctx.Done():
	}
	return context.Cause(ctx)
}
