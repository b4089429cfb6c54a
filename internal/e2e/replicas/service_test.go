// Package replicas counts the connections and queries of several replicas of the service in
// docs/production.md.
package replicas

import (
	"context"
	"crypto/rand"
	"database/sql"
	"fmt"
	"log/slog"
	"net/url"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	mysqldriver "github.com/go-sql-driver/mysql"
	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	sdkmetric "go.opentelemetry.io/otel/sdk/metric"
	"go.opentelemetry.io/otel/sdk/metric/metricdata"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/testkit/faults"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/settleotel"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/mysql"
	"github.com/settlemq/settle/sqlq/postgres"
	"github.com/settlemq/settle/sqlq/schedule"
)

const (
	roundTrip = 2500 * time.Microsecond
	// defaultLimit is PostgreSQL's default max_connections, less those that it reserves for superusers.
	defaultLimit      = 97
	defaultMySQLLimit = 151
	patience          = 3 * time.Minute
)

var (
	queueNames = []string{"emails", "images", "invoices", "reports", "webhooks"}
	welcome    = job.Define[int]("email.welcome")
	digest     = job.Define[struct{}]("email.digest")
	silent     = slog.New(slog.DiscardHandler)
)

// service is the database of the replicas, and the proxy through which they reach it.
type service struct {
	t        *testing.T
	kind     string
	ownerDSN string       // does not pass the proxy
	dsn      string       // of the replicas
	line     *faults.Line // nil on the fake clock
	handled  atomic.Int64
}

// newDirectService creates a database. The replicas' account may open limit connections, or any number if that is -1.
// The replicas have neither a proxy nor a listener, whose reads would stop a fake clock.
func newDirectService(t *testing.T, kind string, limit int) *service {
	s := &service{t: t, kind: kind, ownerDSN: sqltest.NewDatabase(t, kind)}
	s.dsn = s.ownerDSN
	if kind == sqltest.Postgres {
		s.dsn = s.limitedAccount(limit)
	} else if limit >= 0 {
		s.dsn = s.limitedMySQLAccount(limit)
	}
	return s
}

// newService is like newDirectService, but the replicas connect through a proxy and use Notify.
func newService(t *testing.T, kind string, limit int) *service {
	s := newDirectService(t, kind, limit)
	s.line = faults.Proxy(t, s.dsn)
	s.line.Delay(roundTrip / 2)
	s.dsn = s.line.URL()
	return s
}

// sessions returns how many connections the server has from the replicas of a direct service.
func (s *service) sessions() (n int) {
	if s.kind == sqltest.Postgres {
		dsn, err := url.Parse(s.dsn)
		require.NoError(s.t, err)
		const query = "SELECT count(*) FROM pg_stat_activity WHERE usename = $1"
		require.NoError(s.t, s.connectAsOwner().QueryRow(s.t.Context(), query, dsn.User.Username()).Scan(&n))
		return n
	}
	owner, err := sql.Open("mysql", s.ownerDSN)
	require.NoError(s.t, err)
	defer owner.Close()
	const query = "SELECT COUNT(*) FROM information_schema.PROCESSLIST WHERE DB = DATABASE() AND ID <> CONNECTION_ID()"
	require.NoError(s.t, owner.QueryRowContext(s.t.Context(), query).Scan(&n))
	return n
}

// limitedAccount creates an account with a connection limit, and returns its DSN.
func (s *service) limitedAccount(limit int) string {
	dsn, err := url.Parse(s.ownerDSN)
	require.NoError(s.t, err)
	role := "replicas_" + strings.ToLower(rand.Text())
	owner := s.connectAsOwner()
	exec := func(text string, args ...any) {
		_, err := owner.Exec(context.Background(), fmt.Sprintf(text, args...))
		require.NoError(s.t, err)
	}
	exec("CREATE ROLE %s LOGIN PASSWORD 'settle' CONNECTION LIMIT %d", role, limit)
	s.t.Cleanup(func() { exec("DROP OWNED BY %s CASCADE; DROP ROLE %[1]s", role) })
	exec("GRANT ALL ON SCHEMA %s TO %s", dsn.Query().Get("search_path"), role)
	dsn.User = url.UserPassword(role, "settle")
	return dsn.String()
}

func (s *service) limitedMySQLAccount(limit int) string {
	config, err := mysqldriver.ParseDSN(s.ownerDSN)
	require.NoError(s.t, err)
	// Some hosts name accounts by email address.
	config.User, config.Passwd = "app@"+strings.ToLower(rand.Text()), "settle"
	owner, err := sql.Open("mysql", s.ownerDSN)
	require.NoError(s.t, err)
	s.t.Cleanup(func() { assert.NoError(s.t, owner.Close()) })
	exec := func(text string, args ...any) {
		_, err := owner.Exec(fmt.Sprintf(text, args...))
		require.NoError(s.t, err)
	}
	exec("CREATE USER '%s' IDENTIFIED BY 'settle' WITH MAX_USER_CONNECTIONS %d", config.User, limit)
	s.t.Cleanup(func() { exec("DROP USER '%s'", config.User) })
	exec("GRANT ALL ON %s.* TO '%s'", config.DBName, config.User)
	return config.FormatDSN()
}

