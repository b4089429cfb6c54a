package schedule

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/mysql"
	"github.com/settlemq/settle/sqlq/outbox"
)

// target makes a new table the store's target.
func (p *storeProcess) target(table sqlq.Table) {
	p.queue = engine.NewQueue(p.db.Database(), table)
	p.To = p.queue
	require.NoError(p.t, p.db.Migrate(p.t.Context(), p.queue.Migrations()))
}

// work handles the jobs until the test ends. A job's argument selects its outcome.
func (p *storeProcess) work(deadLetter string) {
	p.t.Helper()
	stop := sqltest.Serve(p.t, func(rt *settle.Runtime) {
		rt.Handle(p.queue, func(ctx context.Context, d *settle.Delivery) settle.Outcome {
			switch string(d.Body) {
			case `"dead"`:
				return settle.DeadLetter(errors.New("unknown argument"))
			case `"retrying"`:
				return settle.RetryAfter(time.Hour, errors.New("bad address"))
			case `"slow"`:
				select {
				case <-time.After(25 * time.Second):
				case <-ctx.Done():
				}
			}
			return settle.Ack()
		}, settle.Options{Workers: 4, MaxAttempts: 5, DeadLetter: deadLetter})
	})
	p.t.Cleanup(func() { assert.NoError(p.t, stop()) })
}

// problemNames returns the schedules that need attention, and checks that all ways of asking agree.
func problemNames(t testing.TB, s *Store) (names []string) {
	t.Helper()
	listed, err := s.Browse(t.Context(), StoredQuery{Only: OnlyProblems})
	require.NoError(t, err)
	all, _, err := s.List(t.Context(), "", "", 0)
	require.NoError(t, err)
	var needy []string
	for _, stored := range all {
		if stored.NeedsAttention() {
			needy = append(needy, stored.Name)
		}
	}
	for _, stored := range listed.Schedules {
		names = append(names, stored.Name)
	}
	require.Equal(t, needy, names)
	count, _, err := s.Problems(t.Context())
	require.NoError(t, err)
	require.Len(t, names, count)
	require.Equal(t, count, listed.Total)
	return names
}

func TestStoreGet_ShowsTheStateOfTheLastJob(t *testing.T) {
	eachStoreOnFakeClock(t, func(t *testing.T, p *storeProcess) {
		p.target(sqlq.Jobs("records", "main"))
		start := time.Now().UTC()
		for _, name := range []string{"dead", "good", "purged", "retrying", "slow"} {
			p.put(name, Every(10*time.Second), MissedLast, job.Unique(name))
		}
		serveStore(t, p.Store)
		p.work("graveyard")
		elapse(33 * time.Second)
		sqltest.Exec(t, p.db.Database(), "DELETE FROM records WHERE id = "+p.get("purged").LastJob.ID)

		tx, inTx := p.begin()
		for _, store := range []*Store{p.Store, inTx, {DB: p.db}} {
			page, _, err := store.List(t.Context(), "", "", 0)
			require.NoError(t, err)
			var described []string
			for _, s := range page {
				j := s.LastJob
				require.NoError(t, j.Err)
				assert.Equal(t, "records/main", j.Table+"/"+j.Queue)
				described = append(described, fmt.Sprintf("%s at %v: %s %s %q gone %t, skipped %d %s, blocked %t",
					s.Name, s.Last.Sub(start), j.State, j.Final, j.Cause, j.Gone, s.Skipped, s.SkipReason, s.Blocked))
			}
			assert.Equal(t, []string{
				`dead at 30s: dead dead "unknown argument" gone false, skipped 0 , blocked false`,
				`good at 30s: completed succeeded "" gone false, skipped 0 , blocked false`,
				`purged at 30s:   "" gone true, skipped 0 , blocked false`,
				`retrying at 10s: retrying  "bad address" gone false, skipped 2 duplicate, blocked true`,
				`slow at 10s: running  "" gone false, skipped 2 duplicate, blocked false`,
			}, described)
			assert.Equal(t, []string{"dead", "retrying"}, problemNames(t, store))
		}
		require.NoError(t, tx.Commit())

		blocked := p.get("retrying")
		assert.ErrorContains(t, blocked.Problem(), "job "+blocked.LastJob.ID+" has taken their unique key")
		require.NoError(t, p.queue.Cancel(t.Context(), blocked.KeyHolder))
		require.NoError(t, p.Pause(t.Context(), "dead"))
		assert.Empty(t, problemNames(t, p.Store))
	})
}

