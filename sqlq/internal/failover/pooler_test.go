package failover

import (
	"bytes"
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/testkit/pooler"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/mysql"
	"github.com/settlemq/settle/sqlq/postgres"
)

// guideConns is the pool size of docs/production.md.
const guideConns = 3

func openPostgres(t *testing.T, dsn string, o postgres.Options) *postgres.DB {
	db, err := postgres.Open(dsn, o)
	require.NoError(t, err)
	t.Cleanup(func() { _ = db.Close() })
	return db
}

// logBuffer collects log lines.
type logBuffer struct {
	mu   sync.Mutex
	text bytes.Buffer
}

func (b *logBuffer) Write(line []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.Write(line)
}

func (b *logBuffer) String() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.String()
}

func (b *logBuffer) logger() *slog.Logger { return slog.New(slog.NewTextHandler(b, nil)) }

const replicaWarning = "reads reach a replica"

func TestLaggingStandby_LosesNoJob(t *testing.T) {
	t.Parallel()
	t.Run("imitated", func(t *testing.T) {
		t.Parallel()
		p := pooler.New(t, sqltest.NewDatabase(t, sqltest.Postgres))
		p.Lag(2 * time.Second)
		runBesideStandby(t, p.URL())
	})
	t.Run("pgpool", func(t *testing.T) {
		services.TestAll(t)
		t.Parallel()
		runBesideStandby(t, sqltest.NewDatabaseOn(t, sqltest.Postgres, services.Pgpool))
	})
}

// runBesideStandby runs jobs that outlast a check for cancellations, and end before the standby has them.
func runBesideStandby(t *testing.T, dsn string) {
	const jobs = 21
	var log logBuffer
	a := app.New(openPostgres(t, dsn, postgres.Options{}), app.Config{Logger: log.logger()})
	require.NoError(t, a.Migrate(t.Context()))
	q := a.Queue("main", jobs)
	a.Queue("other", 1)
	var runs atomic.Int64
	report.Work(a.Router, func(ctx context.Context, n int, _ *settle.Delivery) error {
		runs.Add(1)
		_, err := job.Step(ctx, "work", func(ctx context.Context) (bool, error) {
			select {
			case <-time.After(1500 * time.Millisecond):
			case <-ctx.Done():
			}
			return true, ctx.Err()
		})
		return errors.Join(err, job.SetResult(ctx, n))
	})
	background(t, a.Run)
	require.Eventually(t, func() bool { return a.Runtime.Ready() == nil }, sqltest.Deadline, 20*time.Millisecond, &log)

	var waiters sync.WaitGroup
	for n := range jobs {
		id, err := report.Enqueue(t.Context(), q, n)
		require.NoError(t, err)
		waiters.Go(func() {
			result, err := job.Wait[int](t.Context(), q, id)
			assert.NoError(t, err)
			assert.Equal(t, n, result)
		})
	}
	waiters.Wait()
	assert.EqualValues(t, jobs, runs.Load())
	assert.Equal(t, 1, strings.Count(log.String(), replicaWarning), &log)
	assert.Contains(t, log.String(), "user_redirect_preference_list")
}

// readOnlyReads answers the check for a replica like a reader behind a proxy.
type readOnlyReads struct{ engine.DB }

func (d readOnlyReads) Query(ctx context.Context, text string, args ...any) (engine.Rows, error) {
	return d.DB.Query(ctx, strings.ReplaceAll(text, "@@read_only", "'ON'"), args...)
}

func TestReplica_WarnsOnceOnMySQL(t *testing.T) {
	for _, kind := range []string{sqltest.MySQL, sqltest.MariaDB} {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			var log logBuffer
			db, err := mysql.Open(sqltest.NewDatabase(t, kind), mysql.Options{Logger: log.logger()})
			require.NoError(t, err)
			t.Cleanup(func() { _ = db.Close() })
			q := sqltest.Create(t, db.Database(), sqlq.Standard("jobs", "main"))
			require.NoError(t, sqltest.Open(t, q, settle.Registration{}).Stop(t.Context()))
			assert.Empty(t, log.String())

			proxied, err := mysql.Open(sqltest.NewDatabase(t, kind), mysql.Options{Logger: log.logger()})
			require.NoError(t, err)
			t.Cleanup(func() { _ = proxied.Close() })
			proxied.Database().DB = readOnlyReads{proxied.Database().DB}
			for _, name := range []string{"a", "b"} {
				sqltest.Open(t, sqltest.Create(t, proxied.Database(), sqlq.Standard("jobs", name)), settle.Registration{})
			}
			assert.Equal(t, 1, strings.Count(log.String(), replicaWarning), &log)
			assert.Contains(t, log.String(), "ProxySQL")
		})
	}
}