func (s *service) connectAsOwner() *pgx.Conn {
	owner, err := pgx.Connect(s.t.Context(), s.ownerDSN)
	require.NoError(s.t, err)
	s.t.Cleanup(func() { assert.NoError(s.t, owner.Close(context.Background())) })
	return owner
}

// replica is an app with pools of its own.
type replica struct {
	runtime *settle.Runtime
	metrics *sdkmetric.ManualReader
	migrate func(context.Context) error // also sets the shared limit
	run     func(context.Context) error
	signUp  func(ctx context.Context, n int) error // enqueues a job in an application's transaction
}

// newReplicas returns replicas that have not connected yet.
func (s *service) newReplicas(n int) []*replica {
	all := make([]*replica, n)
	for i := range all {
		if s.kind == sqltest.Postgres {
			all[i] = s.newPostgresReplica()
		} else {
			all[i] = s.newMySQLReplica()
		}
	}
	return all
}

func (s *service) newPostgresReplica() *replica {
	db, err := postgres.Open(s.dsn, postgres.Options{Notify: s.line != nil, Logger: silent})
	require.NoError(s.t, err)
	s.t.Cleanup(func() { assert.NoError(s.t, db.Close()) })
	r, queues := newReplica(s, db)
	r.signUp = func(ctx context.Context, n int) error {
		return pgx.BeginFunc(ctx, db.Pool(), func(tx pgx.Tx) error {
			_, err := welcome.Enqueue(ctx, queues[n%len(queues)].In(tx), n)
			return err
		})
	}
	return r
}

func (s *service) newMySQLReplica() *replica {
	db, err := mysql.Open(s.dsn, mysql.Options{Logger: silent})
	require.NoError(s.t, err)
	s.t.Cleanup(func() { assert.NoError(s.t, db.Close()) })
	r, queues := newReplica(s, db)
	r.signUp = func(ctx context.Context, n int) error {
		tx, err := db.SQL().BeginTx(ctx, nil)
		if err != nil {
			return err
		}
		defer tx.Rollback()
		if _, err := welcome.Enqueue(ctx, queues[n%len(queues)].In(tx), n); err != nil {
			return err
		}
		return tx.Commit()
	}
	return r
}

func newReplica[Q app.Queue](s *service, db app.DB[Q]) (r *replica, queues []Q) {
	r = &replica{metrics: sdkmetric.NewManualReader()}
	tel, err := settleotel.New(settleotel.Config{MeterProvider: sdkmetric.NewMeterProvider(sdkmetric.WithReader(r.metrics))})
	require.NoError(s.t, err)
	a := app.New(db, app.Config{TablePrefix: "shop_", Telemetry: tel, KeepDead: 30 * 24 * time.Hour, Logger: silent})
	a.Runtime.StartTimeout = patience
	for _, name := range queueNames {
		queues = append(queues, a.Queue(name, 8))
	}
	welcome.Work(a.Router, func(context.Context, int, *settle.Delivery) error {
		s.handled.Add(1)
		return nil
	})
	digest.Work(a.Router, func(context.Context, struct{}, *settle.Delivery) error { return nil })
	a.Schedule("digest", schedule.Cron("0 7 * * *", "UTC"), queues[0], digest.Periodic(nil))
	r.runtime = a.Runtime
	r.run = a.Run
	r.migrate = func(ctx context.Context) error {
		if err := a.Migrate(ctx); err != nil {
			return err
		}
		return a.Control.SetDefaultLimit(ctx, control.NameOf(queues[0]), control.Limit{Rate: 50})
	}
	return r, queues
}

// start starts the replicas concurrently, and stops them when the test ends. Each calls serve, if that
// is not nil, at the point where the service begins to accept requests.
func (s *service) start(replicas []*replica, serve func(*replica)) {
	var running sync.WaitGroup
	s.t.Cleanup(running.Wait)
	for _, r := range replicas {
		running.Go(func() {
			if !assert.NoError(s.t, r.migrate(s.t.Context())) {
				return
			}
			if serve != nil {
				serve(r)
			}
			assert.NoError(s.t, r.run(s.t.Context()))
		})
	}
}

// await waits for a condition. It also ends the test if another goroutine has failed it.
func (s *service) await(what string, holds func() bool) {
	s.t.Helper()
	require.Eventually(s.t, func() bool { return s.t.Failed() || holds() }, patience, 10*time.Millisecond, what)
	if s.t.Failed() {
		s.t.FailNow()
	}
}

// awaitReady waits until the replicas are ready, and then scrapes their metrics.
func (s *service) awaitReady(replicas []*replica) {
	s.t.Helper()
	for _, r := range replicas {
		s.await("the replica is ready", func() bool { return r.runtime.Ready() == nil })
		s.scrape(r)
	}
}

func (s *service) scrape(r *replica) (all metricdata.ResourceMetrics) {
	require.NoError(s.t, r.metrics.Collect(s.t.Context(), &all))
	return all
}
