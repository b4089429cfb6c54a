package fakeclock

import (
	"context"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A Clock keeps the server on the bubble's fake time. It is safe for concurrent use.
//
// Fake time stands still while a goroutine reads from a real socket. Every statement therefore takes no
// time, however slow the machine is.
type Clock struct {
	t      *testing.T
	schema Schema
	start  time.Time

	mu        sync.Mutex // guards the fields below
	conn      *pgx.Conn
	server    time.Time
	ahead     time.Duration        // the sum of the steps
	cancelled map[uint32]time.Time // when the server last got a cancel request, by process
	faultsEnd time.Duration
	replied   chan struct{} // see nextReply; nil while no listener waits
}

// Start starts the schema's clock. Call it inside the bubble, before anything that registers a cleanup.
func (s Schema) Start(t *testing.T) *Clock {
	config := s.config.Copy()
	s.connectThrough(config, s.dial)
	config.RuntimeParams["synchronous_commit"] = "off"
	conn, err := pgx.ConnectConfig(context.Background(), config)
	require.NoError(t, err)
	c := &Clock{t: t, schema: s, start: time.Now(), conn: conn, cancelled: make(map[uint32]time.Time)}
	t.Cleanup(c.stop)
	return c
}

// stop waits for the connections that pgx closes in the background, which a fault may still hold.
func (c *Clock) stop() {
	c.mu.Lock()
	faultsEnd := c.faultsEnd
	c.mu.Unlock()
	time.Sleep(max(faultsEnd-c.Now(), 0) + time.Minute)
	c.mu.Lock()
	defer c.mu.Unlock()
	assert.NoError(c.t, c.conn.Close(context.Background()))
}

// Attach puts the connections of a configuration on the clock, and makes them subject to f.
func (c *Clock) Attach(config *pgx.ConnConfig, f Fault) {
	c.schema.connectThrough(config, func() (net.Conn, error) { return dialLink(c, f) })
	c.mu.Lock()
	defer c.mu.Unlock()
	c.faultsEnd = max(c.faultsEnd, f.Until)
}

// Now returns the time since the clock has started.
func (c *Clock) Now() time.Duration { return time.Since(c.start) }

// Step moves the server's clock by d, which may be negative. The bubble's clock is not affected.
func (c *Clock) Step(d time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.ahead += d
}

// publish sets the server's time.
func (c *Clock) publish() {
	c.mu.Lock()
	defer c.mu.Unlock()
	now := time.Now().Add(c.ahead)
	if c.server.Equal(now) {
		return
	}
	c.server = now
	noteProgress(c.t)
	_, err := c.conn.Exec(context.Background(), "SELECT setval('clock', $1)", c.server.UnixMicro())
	assert.NoError(c.t, err, "setting the server's clock")
}

// noteCancel records that the server is about to cancel the statement of a process.
func (c *Clock) noteCancel(pid uint32) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.cancelled[pid] = time.Now()
}

// waitOf reports why a statement that has been silent since the given time needs fake time to pass: it waits
// for a lock of another session of this test, or it sleeps.
func (c *Clock) waitOf(pid uint32, since time.Time) (locked, sleeps bool) {
	const query = `SELECT EXISTS (SELECT FROM unnest(pg_blocking_pids($1)) AS holder, pg_stat_get_activity(holder)
			WHERE application_name = current_setting('application_name')),
		pg_sequence_last_value('clock') < pg_sequence_last_value('alarm')
			AND EXISTS (SELECT FROM pg_stat_get_activity($1) WHERE wait_event = 'PgSleep')`
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.cancelled[pid].After(since) { // the statement ends as soon as its process runs
		return false, false
	}
	err := c.conn.QueryRow(context.Background(), query, pid).Scan(&locked, &sleeps)
	assert.NoError(c.t, err, "checking whether a statement waits")
	return locked, sleeps
}