func TestStoreProblems_AreUrgentOnlyIfAScheduleKeepsFailing(t *testing.T) {
	eachStoreOnFakeClock(t, func(t *testing.T, p *storeProcess) {
		p.target(sqlq.Jobs("records", "main"))
		p.put("dead", Every(time.Minute), MissedLast)
		p.put("retrying", Every(time.Minute), MissedLast, job.Unique("retrying"))
		p.put("zone", Cron("* * * * *", "UTC"), MissedLast)
		rt := p.runStore()
		p.work("graveyard")
		severitiesAfter := func(d time.Duration) (all []settle.Severity) {
			elapse(d)
			for _, s := range rt.Symptoms() {
				all = append(all, s.Severity)
			}
			return all
		}
		assert.Equal(t, []settle.Severity{settle.SeverityWarning}, severitiesAfter(5*time.Minute+20*time.Second))

		sqltest.Exec(t, p.db.Database(), "UPDATE stored_schedules SET zone = 'Nowhere' WHERE schedule_name = 'zone'")
		assert.NotContains(t, severitiesAfter(2*time.Minute), settle.SeverityUrgent, "the failure is new")
		assert.Equal(t, []settle.Severity{settle.SeverityUrgent}, severitiesAfter(3*time.Minute))

		require.NoError(t, p.Delete(t.Context(), "zone"))
		assert.Equal(t, []settle.Severity{settle.SeverityWarning}, severitiesAfter(time.Minute))
	}, sqltest.SQLite)
}

func TestStoreProblems_PrefersAnOverdueScheduleToADeadJob(t *testing.T) {
	eachStoreOnFakeClock(t, func(t *testing.T, p *storeProcess) {
		p.target(sqlq.Jobs("records", "main"))
		p.put("dead", Every(time.Hour), MissedLast)
		require.NoError(t, p.RunNow(t.Context(), "dead"))
		stop := sqltest.Serve(t, func(rt *settle.Runtime) { rt.Add(p.Store) })
		p.work("graveyard")
		elapse(10 * time.Second)
		require.NoError(t, stop())
		p.put("overdue", Every(time.Second), MissedLast)
		elapse(2 * time.Minute)

		count, example, err := p.Problems(t.Context())
		require.NoError(t, err)
		assert.Equal(t, 2, count)
		assert.Equal(t, "overdue", example.Name)
	}, sqltest.SQLite)
}

func TestStoreProblems_FindsDeadLettersWithoutTheJobRecord(t *testing.T) {
	custom := sqlq.Standard("tasks", "main")
	custom.ID = "task_id"
	custom.Cause = "failure"
	for name, c := range map[string]struct {
		table      sqlq.Table
		deadLetter string
	}{
		"standard":       {sqlq.Standard("tasks", "main"), "graveyard"},
		"custom":         {custom, "main.dead"},
		"separate table": {custom, "table:buried"},
	} {
		t.Run(name, func(t *testing.T) {
			eachStoreOnFakeClock(t, func(t *testing.T, p *storeProcess) {
				buried := c.table
				buried.Name = "buried"
				p.target(buried)
				p.target(c.table)
				p.DeadLetter = c.deadLetter
				for _, name := range []string{"dead", "good", "retrying"} {
					p.put(name, Every(10*time.Second), MissedLast)
				}
				serveStore(t, p.Store)
				p.work(c.deadLetter)
				elapse(13 * time.Second)
				assert.Equal(t, []string{"dead"}, problemNames(t, p.Store))
				assert.True(t, p.get("good").LastJob.Gone)
				assert.Equal(t, sqlq.JobRetrying, p.get("retrying").LastJob.State)
			})
		})
	}
}

