package failover

import (
	"context"
	"io"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/hook"
	"github.com/settlemq/settle/internal/testkit/pooler"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/mysql"
	"github.com/settlemq/settle/sqlq/postgres"
)

// replica imitates a proxy that sends plain reads to a replica. The replica never admits what it is, so
// that no test depends on its detection. Polls reach the primary, so that jobs keep running.
type replica struct {
	client        // its reads lag after freeze
	direct client // its reads never lag
	t      *testing.T
	kind   string

	reads      atomic.Int64 // that the replica has answered
	loseCommit atomic.Bool  // the next transaction on a held connection is lost
	loseReply  atomic.Bool  // the reply to the next commit is lost

	mu       sync.Mutex // guards snapshot, and its use
	snapshot engine.Conn
}

func eachReplica(t *testing.T, test func(t *testing.T, r *replica)) {
	eachReplicaIn(t, sqltest.ExtendedOnMySQL, test)
}

// eachReplicaIn is like eachReplica, with other tiers for the databases.
func eachReplicaIn(t *testing.T, tiers services.Tiers, test func(t *testing.T, r *replica)) {
	for _, kind := range []string{sqltest.Postgres, sqltest.MySQL} {
		t.Run(kind, func(t *testing.T) {
			tiers.Declare(t, kind)
			t.Parallel()
			test(t, newReplica(t, kind))
		})
	}
}

func newReplica(t *testing.T, kind string) *replica {
	dsn := sqltest.NewDatabase(t, kind)
	open := func() (c client) {
		var err error
		if kind == sqltest.Postgres {
			c, err = postgres.Open(dsn, postgres.Options{Poll: 20 * time.Millisecond, Logger: sqltest.Quiet})
		} else {
			c, err = mysql.Open(dsn, mysql.Options{Poll: 20 * time.Millisecond, Logger: sqltest.Quiet})
		}
		require.NoError(t, err)
		t.Cleanup(func() { _ = c.Close() })
		return c
	}
	r := &replica{client: open(), direct: open(), t: t, kind: kind}
	db := r.Database()
	db.DB = splitDB{db.DB, r}
	db.Durable = splitDB{db.Durable, r}
	t.Cleanup(func() { r.setSnapshot(nil) })
	return r
}

// freeze makes the replica keep the current data.
func (r *replica) freeze() {
	conn, err := r.direct.Database().DB.Conn(r.t.Context())
	require.NoError(r.t, err)
	begin := []string{"SET TRANSACTION ISOLATION LEVEL REPEATABLE READ", "START TRANSACTION WITH CONSISTENT SNAPSHOT"}
	if r.kind == sqltest.Postgres {
		begin = []string{"BEGIN ISOLATION LEVEL REPEATABLE READ", "SELECT 1"}
	}
	for _, text := range begin {
		_, err := conn.Exec(r.t.Context(), text)
		require.NoError(r.t, err)
	}
	r.setSnapshot(conn)
}

func (r *replica) setSnapshot(conn engine.Conn) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.snapshot != nil {
		r.snapshot.Kill()
		_ = r.snapshot.Close()
	}
	r.snapshot = conn
}

// lock returns the locked snapshot if it answers the statements, or nil.
func (r *replica) lock(ctx context.Context, steps ...engine.Step) engine.Conn {
	if hook.IsSQLPoll(ctx) || slices.ContainsFunc(steps, func(s engine.Step) bool { return pooler.NeedsPrimary(s.SQL) }) {
		return nil
	}
	r.mu.Lock()
	if r.snapshot == nil {
		r.mu.Unlock()
		return nil
	}
	r.reads.Add(1)
	return r.snapshot
}

// queue creates a table, and returns its queue with lagging and with current reads.
func (r *replica) queue(table sqlq.Table) (lagging, direct *engine.Queue) {
	direct = sqltest.Create(r.t, r.direct.Database(), table)
	return engine.NewQueue(r.Database(), table), direct
}

func (r *replica) exec(text string) { sqltest.Exec(r.t, r.direct.Database(), text) }

func (r *replica) count(from string) int {
	return sqltest.One[int](r.t, r.direct.Database(), "SELECT count(*) FROM "+from)
}

func (r *replica) await(want int, from string) {
	sqltest.Eventually(r.t, r.direct.Database(), want, "SELECT count(*) FROM "+from)
}

// awaitReads waits until the replica has answered n more reads.
func (r *replica) awaitReads(n int64) {
	want := r.reads.Load() + n
	require.Eventually(r.t, func() bool { return r.reads.Load() >= want }, sqltest.Deadline, 5*time.Millisecond)
}

// hourAgo returns an expression for a time column.
func (r *replica) hourAgo() string {
	if r.kind == sqltest.Postgres {
		return "now() - interval '1 hour'"
	}
	return "UTC_TIMESTAMP(6) - INTERVAL 1 HOUR"
}

type splitDB struct {
	engine.DB
	*replica
}

func (d splitDB) Query(ctx context.Context, text string, args ...any) (engine.Rows, error) {
	snapshot := d.lock(ctx, engine.Step{SQL: text})
	if snapshot == nil {
		return d.DB.Query(ctx, text, args...)
	}
	rows, err := snapshot.Query(context.WithoutCancel(ctx), text, args...)
	if err != nil {
		d.mu.Unlock()
		return nil, err
	}
	return lockedRows{rows, sync.OnceFunc(d.mu.Unlock)}, nil
}

type lockedRows struct {
	engine.Rows
	unlock func()
}

func (r lockedRows) Close() error {
	defer r.unlock()
	return r.Rows.Close()
}

func (d splitDB) Batch(ctx context.Context, steps []engine.Step) error {
	snapshot := d.lock(ctx, steps...)
	if snapshot == nil {
		return d.DB.Batch(ctx, steps)
	}
	defer d.mu.Unlock()
	return driver.Sequence(context.WithoutCancel(ctx), snapshot, steps)
}

func (d splitDB) Conn(ctx context.Context) (engine.Conn, error) {
	conn, err := d.DB.Conn(ctx)
	if err != nil {
		return nil, err
	}
	return losingConn{conn, d.replica}, nil
}

type losingConn struct {
	engine.Conn
	r *replica
}

func (c losingConn) Transact(ctx context.Context, steps, after []engine.Step) error {
	if c.r.loseCommit.Swap(false) {
		c.Kill()
		return driver.Unsure(io.ErrUnexpectedEOF)
	}
	return c.Conn.Transact(ctx, steps, after)
}

func (c losingConn) Begin(ctx context.Context, first ...engine.Step) (engine.Tx, error) {
	tx, err := c.Conn.Begin(ctx, first...)
	if err != nil {
		return nil, err
	}
	return losingTx{tx, c.r}, nil
}

type losingTx struct {
	engine.Tx
	r *replica
}

func (tx losingTx) Commit(ctx context.Context, last, after []engine.Step) error {
	err := tx.Tx.Commit(ctx, last, after)
	if err == nil && tx.r.loseReply.Swap(false) {
		return driver.Unsure(io.ErrUnexpectedEOF)
	}
	return err
}
