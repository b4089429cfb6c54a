package schedule

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/mysql"
)

func TestStorePut_RejectsWhatCannotBeStored(t *testing.T) {
	with := func(options ...job.Option) func(*Stored) {
		return func(s *Stored) { s.Job = storedReport.Template("x", options...) }
	}
	type rejection struct {
		change func(*Stored)
		want   string
	}
	cases := []rejection{
		{func(s *Stored) { s.Name = "" }, "invalid Name"},
		{func(s *Stored) { s.Name = strings.Repeat("ä", 128) }, "invalid Name"},
		{func(s *Stored) { s.Name = "a\x00" }, "invalid Name"},
		{func(s *Stored) { s.Name = "\xff" }, "invalid Name"},
		{func(s *Stored) { s.Queue = "a\n" }, "invalid Queue"},
		{func(s *Stored) { s.When = nil }, "invalid When: it is nil"},
		{func(s *Stored) { s.When = Cron("0 25 * * *", "") }, "invalid When: the hour field"},
		{func(s *Stored) { s.When = Cron("every 5s", "") }, "needs 5 fields"},
		{func(s *Stored) { s.When = Cron("0 7 * * *", "Mars/Olympus") }, `unknown time zone "Mars/Olympus"`},
		{func(s *Stored) { s.When = Cron("0 7 * * *", "Local") }, "the zone Local"},
		{func(s *Stored) { s.When = Every(time.Millisecond) }, "shorter than a second"},
		{func(s *Stored) { s.When = until{} }, "custom type schedule.until"},
		{func(s *Stored) { s.Missed = 3 }, "invalid Missed: unknown value 3"},
		{func(s *Stored) { s.Job = nil }, "invalid Job: it is nil"},
		{func(s *Stored) { s.Job = storedReport.Template(strings.Repeat("x", maxStoredJob)) }, "the limit is 65536"},
		{func(s *Stored) { s.Job = job.Define[func()]("f").Template(func() {}) }, "cannot encode"},
		{with(job.Header("h", []byte{0xff})), "not valid UTF-8"},
		{with(job.Key("\xff")), "not valid UTF-8"},
		{with(job.Delay(time.Hour), job.Expires(time.Minute)), "before its Delay"},
	}
	for want, option := range map[string]job.Option{
		"ID cannot be repeated":              job.ID("7"),
		"At(":                                job.At(time.Now().Add(-time.Hour)),
		"UniquePer cannot be repeated":       job.UniquePer("k", time.Hour),
		"Debounce cannot be repeated":        job.Debounce("k", time.Second),
		"ReportDuplicate cannot be repeated": job.ReportDuplicate(),
	} {
		asDefault := func(s *Stored) { s.Job = job.Define[string]("t", job.Defaults(option)).Template("x") }
		cases = append(cases, rejection{with(option), want}, rejection{asDefault, want})
	}
	eachStore(t, func(t *testing.T, p *storeProcess) {
		tx, in := p.begin()
		for _, c := range cases {
			s := Stored{Name: "report", When: Every(time.Hour), Job: storedReport.Template("x")}
			c.change(&s)
			err := in.Put(t.Context(), s)
			assert.ErrorContains(t, err, c.want)
			assert.True(t, settle.IsPermanent(err), c.want)
		}
		require.NoError(t, tx.Commit())
		assert.Zero(t, sqltest.One[int](t, p.db.Database(), "SELECT count(*) FROM stored_schedules"))
	}, sqltest.SQLite)
}

func TestStoreGet_ReturnsWhatPutAccepts(t *testing.T) {
	eachStore(t, func(t *testing.T, p *storeProcess) {
		name := strings.Repeat("😀", 63) + "'\\ "
		for _, when := range []When{Cron("0 7 * * MON", "Europe/Berlin"), Cron("@daily", "UTC"), Cron(" 0 7 * * * ", ""), Every(time.Hour / 7)} {
			template := storedReport.Template(strings.Repeat("ü", 30_000), job.Key("k\x00"), job.Priority(-3), job.Header("n", int64(7)),
				job.Delay(time.Second), job.Expires(time.Hour), job.UniqueFor("u", time.Minute), job.AttemptLimit(2), job.To("main"))
			require.NoError(t, p.Put(t.Context(), Stored{Name: name, When: when, Job: template, Missed: MissedNone}))
			require.NoError(t, p.Put(t.Context(), p.get(name)))
			got := p.get(name)
			assert.Equal(t, when.String(), got.When.String())
			assert.Equal(t, "main", got.Destination)
			assert.Equal(t, MissedNone, got.Missed)
			want, err := template()
			require.NoError(t, err)
			stored, err := got.Job()
			require.NoError(t, err)
			assert.Equal(t, want, stored)
		}
		empty := func() (settle.Message, error) { return settle.Message{To: "other"}, nil }
		require.NoError(t, p.Put(t.Context(), Stored{Name: "new", When: Every(time.Hour), Job: empty, Paused: true}))
		assert.True(t, p.get("new").Paused)
		assert.Zero(t, p.get("new").Next)
		assert.Equal(t, "other", p.get("new").Destination)
	})
}