func TestStoreRunNow_IsTheLastRunOrVisiblySkipped(t *testing.T) {
	eachStoreOnFakeClock(t, func(t *testing.T, p *storeProcess) {
		p.put("a", Every(time.Hour), MissedLast, job.Unique("a"))
		serveStore(t, p.Store)
		first := time.Now().UTC()
		require.NoError(t, p.RunOnce(t.Context(), "a", time.Time{}))
		elapse(2 * time.Second)
		ran := p.get("a")
		assert.Equal(t, first, ran.Last)
		assert.Equal(t, LastJob{ID: fmt.Sprint(p.jobsAfter(0)[0].id), Queue: "main", Table: "jobs", Manual: true, State: sqlq.JobReady}, ran.LastJob)

		assert.ErrorIs(t, p.RunOnce(t.Context(), "a", time.Time{}), ErrAlreadyRun)
		assert.False(t, p.get("a").RunRequested)
		second := time.Now().UTC()
		require.NoError(t, p.RunOnce(t.Context(), "a", ran.LastRunOnce))
		elapse(2 * time.Second)
		skipped := p.get("a")
		assert.Equal(t, first, skipped.Last)
		assert.Equal(t, second, skipped.RunSkipped)
		assert.Equal(t, ran.LastJob.ID, skipped.KeyHolder)
		assert.Zero(t, skipped.Skipped)
		assert.False(t, skipped.RunRequested)
	})
}

func TestStoreServe_KeepsAnErrorUntilAJobIsEnqueued(t *testing.T) {
	eachStoreOnFakeClock(t, func(t *testing.T, p *storeProcess) {
		var fixed atomic.Bool
		p.To = hookedQueue{p.queue, func(_ []settle.Message, publish func() error) error {
			if !fixed.Load() {
				return errors.New("no tenant")
			}
			return publish()
		}}
		p.put("a", Every(time.Hour), MissedNone)
		elapse(time.Hour)
		rt := p.runStore()
		elapse(5 * time.Minute)
		missed := p.get("a")
		assert.Zero(t, missed.Last)
		assert.Equal(t, 1, missed.Skipped)
		assert.Equal(t, SkipMissed, missed.SkipReason)
		assert.Len(t, rt.Symptoms(), 1)
		assert.Equal(t, []string{"a"}, problemNames(t, p.Store))

		fixed.Store(true)
		put := func(ctx context.Context, _ string) error { return p.Put(ctx, missed) }
		for _, change := range []func(context.Context, string) error{p.Pause, p.Resume, put, p.RunNow} {
			require.NoError(t, change(t.Context(), "a"))
			assert.ErrorContains(t, p.get("a").Err, "no tenant")
		}
		elapse(2 * time.Minute)
		assert.NoError(t, p.get("a").Err)
		assert.Zero(t, p.get("a").Skipped)
		assert.Empty(t, rt.Symptoms())
	})
}

func TestStoreServe_CountsTheSkipsOfAnOutbox(t *testing.T) {
	eachStoreOnFakeClock(t, func(t *testing.T, p *storeProcess) {
		box := outbox.New(p.db, outbox.Standard("outbox"), outbox.Options{})
		require.NoError(t, p.db.Migrate(t.Context(), box.Migrations()))
		p.To = box
		start := time.Now().UTC()
		p.put("plain", Every(time.Second), MissedAll, job.To("orders"))
		p.put("unique", Every(time.Second), MissedAll, job.To("orders"), job.Unique("k"))
		elapse(3 * time.Second)
		serveStore(t, p.Store)
		elapse(1500 * time.Millisecond)
		assert.Equal(t, start.Add(4*time.Second), p.get("plain").Last)
		unique := p.get("unique")
		assert.Equal(t, start.Add(time.Second), unique.Last)
		assert.Equal(t, LastJob{Queue: "orders"}, unique.LastJob)
		assert.Equal(t, 3, unique.Skipped)
		assert.Equal(t, []string{"unique"}, problemNames(t, p.Store))
	})
}

func TestStoreGet_ShowsNoStaleJobAfterAnOlderWorker(t *testing.T) {
	eachStoreOnFakeClock(t, func(t *testing.T, p *storeProcess) {
		p.put("a", Every(time.Second), MissedLast, job.Unique("a"))
		stop := serveStore(t, p.Store)
		elapse(2500 * time.Millisecond)
		stop()
		require.Equal(t, []string{"a"}, problemNames(t, p.Store))
		at := p.get("a").Next
		sqltest.Exec(t, p.db.Database(), fmt.Sprintf("UPDATE stored_schedules SET last_instant = '%s'", formatTime(at)))
		for range 2 {
			found := p.get("a")
			assert.Equal(t, at, found.Last)
			assert.Zero(t, found.LastJob)
			assert.Zero(t, found.Skipped)
			assert.Empty(t, problemNames(t, p.Store))
			require.NoError(t, p.RunNow(t.Context(), "a")) // writes the row
		}
	})
}

