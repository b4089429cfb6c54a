package postgres

import (
	"context"
	"errors"
	"fmt"
	"runtime/debug"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/batch"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/inbox"
	"github.com/settlemq/settle/sqlq/outbox"
	"github.com/settlemq/settle/sqlq/schedule"
)

var tenantJob = job.Define[string]("tenant job")

// tenantSite is one tenant of a pool. Its schema has a table named entries.
type tenantSite struct {
	name  string
	ctx   context.Context
	db    *DB
	admin *DB // works without a tenant
}

// strictTenants returns two tenants of a pool that fails the test if a context names no tenant. current
// maps each tenant that the pool accepts to its role.
func strictTenants(t *testing.T, shareDB bool, o Options) (sites []tenantSite, current *sync.Map) {
	h := newHome(t, services.Postgres)
	admin := h.open(t, Options{})
	other := h.schema + "_b"
	sqltest.Exec(t, &admin.db, "CREATE SCHEMA "+other)
	t.Cleanup(func() { sqltest.Exec(t, &admin.db, "DROP SCHEMA "+other+" CASCADE") })
	config, err := pgxpool.ParseConfig(h.url)
	require.NoError(t, err)
	config.MaxConns = 16
	current = new(sync.Map)
	var report sync.Once
	config.PrepareConn = func(ctx context.Context, c *pgx.Conn) (bool, error) {
		name, _ := ctx.Value(searchPathKey{}).(string)
		role, known := current.Load(name)
		if name == "" {
			report.Do(func() { t.Errorf("a connection was acquired without a tenant:\n%s", debug.Stack()) })
		}
		if !known {
			return true, errors.New("unknown tenant")
		}
		_, err := c.Exec(ctx, "SELECT set_config('search_path', $1, false), set_config('role', $2, false)", name, role)
		return true, err
	}
	pool, err := pgxpool.NewWithConfig(t.Context(), config)
	require.NoError(t, err)
	t.Cleanup(pool.Close)
	var db *DB
	for _, name := range []string{h.schema, other} {
		if db == nil || !shareDB {
			wrapped, err := Wrap(pool, o)
			require.NoError(t, err)
			t.Cleanup(func() { assert.NoError(t, wrapped.Close()) })
			db = wrapped
		}
		current.Store(name, "none")
		sqltest.Exec(t, &admin.db, "CREATE TABLE "+name+".entries (tenant text)")
		sites = append(sites, tenantSite{name, context.WithValue(t.Context(), searchPathKey{}, name), db, admin})
	}
	return sites, current
}

// run runs rt for the tenant until stop is called or the test ends.
func (s tenantSite) run(t *testing.T, rt *settle.Runtime) (stop func()) {
	ctx, cancel := context.WithCancel(s.ctx)
	rt.Logger = sqltest.Quiet
	result := make(chan error, 1)
	go func() { result <- rt.Run(ctx) }()
	stop = sync.OnceFunc(func() {
		cancel()
		assert.NoError(t, <-result)
	})
	t.Cleanup(stop)
	return stop
}

func (s tenantSite) insert(ctx context.Context, tx pgx.Tx) (bool, error) {
	_, err := tx.Exec(ctx, "INSERT INTO entries VALUES ($1)", s.name)
	return true, err
}

func (s tenantSite) handle(ctx context.Context, tx pgx.Tx, _ *settle.Delivery) settle.Outcome {
	_, err := s.insert(ctx, tx)
	return settle.Backoff{}.Outcome(1, err)
}

// await waits for a query to return true. %s stands for the tenant's schema.
func (s tenantSite) await(t *testing.T, query string) {
	t.Helper()
	sqltest.Eventually(t, &s.admin.db, true, fmt.Sprintf(query, s.name))
}

func (s tenantSite) awaitEntries(t *testing.T, n int) {
	t.Helper()
	sqltest.Eventually(t, &s.admin.db, n, "SELECT count(*) FROM "+s.name+".entries WHERE tenant = $1", s.name)
}

func (s tenantSite) queue(t *testing.T, table sqlq.Table) *Queue {
	q := s.db.Queue(table)
	require.NoError(t, q.CreateTable(s.ctx))
	return q
}

// eachWrapping runs a test with one DB for both tenants, and with one DB each.
func eachWrapping(t *testing.T, test func(*testing.T, []tenantSite)) {
	t.Parallel()
	for name, shareDB := range map[string]bool{"shared DB": true, "separate DBs": false} {
		t.Run(name, func(t *testing.T) {
			if !shareDB {
				services.Extended(t)
			}
			sites, _ := strictTenants(t, shareDB, Options{Poll: 50 * time.Millisecond})
			test(t, sites)
		})
	}
}

