package schedule

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq/internal/schema"
	"github.com/settlemq/settle/sqlq/outbox"
)

// elapse lets fake time pass, and the work of its last moment.
func elapse(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

// putMany stores n schedules in one transaction.
func (p *storeProcess) putMany(prefix string, n int, when When) {
	tx, in := p.begin()
	for i := range n {
		require.NoError(p.t, in.Put(p.t.Context(), Stored{Name: fmt.Sprint(prefix, i), When: when, Job: storedReport.Template("x")}))
	}
	require.NoError(p.t, tx.Commit())
}

// runStore runs the store in a runtime until the test ends.
func (p *storeProcess) runStore() *settle.Runtime {
	rt := &settle.Runtime{Logger: slog.New(slog.DiscardHandler), StartEmpty: true}
	rt.Add(p.Store)
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() { assert.NoError(p.t, rt.Run(ctx)) })
	p.t.Cleanup(func() {
		cancel()
		running.Wait()
	})
	return rt
}

func TestStoreServe_AppliesOptionsAndMiddlewareAtEachEnqueue(t *testing.T) {
	eachStoreOnFakeClock(t, func(t *testing.T, p *storeProcess) {
		var publishes atomic.Int64
		p.db.Database().Middleware = []settle.PublishMiddleware{func(next settle.PublishFunc) settle.PublishFunc {
			return func(ctx context.Context, to settle.Place, msgs []settle.Message) error {
				msgs[0].Headers["publish"] = publishes.Add(1)
				return next(ctx, to, msgs)
			}
		}}
		start := time.Now().UTC()
		p.put("a", Every(time.Minute), MissedLast, job.Delay(10*time.Second), job.Expires(20*time.Second))
		assert.Zero(t, publishes.Load())
		elapse(90 * time.Second) // the first run is late
		serveStore(t, p.Store)
		elapse(30 * time.Second)

		jobs := p.jobsAfter(0)
		require.Len(t, jobs, 2)
		for i, enqueued := range []time.Duration{90 * time.Second, 2 * time.Minute} {
			assert.Equal(t, start.Add(time.Duration(i+1)*time.Minute), jobs[i].instant)
			assert.EqualValues(t, i+1, jobs[i].headers["publish"])
			info, err := p.queue.Get(t.Context(), fmt.Sprint(jobs[i].id))
			require.NoError(t, err)
			assert.WithinDuration(t, start.Add(enqueued+10*time.Second), info.Due, time.Millisecond)
			expires := p.db.Database().Dialect.Out(schema.RoleExpiresAt, schema.Column{}, "expires_at")
			micros := sqltest.One[int64](t, p.db.Database(), fmt.Sprintf("SELECT %s FROM jobs WHERE id = %d", expires, jobs[i].id))
			assert.WithinDuration(t, start.Add(enqueued+20*time.Second), time.UnixMicro(micros), time.Millisecond)
		}
	})
}

func TestInstantOf_RejectsOtherMessages(t *testing.T) {
	_, _, ok := InstantOf(&settle.Delivery{})
	assert.False(t, ok)
}

func TestStoreServe_RecordsInAnOutbox(t *testing.T) {
	eachStoreOnFakeClock(t, func(t *testing.T, p *storeProcess) {
		box := outbox.New(p.db, outbox.Standard("outbox"), outbox.Options{})
		require.NoError(t, p.db.Migrate(t.Context(), box.Migrations()))
		p.To = box
		p.put("good", Every(time.Minute), MissedLast, job.To("orders"))
		p.put("unique", Every(time.Minute), MissedLast, job.To("once"), job.Unique("k"))
		p.put("rejected", Every(time.Minute), MissedLast, job.To("odd"))
		sqltest.RejectInserts(t, p.db.Database(), "outbox", "name", sqltest.TriggerErrors(p.db.Database())[0])
		unsupported := Stored{Name: "a", When: Every(time.Minute), Job: storedReport.Template("x", job.UniqueWhileWaiting("k"))}
		assert.ErrorContains(t, p.Put(t.Context(), unsupported), "an outbox does not support UniqueWhileWaiting")
		serveStore(t, p.Store)
		elapse(2 * time.Minute)
		assert.Equal(t, 2, sqltest.One[int](t, p.db.Database(), "SELECT count(*) FROM outbox WHERE name = 'orders'"))
		assert.Equal(t, 1, sqltest.One[int](t, p.db.Database(), "SELECT count(*) FROM outbox WHERE name = 'once'"))
		assert.ErrorContains(t, p.get("rejected").Err, "recording message")
	})
}