func TestStoreServe_GivesEachScheduleOfABatchItsOwnJob(t *testing.T) {
	const n = 700
	eachStoreOnFakeClock(t, func(t *testing.T, p *storeProcess) {
		p.putMany("s", n, Every(time.Minute))
		elapse(time.Minute)
		serveStore(t, p.Store)
		elapse(5 * time.Second)
		want := make(map[string]string)
		for _, j := range p.jobsAfter(0) {
			want[j.schedule] = fmt.Sprint(j.id)
		}
		require.Len(t, want, n)
		page, _, err := p.List(t.Context(), "", "", n)
		require.NoError(t, err)
		for _, s := range page {
			require.Equal(t, want[s.Name], s.LastJob.ID, s.Name)
			require.Equal(t, sqlq.JobReady, s.LastJob.State, s.Name)
		}
	})
}

func TestStoreServe_LinksJobsThroughAWrappedPoolOfMySQL(t *testing.T) {
	eachStoreKind(t, func(t *testing.T, kind string) {
		dsn := sqltest.NewDatabase(t, kind)
		p := newStoreProcess(t, kind, &sqltest.ClockLine{DSN: dsn}).migrate()
		names := []string{"a", "b", "taken", "unique"}
		for _, name := range names {
			var options []job.Option
			if len(name) > 1 {
				options = append(options, job.Unique(name))
			}
			p.put(name, Every(100_000*time.Hour), MissedLast, options...)
			require.NoError(t, p.RunNow(t.Context(), name))
		}
		holder, err := storedReport.Enqueue(t.Context(), p.queue, "x", job.Unique("taken"))
		require.NoError(t, err)
		pool, err := sql.Open("mysql", dsn)
		require.NoError(t, err)
		t.Cleanup(func() { assert.NoError(t, pool.Close()) })
		db, err := mysql.Wrap(pool, mysql.Options{})
		require.NoError(t, err)
		t.Cleanup(func() { assert.NoError(t, db.Close()) })
		wrapped := &Store{DB: db, To: storeQueue(db)}
		serveStore(t, wrapped)
		sqltest.Eventually(t, p.db.Database(), 0, "SELECT count(*) FROM stored_schedules WHERE run_requested <> ''")

		assert.Equal(t, holder, p.get("taken").KeyHolder)
		jobs := p.jobsAfter(0)[1:]
		require.Len(t, jobs, 3)
		for _, j := range jobs {
			found, err := wrapped.Get(t.Context(), j.schedule)
			require.NoError(t, err)
			assert.Equal(t, LastJob{ID: fmt.Sprint(j.id), Queue: "main", Table: "jobs", Manual: true, State: sqlq.JobReady}, found.LastJob)
		}
	}, sqltest.MySQL, sqltest.MariaDB)
}

func TestStoreList_ReadsTheJobsOfAPageWithOneQuery(t *testing.T) {
	eachStoreOnFakeClock(t, func(t *testing.T, p *storeProcess) {
		counter := sqltest.Count(p.db.Database())
		p.putMany("s", 50, Every(time.Second))
		stop := serveStore(t, p.Store)
		elapse(1500 * time.Millisecond)
		stop()
		require.NotEmpty(t, p.get("s0").LastJob.State)
		before := counter.Calls.Load()
		_, _, err := p.List(t.Context(), "", "", 0)
		require.NoError(t, err)
		assert.EqualValues(t, 2, counter.Calls.Load()-before)
	}, sqltest.SQLite)
}