func TestTenantRuntime_HandleTxWritesToItsTenant(t *testing.T) {
	eachWrapping(t, func(t *testing.T, sites []tenantSite) {
		for _, s := range sites {
			rt := new(settle.Runtime)
			for i, form := range forms() {
				q := s.queue(t, sqltest.In(sqlq.Standard(fmt.Sprint("jobs", i), "main"), form))
				require.NoError(t, q.Publish(s.ctx, make([]settle.Message, 5)...))
				HandleTx(rt, q, s.handle, settle.Options{Workers: 2})
			}
			s.run(t, rt)
		}
		for _, s := range sites {
			s.awaitEntries(t, 5*len(forms()))
		}
	})
}

// A job runs until it is cancelled, so that progress, renewals and the checks for cancellation occur.
// Its message passes through an outbox, a relay and an inbox.
func TestTenantRuntime_StepsAndServicesKeepTheirTenant(t *testing.T) {
	services.Extended(t)
	eachWrapping(t, func(t *testing.T, sites []tenantSite) {
		table := sqlq.Jobs("jobs", "main")
		table.Form = sqlq.Lease{For: 4 * time.Second}
		for _, s := range sites {
			jobs := s.queue(t, table)
			events := s.queue(t, sqlq.Standard("events", "main"))
			box := outbox.New(s.db, outbox.Standard("outbox"), outbox.Options{})
			marks := inbox.New(s.db, inbox.Options{Table: "inbox", Consumer: "test", Keep: time.Hour})
			limits := control.New(s.db, control.Options{})
			batches := batch.New(jobs, batch.Options{})
			scheduler := &schedule.Scheduler{DB: s.db, Entries: []schedule.Entry{{
				Name: "tick", When: schedule.Every(time.Second), To: s.db.Queue(sqlq.Standard("events", "ticks")),
				Message: func(time.Time) settle.Message { return settle.Message{} },
			}}}
			for _, create := range []func(context.Context) error{box.CreateTable, marks.CreateTable, limits.CreateTable, batches.CreateTable, scheduler.CreateTable} {
				require.NoError(t, create(s.ctx))
			}
			require.NoError(t, limits.SetLimit(s.ctx, "jobs/main", control.Limit{Concurrency: 2}))
			router := job.NewRouter()
			tenantJob.Work(router, func(ctx context.Context, _ string, _ *settle.Delivery) error {
				_, err := job.StepTx(ctx, s.db, "insert", func(ctx context.Context, tx pgx.Tx) (bool, error) {
					if err := box.Record(ctx, Tx(tx), settle.Message{}); err != nil {
						return false, err
					}
					return s.insert(ctx, tx)
				})
				if err := errors.Join(err, job.SetProgress(ctx, 1, 2, "")); err != nil {
					return err
				}
				<-ctx.Done()
				return context.Cause(ctx)
			})
			_, err := tenantJob.Enqueue(s.ctx, jobs, "", job.UniqueWhileWaiting("key"))
			require.NoError(t, err)
			rt := &settle.Runtime{Control: limits}
			rt.Handle(jobs, router.Handler(), settle.Options{})
			marks.Handle(rt, events, s.handle, settle.Options{Middleware: []settle.Middleware{box.Middleware()}})
			rt.Add(&outbox.Relay{Box: box, Done: outbox.OnMark, Publisher: events}, batches, scheduler, jobs.Retention(sqlq.Retention{KeepProcessed: time.Hour}))
			s.run(t, rt)
		}
		for _, s := range sites {
			s.awaitEntries(t, 2)
		}
		for _, s := range sites {
			leased := sqltest.One[string](t, &s.admin.db, "SELECT COALESCE(max(locked_until), now())::text FROM "+s.name+".jobs")
			s.await(t, "SELECT progress IS NOT NULL AND locked_until > '"+leased+"' FROM %s.jobs WHERE id = 1")
			s.await(t, "SELECT count(*) > 0 FROM %s.events WHERE queue = 'ticks'")
			require.NoError(t, s.db.Queue(table).Cancel(s.ctx, "1"))
		}
	})
}