func TestStoreServe_BacklogsYieldAfter100Instants(t *testing.T) {
	eachStoreOnFakeClock(t, func(t *testing.T, p *storeProcess) {
		start := time.Now()
		const backlogs = 11 // more than one batch takes
		for i := range backlogs {
			p.put(fmt.Sprint("backlog", i), Every(time.Second), MissedAll)
		}
		p.put("punctual", Every(250*time.Second), MissedLast)
		elapse(250*time.Second + time.Millisecond)
		serveStore(t, p.Store)
		elapse(900 * time.Millisecond)
		position := slices.IndexFunc(p.jobsAfter(0), func(j storedJob) bool { return j.schedule == "punctual" })
		assert.Equal(t, backlogs*100, position)
		runs := p.runs(start)["backlog0"]
		assert.Len(t, runs, 250)
		assert.True(t, slices.IsSorted(runs))
	}, sqltest.SQLite)
}

func TestStorePut_KeepsABacklogOrFails(t *testing.T) {
	eachStoreOnFakeClock(t, func(t *testing.T, p *storeProcess) {
		start := time.Now()
		p.put("a", Every(time.Second), MissedAll)
		elapse((maxKept + 1) * time.Second)
		hourly := Stored{Name: "a", When: Every(time.Hour), Missed: MissedAll, Job: storedReport.Template("x")}
		assert.ErrorContains(t, p.Put(t.Context(), hourly), "more than 1000 missed instants")
		p.put("a", Every(time.Second), MissedAll) // the same times need no list
		serveStore(t, p.Store)
		elapse(900 * time.Millisecond)
		assert.Len(t, p.runs(start)["a"], maxKept+1)
	}, sqltest.SQLite)
}

func TestStorePut_RepeatsNoInstantAfterTheClockIsSetBack(t *testing.T) {
	now := time.Date(2030, 1, 1, 7, 0, 0, 0, time.UTC)
	hourly := Every(time.Hour)
	def, err := (&Stored{Name: "a", When: hourly, Job: storedReport.Template("x")}).define(nil)
	require.NoError(t, err)
	var row storedRow
	require.NoError(t, row.put(def, storedWhens{}, now.Add(-time.Second)))
	jobs, err := row.advance(storedWhens{}.get(def.times), now)
	require.NoError(t, err)
	require.Len(t, jobs, 1)

	earlier := now.Add(-time.Minute)
	require.NoError(t, row.put(def, storedWhens{}, earlier))
	assert.Equal(t, now.Add(time.Hour), row.next())
	require.NoError(t, errors.Join(row.pause(earlier), row.resume(earlier)))
	assert.Equal(t, now.Add(time.Hour), row.next())
}

func TestStoreServe_SkipsLockedRows(t *testing.T) {
	eachStoreOnFakeClock(t, func(t *testing.T, p *storeProcess) {
		start := time.Now()
		p.put("locked", Every(time.Minute), MissedAll)
		p.put("free", Every(time.Minute), MissedAll)
		tx, in := p.begin()
		require.NoError(t, in.Pause(t.Context(), "locked"))
		serveStore(t, p.Store)
		elapse(61 * time.Second)
		assert.Equal(t, map[string][]time.Duration{"free": {time.Minute}}, p.runs(start))
		require.NoError(t, tx.Rollback())
		elapse(time.Second)
		assert.Equal(t, map[string][]time.Duration{"free": {time.Minute}, "locked": {time.Minute}}, p.runs(start))
	}, sqltest.Postgres, sqltest.MySQL, sqltest.MariaDB)
}

func TestStoreServe_ReleasesTheSQLiteWriterBetweenBatches(t *testing.T) {
	eachStoreOnFakeClock(t, func(t *testing.T, p *storeProcess) {
		p.putMany("", 2*storeBatchRows+1, Every(time.Minute))
		var other sync.WaitGroup
		p.To = hookedQueue{p.queue, func(_ []settle.Message, publish func() error) error {
			other.Go(func() { assert.NoError(t, p.queue.Publish(t.Context(), settle.Message{Type: "other"})) })
			time.Sleep(time.Millisecond) // until that waits for the writer
			return publish()
		}}
		serveStore(t, p.Store)
		elapse(61 * time.Second)
		other.Wait()
		jobs := p.jobsAfter(0)
		require.Len(t, jobs, 2*storeBatchRows+1+3)
		assert.Empty(t, jobs[storeBatchRows].schedule)
		assert.Empty(t, jobs[2*storeBatchRows+1].schedule)
	}, sqltest.SQLite)
}