func TestStoreBrowse_PagesInBothDirections(t *testing.T) {
	eachStoreOnFakeClock(t, func(t *testing.T, p *storeProcess) {
		for i := range 5 {
			p.put(fmt.Sprint("late/", i), Every(time.Second), MissedLast)
			p.put(fmt.Sprint("late/", i, " paused"), Every(time.Second), MissedLast)
			require.NoError(t, p.Pause(t.Context(), fmt.Sprint("late/", i, " paused")))
		}
		p.put("a", Every(time.Second), MissedLast)
		p.put("z", Every(time.Second), MissedLast)
		elapse(2 * time.Minute)
		for only, want := range map[StoredFilter][]string{
			"":           {"[0 0 paused 1] of 10", "[1 paused 2 2 paused] of 10", "[3 3 paused 4] of 10", "[4 paused] of 10"},
			OnlyProblems: {"[0 1 2] of 5", "[3 4] of 5"},
			OnlyPaused:   {"[0 paused 1 paused 2 paused] of 5", "[3 paused 4 paused] of 5"},
		} {
			var page StoredPage
			browse := func(after, before string) string {
				var err error
				page, err = p.Browse(t.Context(), StoredQuery{Prefix: "late/", Only: only, After: after, Before: before, Limit: 3})
				require.NoError(t, err)
				var names []string
				for _, s := range page.Schedules {
					names = append(names, s.Name[len("late/"):])
				}
				return fmt.Sprint(names, " of ", page.Total)
			}
			for _, next := range want {
				require.Equal(t, next, browse(page.Next, ""))
			}
			assert.Empty(t, page.Next)
			for i := len(want) - 2; i >= 0; i-- {
				require.Equal(t, want[i], browse("", page.Previous))
			}
			assert.Empty(t, page.Previous)
			assert.Equal(t, want[0], browse("", "late/"), "before the first")
			browse("late/9", "")
			assert.Empty(t, page.Schedules)
			assert.Contains(t, browse("", page.Previous), "4", "back from after the last")
		}
		for _, q := range []StoredQuery{{Only: "failing"}, {After: "a", Before: "z"}, {Before: "\x00"}} {
			_, err := p.Browse(t.Context(), q)
			assert.True(t, settle.IsPermanent(err), "%+v: %v", q, err)
		}
	})
}

func TestStoreGet_WorksWithoutThePrivilegeToReadJobs(t *testing.T) {
	dsn := sqltest.NewDatabase(t, sqltest.Postgres)
	owner := newStoreProcess(t, sqltest.Postgres, &sqltest.ClockLine{DSN: dsn}).migrate()
	db := owner.db.Database()
	role := sqltest.One[string](t, db, "SELECT current_schema()::text")
	const grant = "CREATE ROLE %[1]s; GRANT USAGE ON SCHEMA %[1]s TO %[1]s; GRANT SELECT, UPDATE ON stored_schedules TO %[1]s; GRANT INSERT, SELECT ON jobs TO %[1]s"
	sqltest.Exec(t, db, fmt.Sprintf(grant, role))
	t.Cleanup(func() { sqltest.Exec(t, db, fmt.Sprintf("DROP OWNED BY %[1]s; DROP ROLE %[1]s", role)) })
	worker := newStoreProcess(t, sqltest.Postgres, &sqltest.ClockLine{DSN: dsn + "&role=" + role})
	sqltest.AllowFallbacks(t)
	owner.put("a", Every(100_000*time.Hour), MissedLast)
	require.NoError(t, owner.RunNow(t.Context(), "a"))
	serveStore(t, worker.Store)
	owner.awaitJobs(1)
	require.Equal(t, sqlq.JobReady, worker.get("a").LastJob.State)

	sqltest.Exec(t, db, "REVOKE SELECT ON jobs FROM "+role)
	tx, in := worker.begin()
	found, err := in.Get(t.Context(), "a")
	require.NoError(t, err)
	assert.ErrorContains(t, found.LastJob.Err, "permission denied")
	assert.Empty(t, problemNames(t, in))
	require.NoError(t, tx.Commit())

	require.NoError(t, owner.RunNow(t.Context(), "a"))
	owner.awaitJobs(2)
	found = owner.get("a")
	assert.NoError(t, found.Err)
	assert.Equal(t, LastJob{Queue: "main", Table: "jobs", Manual: true}, found.LastJob)
}

func TestStore_NamesTheMissingMigration(t *testing.T) {
	eachStoreKind(t, func(t *testing.T, kind string) {
		p := newStoreProcess(t, kind, &sqltest.ClockLine{DSN: sqltest.NewDatabase(t, kind)})
		for _, statement := range p.Migrations()[0].Up {
			sqltest.Exec(t, p.db.Database(), statement)
		}
		const remedy = "settle migrate -tables stored-schedule"
		schedule := Stored{Name: "a", When: Every(time.Hour), Job: storedReport.Template("x")}
		assert.ErrorContains(t, p.Put(t.Context(), schedule), remedy)
		assert.ErrorContains(t, p.Serve(t.Context(), func(error) {}), remedy)
		_, _, err := p.Problems(t.Context())
		assert.ErrorContains(t, err, remedy)
		tx, in := p.begin()
		assert.ErrorContains(t, in.Put(t.Context(), schedule), remedy)
		require.NoError(t, tx.Rollback())
		assert.NoError(t, p.migrate().Put(t.Context(), schedule))
	})
}
