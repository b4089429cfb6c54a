package schedule

import (
	"context"
	"database/sql"
	sqldriver "database/sql/driver"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	mysqldriver "github.com/go-sql-driver/mysql"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/mysql"
)

var storeServers = []string{sqltest.Postgres, sqltest.MySQL, sqltest.MariaDB}

// hourlyList returns hourly schedules whose jobs have one argument.
func hourlyList(argument string, names ...string) (list []Stored) {
	for _, name := range names {
		list = append(list, Stored{Name: name, When: Every(time.Hour), Job: storedReport.Template(argument)})
	}
	return list
}

func numberedNames(prefix string, from, to int) (names []string) {
	for i := from; i < to; i++ {
		names = append(names, fmt.Sprintf("%s%05d", prefix, i))
	}
	return names
}

// arguments returns the argument of every row by its name, including placeholders.
func (p *storeProcess) arguments() map[string]string {
	p.t.Helper()
	rows, err := p.db.SQL().Query("SELECT schedule_name, job_body FROM stored_schedules")
	require.NoError(p.t, err)
	defer rows.Close()
	all := make(map[string]string)
	for rows.Next() {
		var name, body []byte
		require.NoError(p.t, rows.Scan(&name, &body))
		all[string(name)] = strings.Trim(string(body), `"`)
	}
	require.NoError(p.t, rows.Err())
	return all
}

func argumentsOf(argument string, names ...string) map[string]string {
	all := make(map[string]string)
	for _, name := range names {
		all[name] = argument
	}
	return all
}

// bothWays calls change with the store itself, and then in a transaction that commits.
func (p *storeProcess) bothWays(prepare func(), change func(*Store), check func()) {
	prepare()
	change(p.Store)
	check()
	prepare()
	tx, in := p.begin()
	change(in)
	require.NoError(p.t, tx.Commit())
	check()
}