func TestStore_ReportsUnknownNames(t *testing.T) {
	eachStore(t, func(t *testing.T, p *storeProcess) {
		p.put("a", Every(time.Hour), MissedLast)
		check := func(s *Store) {
			for _, name := range []string{"A", "a ", "", "a\x00", strings.Repeat("a", 256)} {
				_, err := s.Get(t.Context(), name)
				assert.ErrorIs(t, err, ErrNoEntry)
				for _, call := range []func(context.Context, string) error{s.Pause, s.Resume, s.RunNow, s.Delete} {
					assert.ErrorIs(t, call(t.Context(), name), ErrNoEntry)
				}
			}
		}
		check(p.Store)
		tx, in := p.begin()
		check(in)
		require.NoError(t, tx.Commit())
		assert.Equal(t, 1, sqltest.One[int](t, p.db.Database(), "SELECT count(*) FROM stored_schedules"))
	})
}

func TestStoreList_PagesALiteralPrefixBytewise(t *testing.T) {
	eachStore(t, func(t *testing.T, p *storeProcess) {
		names := []string{"A", "B", "a", "a ", "a%", "a%b", `a\`, "a_", "ab", "aä", "a\U0010ffff", "b", "ä"}
		for _, i := range rand.Perm(len(names)) {
			p.put(names[i], Every(time.Hour), MissedLast)
		}
		for prefix, want := range map[string][]string{
			"": names, "a": names[2:11], "a%": names[4:6], "a_": {"a_"}, `a\`: {`a\`}, "A": {"A"}, "a ": {"a "}, "c": nil, "\xff": nil,
		} {
			for _, limit := range []int{0, 1, 3} {
				var got []string
				for after, more := "", true; more; more = after != "" {
					page, next, err := p.List(t.Context(), prefix, after, limit)
					require.NoError(t, err)
					assert.Equal(t, want == nil, len(page) == 0, "only an empty list has an empty page")
					if next != "" {
						assert.Len(t, page, limit)
					}
					for _, s := range page {
						got = append(got, s.Name)
					}
					after = next
				}
				assert.Equal(t, want, got, "prefix %q, limit %d", prefix, limit)
			}
		}
	})
}

// Each transaction reads first, so that it has a snapshot, and its names share a gap of the index with others.
func TestStore_ChangesConcurrentlyAtRepeatableRead(t *testing.T) {
	eachStoreKind(t, func(t *testing.T, kind string) {
		dsn := sqltest.NewDatabase(t, kind)
		p := newStoreProcess(t, kind, &sqltest.ClockLine{DSN: dsn}).migrate()
		serveStore(t, p.Store)
		pool, err := sql.Open("mysql", dsn) // without clientFoundRows
		require.NoError(t, err)
		defer pool.Close()
		wrapped, err := mysql.Wrap(pool, mysql.Options{})
		require.NoError(t, err)
		defer wrapped.Close()
		store := &Store{DB: wrapped}
		var clients sync.WaitGroup
		for client := range 6 {
			clients.Go(func() {
				for i := range 25 {
					tx, err := pool.BeginTx(t.Context(), &sql.TxOptions{Isolation: sql.LevelRepeatableRead})
					if !assert.NoError(t, err) {
						return
					}
					in := store.In(mysql.Tx(tx))
					s := Stored{Name: fmt.Sprintf("%02d/%d", i, client), When: Every(time.Second), Job: storedReport.Template("x")}
					_, err = in.Get(t.Context(), s.Name)
					assert.ErrorIs(t, err, ErrNoEntry)
					assert.ErrorIs(t, in.Delete(t.Context(), s.Name), ErrNoEntry)
					assert.NoError(t, errors.Join(in.Put(t.Context(), s), in.Put(t.Context(), s)))
					if i%2 == 0 {
						assert.NoError(t, in.Delete(t.Context(), s.Name))
					}
					assert.NoError(t, tx.Commit())
				}
			})
		}
		clients.Wait()
		assert.Equal(t, 6*12, sqltest.One[int](t, p.db.Database(), "SELECT count(*) FROM stored_schedules"))
	}, sqltest.MySQL, sqltest.MariaDB)
}

func TestStore_ChangesOneNameConcurrently(t *testing.T) {
	eachStore(t, func(t *testing.T, p *storeProcess) {
		var clients sync.WaitGroup
		for range 4 {
			clients.Go(func() {
				for range 15 {
					assert.NoError(t, p.Put(t.Context(), Stored{Name: "a", When: Every(time.Hour), Job: storedReport.Template("x")}))
					if err := p.Delete(t.Context(), "a"); err != nil {
						assert.ErrorIs(t, err, ErrNoEntry)
					}
				}
			})
		}
		clients.Wait()
		assert.Zero(t, sqltest.One[int](t, p.db.Database(), "SELECT count(*) FROM stored_schedules"))
	})
}

// The pool's lock timeout is a second.
func TestStorePause_OutwaitsTheLockTimeoutOfMySQL(t *testing.T) {
	eachStore(t, func(t *testing.T, p *storeProcess) {
		p.put("a", Every(time.Hour), MissedLast)
		tx, in := p.begin()
		require.NoError(t, in.RunNow(t.Context(), "a"))
		db := p.db.Database()
		commit := sync.OnceFunc(func() { assert.NoError(t, tx.Commit()) })
		db.OnError = func(error) { commit() }
		require.NoError(t, p.Pause(t.Context(), "a"))
		assert.True(t, p.get("a").RunRequested)
		assert.True(t, p.get("a").Paused)
	}, sqltest.MySQL)
}

func TestStore_NamesTheFixForAnUnusableTable(t *testing.T) {
	eachStore(t, func(t *testing.T, p *storeProcess) {
		for table, want := range map[string]string{"missing": "table does not exist", "jobs": "not a schedule store table"} {
			s := &Store{DB: p.db, To: p.queue, Table: table}
			_, _, listErr := s.List(t.Context(), "", "", 0)
			put := Stored{Name: "a", When: Every(time.Hour), Job: storedReport.Template("x")}
			for _, err := range []error{listErr, s.Put(t.Context(), put), s.Delete(t.Context(), "a"), s.Serve(t.Context(), func(error) {})} {
				assert.ErrorAs(t, err, new(*settle.ConfigError))
				assert.ErrorContains(t, err, want)
				assert.ErrorContains(t, err, "pass the store's Migrations to Migrate")
			}
		}
		assert.ErrorContains(t, p.db.Migrate(t.Context(), (&Store{DB: p.db, Table: "jobs"}).Migrations()), "a different table already has this name")
	})
}

func TestStoreServe_RejectsInvalidFields(t *testing.T) {
	db := openFile(t)
	for want, s := range map[string]*Store{
		"DB: must not be nil":     {},
		"To: must not be nil":     {DB: db},
		"To: is not a queue":      {DB: db, To: storeQueue(openFile(t))},
		"to reach a broker":       {DB: db, To: new(lateBroker)},
		"the transaction is nil":  (&Store{DB: db}).In(nil),
		"cannot be served; serve": (&Store{DB: db, To: storeQueue(db)}).In(db.Database().DB),
	} {
		assert.ErrorContains(t, s.Serve(t.Context(), func(error) {}), want)
	}
}

func TestStoreMigrations_CreateAndDropTheTable(t *testing.T) {
	eachStoreKind(t, func(t *testing.T, kind string) {
		p := newStoreProcess(t, kind, &sqltest.ClockLine{DSN: sqltest.NewDatabase(t, kind)})
		create := func() error { return p.db.Migrate(t.Context(), p.Migrations()) }
		suite := sqltest.MigrationSuite{Tables: []string{"stored_schedules"}, Migrations: p.Migrations(), Create: create}
		suite.Run(t, p.db.Database())
		sqltest.CompareMigrations(t, "testdata/store-migrations/"+p.db.Database().Dialect.Name(), p.Migrations())
	})
}

func TestStoreMigrations_ComeLastInAnExistingSet(t *testing.T) {
	db := openFile(t)
	before, err := sqlq.Combine(storeQueue(db).Migrations(), (&Scheduler{DB: db}).Migrations())
	require.NoError(t, err)
	store := (&Store{DB: db}).Migrations()
	for _, added := range []sqlq.Migrations{store, store.AddedAfter(before[len(before)-1].Version)} {
		after, err := sqlq.Combine(storeQueue(db).Migrations(), (&Scheduler{DB: db}).Migrations(), added)
		require.NoError(t, err)
		require.Len(t, after, len(before)+2)
		assert.Equal(t, "stored_schedules", after[len(before)].Name)
	}
}