func TestStoreServe_PollsOnceASecondWhileIdle(t *testing.T) {
	eachStoreOnFakeClock(t, func(t *testing.T, p *storeProcess) {
		p.putMany("", 300, Every(time.Hour))
		counter := sqltest.Count(p.db.Database())
		serveStore(t, p.Store)
		elapse(time.Second / 2)
		calls, begins := counter.Calls.Load(), counter.Begins.Load()
		elapse(time.Minute)
		assert.EqualValues(t, 60+4*2, counter.Calls.Load()-calls, "the polls, and four checks for problems")
		assert.Equal(t, begins, counter.Begins.Load())
	}, sqltest.SQLite)
}

func TestStoreServe_IsolatesFailingSchedules(t *testing.T) {
	eachStoreOnFakeClock(t, func(t *testing.T, p *storeProcess) {
		db := p.db.Database()
		if !db.OneWriter {
			services.Extended(t)
		}
		start := time.Now()
		p.putMany("good", 40, Every(10*time.Second))
		causes := map[string]string{
			"rejected": "", "panics": "no tenant", "zone": `unknown time zone "Mars/Olympus"`,
			"options": "invalid job_options", "instants": "invalid time", "missed": "unknown value 9",
		}
		for name := range causes {
			p.put(name, Cron("* * * * *", "UTC"), MissedAll)
		}
		p.put("rejected", Cron("* * * * *", "UTC"), MissedAll, job.Key("odd"))
		sqltest.RejectInserts(t, db, "jobs", "msg_key", sqltest.TriggerErrors(db)[0])
		for name, damage := range map[string]string{
			"zone": "zone = 'Mars/Olympus'", "options": "job_options = '{'", "instants": "next_instants = 'soon'", "missed": "missed = 9",
		} {
			sqltest.Exec(t, db, fmt.Sprintf("UPDATE stored_schedules SET %s WHERE schedule_name = '%s'", damage, name))
		}
		var fixed atomic.Bool
		var mu sync.Mutex // guards tries
		var tries []time.Duration
		p.To = hookedQueue{p.queue, func(msgs []settle.Message, publish func() error) error {
			if !fixed.Load() && slices.ContainsFunc(msgs, func(m settle.Message) bool { return m.Headers.Get(headerSchedule) == "panics" }) {
				mu.Lock()
				defer mu.Unlock()
				tries = slices.Compact(append(tries, time.Since(start).Truncate(time.Second)))
				panic("no tenant")
			}
			return publish()
		}}
		rt := p.runStore()

		elapse(time.Minute)
		assert.Len(t, p.jobsAfter(0), 40*6, "the other schedules are on time")
		for name, cause := range causes {
			assert.ErrorContains(t, p.get(name).Err, cause, name)
		}
		elapse(4 * time.Minute)
		assert.NoError(t, rt.Ready())
		symptoms := rt.Symptoms()
		require.Len(t, symptoms, 1)
		assert.Equal(t, `Stored schedules that need attention: 6, such as "instants".`, symptoms[0].Text)
		assert.ErrorContains(t, symptoms[0].Err, "invalid time")
		mu.Lock()
		assert.Len(t, tries, 8, "the delays are 1, 2, 4, 8, 16, 32 and 64 s, each up to a poll longer")
		mu.Unlock()

		fixed.Store(true)
		sqltest.Exec(t, db, "UPDATE stored_schedules SET zone = 'UTC' WHERE schedule_name = 'zone'")
		for _, name := range []string{"rejected", "options", "instants", "missed"} {
			p.put(name, Cron("* * * * *", "UTC"), MissedAll)
		}
		elapse(time.Minute + time.Second)
		runs := p.runs(start)
		for _, name := range []string{"panics", "zone", "rejected", "options", "missed"} {
			assert.Len(t, runs[name], 6, "%s has lost no instant", name)
		}
		assert.Len(t, runs["instants"], 1)
		elapse(time.Minute) // its error has stayed until that job
		assert.Empty(t, rt.Symptoms())
	})
}