func TestStoreSync_ChangesOnlyALiteralPrefix(t *testing.T) {
	names := []string{"A", "a", "a ", "a%", "a%b", `a\`, `a\%`, "a_", "a_b", "a~", "a€", "a€b", "a₭", "a\ud7ff", "a\ue000", "a\U0010ffff", "a\U0010ffffb", "b", "\U0010ffff"}
	eachStore(t, func(t *testing.T, p *storeProcess) {
		for _, prefix := range []string{"", "a", "a%", "a_", `a\`, "a€", "a\ud7ff", "a\U0010ffff", "\U0010ffff", "c", strings.Repeat("a", maxName-1)} {
			for _, listed := range [][]string{nil, {prefix + "b", prefix + "c"}, {prefix}} {
				if slices.Contains(listed, "") {
					continue
				}
				want := argumentsOf("old", slices.DeleteFunc(slices.Clone(names), func(name string) bool { return strings.HasPrefix(name, prefix) })...)
				for _, name := range listed {
					want[name] = "new"
				}
				p.bothWays(
					func() { require.NoError(t, p.Sync(t.Context(), "", hourlyList("old", names...))) },
					func(s *Store) { require.NoError(t, s.Sync(t.Context(), prefix, hourlyList("new", listed...))) },
					func() { require.Equal(t, want, p.arguments(), "prefix %q", prefix) })
			}
		}
	})
}

func TestStoreSync_KeepsPausesAndDueInstants(t *testing.T) {
	eachStoreOnFakeClock(t, func(t *testing.T, p *storeProcess) {
		start := time.Now()
		list := hourlyList("old", "due", "paused", "pausing")
		require.NoError(t, p.Sync(t.Context(), "", list))
		require.NoError(t, p.Pause(t.Context(), "paused"))
		time.Sleep(90 * time.Minute)
		list = append(hourlyList("new", "due", "paused", "new"), list[2])
		list[0].When = Every(24 * time.Hour)
		list[2].Paused = true
		list[3].Paused = true
		require.NoError(t, p.Sync(t.Context(), "", list))
		assert.WithinDuration(t, start.Add(time.Hour), p.get("due").Next, 0)
		for _, name := range []string{"paused", "pausing", "new"} {
			assert.True(t, p.get(name).Paused, name)
		}
	}, sqltest.SQLite)
}

func TestStoreSync_WritesNoUnchangedRow(t *testing.T) {
	eachStore(t, func(t *testing.T, p *storeProcess) {
		db := p.db.Database()
		list := hourlyList("x", "a/failing", "a/paused", "a/plain")
		require.NoError(t, p.Sync(t.Context(), "a/", list))
		require.NoError(t, p.Pause(t.Context(), "a/paused"))
		sqltest.Exec(t, db, "UPDATE stored_schedules SET failing = 1, failures = 3, last_error = 'x' WHERE schedule_name = 'a/failing'")
		sqltest.Exec(t, db, "CREATE TABLE writes (name text)")
		for change, row := range map[string]string{"INSERT": "new", "UPDATE": "old", "DELETE": "old"} {
			sqltest.Exec(t, db, fmt.Sprintf("CREATE TRIGGER on_%s AFTER %[1]s ON stored_schedules BEGIN INSERT INTO writes VALUES (%s.schedule_name); END", change, row))
		}
		p.bothWays(func() {}, func(s *Store) { require.NoError(t, s.Sync(t.Context(), "a/", list)) },
			func() { assert.Zero(t, sqltest.One[int](t, db, "SELECT count(*) FROM writes")) })
		require.NoError(t, p.Sync(t.Context(), "a/", append(list, hourlyList("x", "a/new")...)))
		assert.Equal(t, "a/new", sqltest.One[string](t, db, "SELECT group_concat(name) FROM writes WHERE name <> 'a/'"))
	}, sqltest.SQLite)
}

func TestStoreSync_ChangesNothingIfAScheduleIsInvalid(t *testing.T) {
	backlog := Stored{Name: "a/z", When: Every(time.Second), Missed: MissedAll, Job: storedReport.Template("old")}
	retimed := backlog
	retimed.When = Every(time.Minute)
	eachStoreOnFakeClock(t, func(t *testing.T, p *storeProcess) {
		require.NoError(t, p.Sync(t.Context(), "a/", append(hourlyList("old", "a/1", "a/2"), backlog)))
		time.Sleep(2 * maxKept * time.Second)
		p.bothWays(func() {}, func(s *Store) {
			for want, last := range map[string]Stored{
				`"b/1": the name does not begin with the prefix`: hourlyList("new", "b/1")[0],
				`"a/1": the name occurs twice`:                   hourlyList("new", "a/1")[0],
				`"a/4": `:                                        {Name: "a/4", When: Cron("61 * * * *", ""), Job: backlog.Job},
				`"a/z": more than 1000 missed instants`:          retimed,
			} {
				err := s.Sync(t.Context(), "a/", append(hourlyList("new", "a/1", "a/3"), last))
				assert.ErrorContains(t, err, want)
				assert.True(t, settle.IsPermanent(err), want)
			}
			for _, prefix := range []string{"\xff", "a\x00", strings.Repeat("a", maxName)} {
				assert.ErrorContains(t, s.Sync(t.Context(), prefix, nil), "invalid prefix")
			}
		}, func() { assert.Equal(t, argumentsOf("old", "a/1", "a/2", "a/z"), p.arguments()) })
	})
}

// eachStoreWithAppPool is like eachStore. begin begins a transaction with the server's own defaults, such as
// REPEATABLE READ and a long lock timeout on MySQL, and takes its snapshot.
func eachStoreWithAppPool(t *testing.T, test func(t *testing.T, p *storeProcess, begin func() (*sql.Tx, *Store)), kinds ...string) {
	eachStoreKind(t, func(t *testing.T, kind string) {
		dsn := sqltest.NewDatabase(t, kind)
		p := newStoreProcess(t, kind, &sqltest.ClockLine{DSN: dsn}).migrate()
		pool := p.db.SQL()
		if _, ok := p.db.(*mysql.DB); ok {
			var err error
			pool, err = sql.Open("mysql", dsn)
			require.NoError(t, err)
			defer pool.Close()
		}
		test(t, p, func() (*sql.Tx, *Store) {
			tx, err := pool.BeginTx(t.Context(), nil)
			require.NoError(t, err)
			if kind == sqltest.MariaDB { // or it rejects a locking read of a row that is newer than the snapshot
				_, err = tx.Exec("SET SESSION innodb_snapshot_isolation = OFF")
				require.NoError(t, err)
			}
			require.NoError(t, tx.QueryRow("SELECT count(*) FROM stored_schedules").Scan(new(int)))
			return tx, p.In(p.execer(tx))
		})
	}, kinds...)
}

// The lists of the even rounds have no common name, and begin with an empty table.
func TestStoreSync_ConcurrentCallsLeaveOneList(t *testing.T) {
	eachStoreWithAppPool(t, func(t *testing.T, p *storeProcess, begin func() (*sql.Tx, *Store)) {
		for round := range 8 {
			var replicas sync.WaitGroup
			var wants []map[string]string
			start := make(chan struct{})
			for i := range 3 {
				prefix, argument := fmt.Sprint(round/2, "/"), fmt.Sprint(round, " ", i)
				first := i * []int{20, 5}[round%2]
				names := numberedNames(prefix, first, first+20)
				wants = append(wants, argumentsOf(argument, names...))
				s, commit := p.Store, func() error { return nil }
				if round >= 4 && !p.db.Database().OneWriter {
					tx, in := begin()
					s, commit = in, tx.Commit
				}
				replicas.Go(func() {
					<-start
					assert.NoError(t, s.Sync(t.Context(), prefix, hourlyList(argument, names...)))
					assert.NoError(t, commit())
				})
			}
			close(start)
			replicas.Wait()
			require.Contains(t, wants, p.arguments())
			if round%2 == 1 {
				require.NoError(t, p.Sync(t.Context(), "", nil))
			}
		}
	})
}

func TestStoreSync_SeesSchedulesThatAreNewerThanTheSnapshot(t *testing.T) {
	eachStoreWithAppPool(t, func(t *testing.T, p *storeProcess, begin func() (*sql.Tx, *Store)) {
		require.NoError(t, p.Sync(t.Context(), "a/", hourlyList("old", "a/1")))
		tx, in := begin()
		require.NoError(t, p.Sync(t.Context(), "a/", hourlyList("new", "a/1", "a/2")))
		require.NoError(t, in.Sync(t.Context(), "a/", hourlyList("old", "a/1")))
		require.NoError(t, tx.Commit())
		assert.Equal(t, argumentsOf("old", "a/1"), p.arguments())
	}, storeServers...)
}

func TestStoreSync_WaitsForNoOtherPrefixOrUnchangedSchedule(t *testing.T) {
	eachStoreWithAppPool(t, func(t *testing.T, p *storeProcess, begin func() (*sql.Tx, *Store)) {
		ctx, cancel := context.WithTimeout(t.Context(), sqltest.Deadline)
		defer cancel()
		require.NoError(t, p.Sync(ctx, "", hourlyList("old", "0", "4/held", "4/other", "9")))
		first, in := begin()
		require.NoError(t, in.Sync(ctx, "2/", hourlyList("new", "2/a")))
		require.NoError(t, in.RunNow(ctx, "4/held"))
		second, in := begin()
		for _, prefix := range []string{"1/", "20/", "3/"} {
			require.NoError(t, in.Sync(ctx, prefix, hourlyList("new", prefix+"a")))
		}
		require.NoError(t, p.Sync(ctx, "4/", append(hourlyList("old", "4/held"), hourlyList("new", "4/other")...)))
		for _, s := range hourlyList("new", "0", "2", "20", "4", "9") {
			require.NoError(t, p.Put(ctx, s))
		}
		require.NoError(t, first.Commit())
		require.NoError(t, second.Rollback())
		want := argumentsOf("new", "0", "2", "2/a", "20", "4", "4/other", "9")
		want["4/held"] = "old"
		assert.Equal(t, want, p.arguments())
	}, storeServers...)
}

// hookedExecer calls a function before each Exec.
type hookedExecer struct {
	engine.Execer
	before func(statement string)
}

func (e hookedExecer) Exec(ctx context.Context, statement string, args ...any) (int64, error) {
	e.before(statement)
	return e.Execer.Exec(ctx, statement, args...)
}

func TestStoreSync_KeepsThePauseOfAScheduleThatWasJustCreated(t *testing.T) {
	eachStore(t, func(t *testing.T, p *storeProcess) {
		list, err := p.listFor("a/", hourlyList("new", "a/1", "a/2"))
		require.NoError(t, err)
		require.NoError(t, p.write(t.Context(), "syncing", func(ctx context.Context, table *storeTable, tx engine.Execer) error {
			return list.store(ctx, table, hookedExecer{tx, func(statement string) {
				if strings.Contains(statement, "), (") { // the INSERT of both
					require.NoError(t, p.Put(t.Context(), Stored{Name: "a/2", When: Every(time.Hour), Job: storedReport.Template("old"), Paused: true}))
				}
			}})
		}))
		assert.Equal(t, argumentsOf("new", "a/1", "a/2"), p.arguments())
		assert.True(t, p.get("a/2").Paused)
	}, storeServers...)
}

// tracedConnector hides the driver's connector, as a wrapper for tracing does.
type tracedConnector struct{ sqldriver.Connector }

func TestStoreSync_SplitsLongLists(t *testing.T) {
	eachStoreKind(t, func(t *testing.T, kind string) {
		dsn := sqltest.NewDatabase(t, kind)
		p := newStoreProcess(t, kind, &sqltest.ClockLine{DSN: dsn}).migrate()
		stores := []*Store{p.Store}
		if _, ok := p.db.(*mysql.DB); ok {
			config, err := mysqldriver.ParseDSN(dsn)
			require.NoError(t, err)
			connector, err := mysqldriver.NewConnector(config)
			require.NoError(t, err)
			pool := sql.OpenDB(tracedConnector{connector})
			defer pool.Close()
			wrapped, err := mysql.Wrap(pool, mysql.Options{})
			require.NoError(t, err)
			defer wrapped.Close()
			stores = append(stores, &Store{DB: wrapped})
		}
		small, large := 1100, 16
		switch kind {
		case sqltest.Postgres: // it allows 65,535 parameters
			small = 4400
		case sqltest.MariaDB: // its packets have up to 16 MB
			large = 260
		}
		for _, s := range stores {
			for _, c := range []struct{ from, to, size int }{{0, small, 1}, {600, 1200, 2}, {0, large, maxStoredJob - 100}} {
				argument, names := strings.Repeat("x", c.size), numberedNames("a/", c.from, c.to)
				require.NoError(t, s.Sync(t.Context(), "a/", hourlyList(argument, names...)))
				require.True(t, assert.ObjectsAreEqual(argumentsOf(argument, names...), p.arguments()), "%+v", c)
			}
		}
	})
}