// A pool reconnects after the server has rejected a write, so a reader must not try one.
func TestReplica_LookUpStartsNoWriteOnMySQL(t *testing.T) {
	for _, kind := range []string{sqltest.MySQL, sqltest.MariaDB} {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			db, err := mysql.Open(sqltest.NewDatabase(t, kind), mysql.Options{})
			require.NoError(t, err)
			t.Cleanup(func() { _ = db.Close() })
			q := sqltest.Create(t, db.Database(), sqlq.Jobs("jobs", "main"))
			_, err = q.Get(t.Context(), "1")
			require.ErrorIs(t, err, sqlq.ErrNotFound)
			assert.NotContains(t, err.Error(), "replica")

			db.Database().DB = dropsWriters{readOnlyReads{db.Database().DB}}
			_, err = q.Get(t.Context(), "1")
			assert.ErrorIs(t, err, sqlq.ErrNotFound)
			assert.ErrorContains(t, err, "replica")
		})
	}
}

func TestControl_PrivilegedUserEditsOnAReadOnlyMySQL(t *testing.T) {
	t.Parallel()
	db, err := mysql.Open(sqltest.NewDatabase(t, sqltest.MySQL), mysql.Options{})
	require.NoError(t, err)
	t.Cleanup(func() { _ = db.Close() })
	db.Database().DB = readOnlyReads{db.Database().DB}
	ctl := control.New(db, control.Options{Logger: sqltest.Quiet})
	require.NoError(t, ctl.CreateTable(t.Context()))
	require.NoError(t, ctl.Pause(t.Context(), "jobs/main"))
	assert.NoError(t, ctl.Pause(t.Context(), "jobs/main"), "it changes nothing")
}

// dropsWriters fails a transaction as the driver does on a read-only server, with rejectReadOnly.
type dropsWriters struct{ engine.DB }

func (dropsWriters) Batch(context.Context, []engine.Step) error { return driver.ErrBadConn }

// onStandby sends every transaction that needs the primary to a standby, as PgCat can.
type onStandby struct {
	engine.DB
	left *atomic.Int64 // such transactions
}

func (d onStandby) Batch(ctx context.Context, steps []engine.Step) error {
	if strings.Contains(steps[0].SQL, "pg_is_in_recovery()") && d.left.Add(-1) >= 0 {
		steps[0].SQL = "SELECT true"
	}
	return d.DB.Batch(ctx, steps)
}

func TestStandby_LeavesAMissingRowUnknown(t *testing.T) {
	t.Parallel()
	r := newReplica(t, sqltest.Postgres)
	var standbys atomic.Int64
	r.Database().DB = onStandby{r.Database().DB, &standbys}
	q, _ := r.queue(sqltest.In(sqlq.Jobs("jobs", "main"), longLease))
	r.freeze()
	id, err := report.Enqueue(t.Context(), q, 7)
	require.NoError(t, err)

	standbys.Store(1 << 30)
	_, err = q.Get(t.Context(), id)
	assert.ErrorIs(t, err, sqlq.ErrNotFound, "a pool may have only a replica")
	assert.ErrorContains(t, err, "replica")

	c := sqltest.Open(t, q, settle.Registration{})
	d := sqltest.Receive(t, c, 1)[0]
	r.awaitReads(2)
	require.NoError(t, sqltest.Settle(c, d, sqltest.Ack))

	standbys.Store(2)
	_, err = job.Wait[struct{}](t.Context(), q, id)
	assert.NoError(t, err)
}

func TestPooler_LostServerLeavesTheCommitUncertain(t *testing.T) {
	for name, code := range map[string]string{"PgCat": "58000", "Supavisor": "XX000"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			p := pooler.New(t, sqltest.NewDatabase(t, sqltest.Postgres))
			db := openPostgres(t, p.URL(), postgres.Options{}).Database()
			q := sqltest.Create(t, db, sqlq.Standard("jobs", "main"))
			p.LoseServerAfterCommit(code)
			assert.ErrorIs(t, q.Publish(t.Context(), settle.Message{}), settle.ErrUnconfirmed)
			assert.Equal(t, 1, sqltest.One[int](t, db, "SELECT count(*) FROM jobs"))

			sqltest.Exec(t, db, "CREATE FUNCTION reject() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN RAISE 'no' USING ERRCODE = '"+code+"'; END$$")
			sqltest.Exec(t, db, "CREATE CONSTRAINT TRIGGER late AFTER INSERT ON jobs INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION reject()")
			err := q.Publish(t.Context(), settle.Message{})
			require.Error(t, err)
			assert.NotErrorIs(t, err, settle.ErrUnconfirmed, "an ERROR at the commit")

			p.RejectLogins(code, "no server")
			err = openPostgres(t, p.URL(), postgres.Options{}).Queue(q.Table()).Publish(t.Context(), settle.Message{})
			require.Error(t, err)
			assert.NotErrorIs(t, err, settle.ErrUnconfirmed, "a failed login")
		})
	}
}