func TestStoreOverdue_CountsWithoutAWorker(t *testing.T) {
	eachStoreOnFakeClock(t, func(t *testing.T, p *storeProcess) {
		p.putMany("late", 3, Every(time.Minute))
		p.put("on time", Every(2*time.Minute), MissedLast)
		require.NoError(t, p.Pause(t.Context(), "late0"))
		elapse(2*time.Minute + time.Second)
		count, example, err := p.Overdue(t.Context())
		require.NoError(t, err)
		assert.Equal(t, 2, count)
		assert.Equal(t, "late1", example.Name)
		assert.True(t, example.Overdue)
		assert.False(t, p.get("on time").Overdue)
	})
}

func TestStoreServe_EnqueuesNothingIfItCannotAdvance(t *testing.T) {
	eachStoreOnFakeClock(t, func(t *testing.T, p *storeProcess) {
		start := time.Now()
		p.put("odd", Every(time.Minute), MissedLast)
		p.put("good", Every(time.Minute), MissedLast)
		sqltest.Exec(t, p.db.Database(), "CREATE TRIGGER keep BEFORE UPDATE ON stored_schedules WHEN OLD.schedule_name = 'odd' BEGIN SELECT RAISE(IGNORE); END")
		rt := p.runStore()
		elapse(2*time.Minute + 10*time.Second)
		assert.Equal(t, map[string][]time.Duration{"good": {time.Minute, 2 * time.Minute}}, p.runs(start))
		assert.ErrorIs(t, rt.Services()[0].Err, errStoreSuppressed)
		assert.NoError(t, rt.Ready())
		assert.ErrorIs(t, p.Pause(t.Context(), "odd"), errStoreSuppressed)
	}, sqltest.SQLite)
}

func TestStoreServe_SurvivesAnOutage(t *testing.T) {
	eachStoreKind(t, func(t *testing.T, kind string) {
		sqltest.OnFakeClock(t, kind, sqltest.NewDatabase(t, kind), func(t *testing.T, connect func() *sqltest.ClockLine) {
			line := connect()
			p := newStoreProcess(t, kind, line).migrate()
			p.put("a", Every(10*time.Second), MissedAll)
			start := p.get("a").Next
			rt := p.runStore()
			elapse(time.Until(start))
			line.Refuse()
			line.Sever()
			elapse(2 * time.Minute)
			assert.Error(t, rt.Ready())
			line.Restore()
			elapse(19 * time.Second)
			assert.NoError(t, rt.Ready())
			assert.Len(t, p.runs(start)["a"], 14)
		})
	}, sqltest.Postgres, sqltest.MySQL)
}

func TestStoreServe_NeedsOnlySelectAndUpdate(t *testing.T) {
	dsn := sqltest.NewDatabase(t, sqltest.Postgres)
	owner := newStoreProcess(t, sqltest.Postgres, &sqltest.ClockLine{DSN: dsn}).migrate()
	db := owner.db.Database()
	role := sqltest.One[string](t, db, "SELECT current_schema()::text")
	const grant = "CREATE ROLE %[1]s; GRANT USAGE ON SCHEMA %[1]s TO %[1]s; GRANT SELECT ON stored_schedules TO %[1]s; GRANT INSERT ON jobs TO %[1]s"
	sqltest.Exec(t, db, fmt.Sprintf(grant, role))
	t.Cleanup(func() { sqltest.Exec(t, db, fmt.Sprintf("DROP OWNED BY %[1]s; DROP ROLE %[1]s", role)) })
	worker := newStoreProcess(t, sqltest.Postgres, &sqltest.ClockLine{DSN: dsn + "&role=" + role})
	ctx, cancel := context.WithTimeout(t.Context(), sqltest.Deadline)
	defer cancel()
	assert.ErrorAs(t, worker.Serve(ctx, func(error) {}), new(*settle.ConfigError), "without UPDATE")

	sqltest.Exec(t, db, "GRANT UPDATE ON stored_schedules TO "+role)
	owner.put("a", Every(100_000*time.Hour), MissedLast)
	require.NoError(t, worker.RunNow(t.Context(), "a"))
	serveStore(t, worker.Store)
	owner.awaitJobs(1)
}