// The rows are inserted by SQL, so only a poll finds them.
func TestTenantRuntime_PollsATableThatTenantsShare(t *testing.T) {
	t.Parallel()
	for _, rowSecurity := range []bool{false, true} {
		t.Run(fmt.Sprint("row security ", rowSecurity), func(t *testing.T) {
			sites, current := strictTenants(t, true, Options{Poll: 20 * time.Millisecond})
			admin := sites[0].admin
			table := sqlq.Standard("jobs", "main")
			table.Schema = sites[0].name
			newQueue(t, admin, table)
			role := unprivilegedRole(t, admin)
			sqltest.Exec(t, &admin.db, "GRANT pg_read_all_data, pg_write_all_data TO "+role)
			if rowSecurity {
				sqltest.Exec(t, &admin.db, "ALTER TABLE jobs ENABLE ROW LEVEL SECURITY; CREATE POLICY own ON jobs USING (queue = current_schema())")
			}
			for _, s := range sites {
				current.Store(s.name, role)
				table.GroupValue = s.name
				rt := new(settle.Runtime)
				sub := HandleTx(rt, s.db.Queue(table), s.handle, settle.Options{})
				s.run(t, rt)
				require.NoError(t, sub.WaitOpen(s.ctx))
			}
			for round := range 3 {
				for _, s := range sites {
					sqltest.Exec(t, &admin.db, "INSERT INTO jobs (queue, payload) VALUES ($1, '')", s.name)
					s.awaitEntries(t, round+1)
				}
			}
		})
	}
}

func TestTenantRuntime_SharedControlOutlivesItsFirstTenant(t *testing.T) {
	t.Parallel()
	sites, current := strictTenants(t, true, Options{})
	options := control.Options{Schema: sites[0].name}
	operator := control.New(sites[0].admin, options)
	require.NoError(t, operator.CreateTable(t.Context()))
	shared := control.New(sites[0].db, options)
	var stops []func()
	var sub *settle.Subscription
	for _, s := range sites {
		rt := &settle.Runtime{Control: shared}
		sub = HandleTx(rt, s.queue(t, sqlq.Standard("jobs", "main")), s.handle, settle.Options{})
		stops = append(stops, s.run(t, rt))
		require.NoError(t, sub.WaitOpen(s.ctx))
	}
	stops[0]()
	current.Delete(sites[0].name)
	require.NoError(t, operator.Pause(t.Context(), "jobs/main"))
	require.Eventually(t, func() bool { return sub.Status().SharedPause }, deadline, 5*time.Millisecond)
}

func TestTenantRuntime_MiddlewareMaySelectAnotherTenant(t *testing.T) {
	t.Parallel()
	db, tenants := tenantPool(t)
	var sites []tenantSite
	for name, ctx := range tenants {
		sqltest.Exec(t, &db.db, "CREATE TABLE "+name+".entries (tenant text)")
		sites = append(sites, tenantSite{name, ctx, db, db})
	}
	owner := sites[0]
	target := sites[1]
	q := owner.queue(t, sqlq.Jobs("jobs", "main"))
	_, err := tenantJob.Enqueue(owner.ctx, q, "")
	require.NoError(t, err)
	router := job.NewRouter()
	tenantJob.Work(router, func(ctx context.Context, _ string, _ *settle.Delivery) error {
		_, err := job.StepTx(ctx, target.db, "insert", target.insert)
		return err
	})
	rt := &settle.Runtime{Middleware: []settle.Middleware{func(next settle.Handler) settle.Handler {
		return func(ctx context.Context, d *settle.Delivery) settle.Outcome {
			return next(context.WithValue(ctx, searchPathKey{}, target.name), d)
		}
	}}}
	rt.Handle(q, router.Handler(), settle.Options{})
	owner.run(t, rt)
	target.awaitEntries(t, 1)
}

func TestTenantRuntime_NotifiesWithATenant(t *testing.T) {
	t.Parallel()
	sites, _ := strictTenants(t, true, Options{Notify: true})
	s := sites[0]
	q := s.queue(t, sqlq.Standard("jobs", "main"))
	rt := new(settle.Runtime)
	sub := HandleTx(rt, q, s.handle, settle.Options{})
	s.run(t, rt)
	require.NoError(t, sub.WaitOpen(s.ctx))
	listener, err := s.admin.Pool().Acquire(t.Context())
	require.NoError(t, err)
	defer listener.Release()
	_, err = listener.Exec(t.Context(), "LISTEN "+quote(q.Channel()))
	require.NoError(t, err)
	require.NoError(t, q.Publish(s.ctx, settle.Message{}))
	waiting, cancel := context.WithTimeout(t.Context(), deadline)
	defer cancel()
	_, err = listener.Conn().WaitForNotification(waiting)
	assert.NoError(t, err)
}