func TestPooler_IgnoredCancellationRepeatsNoJob(t *testing.T) {
	t.Parallel()
	dsn := sqltest.NewDatabase(t, sqltest.Postgres)
	p := pooler.New(t, dsn)
	p.IgnoreCancels()
	admin := openPostgres(t, dsn, postgres.Options{})
	db := openPostgres(t, p.URL(), postgres.Options{MaxConns: guideConns})
	q := sqltest.Create(t, db.Database(), sqltest.In(sqlq.Standard("jobs", "main"), longLease))
	sqltest.Publish(t, q, "locked", "b", "c")
	c := sqltest.Open(t, q, settle.Registration{Workers: 3})
	ds := sqltest.Receive(t, c, 3)
	require.Len(t, ds, 3)
	locker, err := admin.Pool().Begin(t.Context())
	require.NoError(t, err)
	defer locker.Rollback(context.Background())
	var lockerID int
	require.NoError(t, locker.QueryRow(t.Context(), "SELECT pg_backend_pid() FROM jobs WHERE id = "+ds[0].ID+" FOR UPDATE").Scan(&lockerID))
	const blocked = "SELECT count(*) FROM pg_stat_activity WHERE $1 = ANY(pg_blocking_pids(pid))"

	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() {
		_, err := db.Database().DB.Exec(ctx, "SELECT 1 FROM jobs FOR UPDATE")
		ended <- err
	}()
	sqltest.Eventually(t, admin.Database(), 1, blocked, lockerID)
	cancel()
	require.Error(t, receive(t, ended))

	for range guideConns { // none of these tries may need a cancel request
		assert.ErrorContains(t, sqltest.SettleOnce(c, sqltest.Ack, ds[0])[0], "locked by another session")
	}
	assert.Equal(t, []error{nil, nil}, sqltest.SettleOnce(c, sqltest.Ack, ds[1:]...))
	assert.Equal(t, 1, sqltest.One[int](t, admin.Database(), blocked, lockerID), "the sessions that stay blocked")
}

func TestPooler_ClientLimitIsAConnectionLimit(t *testing.T) {
	t.Parallel()
	p := pooler.New(t, sqltest.NewDatabase(t, sqltest.Postgres))
	table := sqltest.Create(t, openPostgres(t, p.URL(), postgres.Options{}).Database(), sqlq.Standard("jobs", "main")).Table()
	open := func() error {
		_, err := openPostgres(t, p.URL(), postgres.Options{}).Queue(table).Open(t.Context(), sqltest.Registration(settle.Registration{}))
		return err
	}
	p.RejectLogins("XX000", "Tenant or user not found")
	err := open()
	require.Error(t, err)
	assert.NotErrorAs(t, err, new(*settle.ConfigError))

	p.RejectLogins("XX000", "(EMAXCONNSESSION) max clients reached in session mode")
	config, ok := errors.AsType[*settle.ConfigError](open())
	require.True(t, ok)
	assert.True(t, config.Transient)
	assert.Contains(t, config.Fix, "pooler's pool size")
}

func TestLaxMode_ErrorHasAWorkingParameter(t *testing.T) {
	for _, kind := range []string{sqltest.MySQL, sqltest.MariaDB} {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			dsn := sqltest.NewDatabase(t, kind)
			open := func(parameter string) (*mysql.DB, error) {
				pool, err := sql.Open("mysql", dsn+"?"+parameter)
				require.NoError(t, err)
				t.Cleanup(func() { _ = pool.Close() })
				db, err := mysql.Wrap(pool, mysql.Options{Logger: sqltest.Quiet})
				require.NoError(t, err)
				t.Cleanup(func() { _ = db.Close() })
				_, err = db.Database().CheckPool(t.Context(), "test")
				return db, err
			}
			_, err := open("sql_mode=%27NO_ENGINE_SUBSTITUTION%27") // the default of RDS
			config, ok := errors.AsType[*settle.ConfigError](err)
			require.True(t, ok, err)
			db, err := open(config.Fix[strings.LastIndex(config.Fix, "sql_mode="):])
			require.NoError(t, err)
			assert.Equal(t, "STRICT_TRANS_TABLES,NO_ENGINE_SUBSTITUTION", sqltest.One[string](t, db.Database(), "SELECT @@sql_mode"))
		})
	}
}
