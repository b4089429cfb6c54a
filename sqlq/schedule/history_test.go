package schedule

import (
	"context"
	"log/slog"
	"maps"
	"slices"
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
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/outbox"
)

func historyOf(t *testing.T, s *Scheduler, name string, tables ...sqlq.Browser) History {
	t.Helper()
	all, err := s.History(t.Context(), tables...)
	require.NoError(t, err)
	require.Contains(t, all, name)
	return all[name]
}

// stored returns an entry's history as a process without entries sees it.
func (d *deployment) stored(name string) History {
	d.t.Helper()
	return historyOf(d.t, &Scheduler{DB: d.db}, name, d.jobs)
}

func (d *deployment) runRowIDs() []string {
	return slices.Collect(maps.Keys(indexRows(d.rows()).under(runPrefix)))
}

func jobIDs(h History) (ids []string) {
	for _, run := range h.Runs {
		ids = append(ids, run.JobID)
	}
	return ids
}

func TestHistory_HasTheLatestRunsOfEachTrigger(t *testing.T) {
	t.Parallel()
	eachDatabase(t, func(t *testing.T, open func() DB) {
		d := deploy(t, open())
		d.now = time.Date(2020, 1, 1, 12, 0, 0, 0, time.UTC) // before the database's time, which RunNow uses
		began := d.now
		s := &Scheduler{DB: d.db, Entries: []Entry{{Name: "Größe", When: hourly, To: d.jobs, Message: stamped, RunOnStart: true, Missed: MissedAll}}}
		replicas := []*runner{prepare(t, s, &d.now), prepare(t, s, &d.now)}
		d.pollAll(0, replicas...)
		d.pollAll(time.Hour, replicas[1])
		history := historyOf(t, s, "größe")
		assert.Equal(t, "jobs/main", history.Queue)
		require.Len(t, history.Runs, 2)
		ids := jobIDs(history)
		assert.Equal(t, []Run{{At: d.now, Trigger: TriggerDue, JobID: ids[0]}, {At: began, Trigger: TriggerStart, JobID: ids[1]}}, history.Runs)

		d.pollAll(7*time.Hour, replicas...)
		require.NoError(t, s.RunNow(t.Context(), "GRÖßE"))
		history = d.stored("größe")
		assert.Equal(t, "jobs/main", history.Queue)
		assert.Equal(t, historyOf(t, s, "größe").Runs, history.Runs)
		require.Len(t, history.Runs, maxRuns)
		assert.Equal(t, TriggerManual, history.Runs[0].Trigger)
		var bodies []string
		for _, id := range jobIDs(history)[1:] {
			info, err := history.Jobs.Get(t.Context(), id)
			require.NoError(t, err)
			bodies = append(bodies, string(info.Message.Body))
		}
		assert.Equal(t, []string{"1 20:00:00", "1 19:00:00", "1 18:00:00", "1 17:00:00"}, bodies)

		require.Len(t, d.runRowIDs(), 1)
		id := d.runRowIDs()[0]
		assert.True(t, strings.HasPrefix(id, `\start `), "releases with RunOnStart ignore these rows")
		assert.False(t, listedAsOverdue(id, d.rows()[id], d.now.AddDate(9, 0, 0)), "earlier releases list them")
	})
}

func TestHistory_ReadsTheStoredFormat(t *testing.T) {
	t.Parallel()
	d := deploy(t, openFile(t))
	const row = `\start \jobs ca978112ca1bbdca TABLE 1798000060,due,7,skipped garbage 1,due,%zz 1798000000,start,a+b%2Cc`
	sqltest.Exec(t, d.db.Database(), "INSERT INTO schedules VALUES (?, 'invalid')", strings.Replace(row, "TABLE", digest("main.jobs"), 1))
	s := &Scheduler{DB: d.db, Entries: []Entry{{Name: "a", When: hourly, To: d.jobs, Message: stamped}}}
	assert.Equal(t, []Run{
		{At: time.Unix(1798000060, 0).UTC(), Trigger: TriggerDue, JobID: "7", Skipped: true},
		{At: time.Unix(1798000000, 0).UTC(), Trigger: TriggerStart, JobID: "a b,c"},
	}, historyOf(t, s, "a").Runs)
}

func TestHistory_KeepsConcurrentRuns(t *testing.T) {
	t.Parallel()
	eachDatabase(t, func(t *testing.T, open func() DB) {
		d := deploy(t, open())
		s := &Scheduler{DB: d.db, Entries: []Entry{{Name: "a", When: hourly, To: d.jobs, Message: stamped}}}
		var calls sync.WaitGroup
		for range 4 {
			calls.Go(func() { assert.NoError(t, s.RunNow(t.Context(), "a")) })
		}
		calls.Wait()
		assert.ElementsMatch(t, []string{"1", "2", "3", "4"}, jobIDs(historyOf(t, s, "a")))
	})
}

func TestHistory_SurvivesOutdatedReads(t *testing.T) {
	t.Parallel()
	d := deploy(t, openFile(t))
	r := d.service("a", hourly, d.jobs)
	pollOnce(t, r)
	record := func(rows map[string]stamp, id string) {
		d.now = d.now.Add(time.Second)
		require.NoError(t, r.writeRuns(t.Context(), r.entries[0], rows, []Run{{At: d.now, Trigger: TriggerDue, JobID: id}}))
	}
	empty := d.rows()
	record(empty, "1")
	record(empty, "2")
	outdated := d.rows()
	record(outdated, "3")
	record(outdated, "4")
	assert.Equal(t, []string{"4", "3", "2", "1"}, jobIDs(d.stored("a")))
	assert.Len(t, d.runRowIDs(), 2, "only the first runs add rows")
}

func TestHistory_MarksSkippedRuns(t *testing.T) {
	t.Parallel()
	eachDatabase(t, func(t *testing.T, open func() DB) {
		d := deploy(t, open())
		entry := Entry{Name: "a", To: d.jobs, Message: job.Define[int]("a").Periodic(nil, job.Unique("all"))}
		d.restart(0, entry)
		d.restart(time.Hour, entry) // a skipped start is no run
		d.restart(24*time.Hour, entry)
		runs := d.stored("a").Runs
		require.Len(t, runs, 2)
		assert.Equal(t, Run{At: d.now, Trigger: TriggerDue, JobID: runs[1].JobID, Skipped: true}, runs[0])
		assert.False(t, runs[1].Skipped)
	})
}

func TestHistory_KeepsTheLatestJobBehindSkipsThatNameNone(t *testing.T) {
	t.Parallel()
	eachDatabase(t, func(t *testing.T, open func() DB) {
		d := deploy(t, open())
		message := job.Define[int]("a").Periodic(nil, job.UniqueFor("all", 24*time.Hour))
		s := &Scheduler{DB: d.db, Entries: []Entry{{Name: "a", When: hourly, To: d.jobs, Message: message, Missed: MissedAll}}}
		r := prepare(t, s, &d.now)
		d.pollAll(0, r)
		d.pollAll(7*time.Hour, r) // one publish with six skips
		for range maxRuns {
			d.pollAll(time.Hour, r)
		}
		history := d.stored("a")
		assert.Equal(t, []string{"", "", "", "", onlyJob(t, d.jobs).ID}, jobIDs(history))
		assert.Equal(t, Run{At: d.now, Trigger: TriggerDue, Skipped: true}, history.Runs[0])
	})
}

func TestHistory_FitsLongJobIDs(t *testing.T) {
	t.Parallel()
	uuid := Run{At: noon, Trigger: TriggerManual, JobID: "0191b2c4-7d3e-7a10-9c55-3f2a8e6d4b01"}
	read := func(runs ...Run) []Run {
		id := runRowID("a", tableDigest("public.jobs"), runs)
		assert.LessOrEqual(t, len(id), maxName)
		return readRunRow(map[string]stamp{id: ""}, "a").runs
	}
	var runs []Run
	for range maxRuns {
		runs = append(runs, uuid)
		uuid.At = uuid.At.Add(-time.Hour)
	}
	assert.Equal(t, runs[:3], read(runs...))
	long := Run{At: noon, Trigger: TriggerDue, JobID: strings.Repeat("é", 100)}
	assert.Equal(t, []Run{{At: noon, Trigger: TriggerDue}, uuid}, read(long, uuid))
}

func TestHistory_BeginsAgainInAnotherTable(t *testing.T) {
	t.Parallel()
	d := deploy(t, openFile(t))
	d.runFor(3, d.service("a", Every(time.Minute), d.jobs))
	moved := d.queue("moved", "main")
	s := &Scheduler{DB: d.db, Entries: []Entry{{Name: "a", When: Every(time.Minute), To: moved, Message: stamped}}}
	assert.Empty(t, historyOf(t, s, "a").Runs, "the ids belong to the other table")
	d.runFor(1, prepare(t, s, &d.now))
	history := d.stored("a")
	assert.Equal(t, "main.moved/main", history.Queue)
	assert.Nil(t, history.Jobs, "the reader does not know that table")
	assert.Equal(t, []string{"1"}, jobIDs(history))
}

// countsCalls is a custom target that extends a queue.
type countsCalls struct {
	*engine.Queue
	calls int
}

func (c *countsCalls) PublishIn(ctx context.Context, tx engine.Execer, msgs ...settle.Message) error {
	c.calls++
	return c.Queue.PublishIn(ctx, tx, msgs...)
}

func TestHistory_OfOtherTargets(t *testing.T) {
	t.Parallel()
	d := deploy(t, openFile(t))
	box := outbox.New(d.db, outbox.Standard("outbox"), outbox.Options{Logger: sqltest.Quiet})
	require.NoError(t, box.CreateTable(t.Context()))
	extended := &countsCalls{Queue: d.jobs}
	s := &Scheduler{DB: d.db}
	for name, to := range map[string]Target{"outbox": box, "custom": &broken{Target: d.jobs}, "extended": extended} {
		s.Entries = append(s.Entries, Entry{Name: name, When: hourly, To: to, Message: stamped, RunOnStart: true})
	}
	d.runFor(1, prepare(t, s, &d.now))
	assert.Equal(t, 3, d.count("jobs")+d.count("outbox"))
	assert.Equal(t, History{Queue: "outbox"}, historyOf(t, s, "outbox"))
	assert.Equal(t, History{}, historyOf(t, s, "custom"))
	assert.Len(t, historyOf(t, s, "extended").Runs, 1)
	assert.Equal(t, 1, extended.calls)
}

func TestHistory_KeepsTheDefaultOfAnIDThatMySQLCannotReport(t *testing.T) {
	t.Parallel()
	d := deploy(t, open(t, sqltest.MySQL, sqltest.NewDatabase(t, sqltest.MySQL)))
	db := d.db.Database()
	sqltest.Exec(t, db, "ALTER TABLE jobs MODIFY id VARCHAR(64) NOT NULL DEFAULT (CONCAT('job_', UUID()))")
	d.runFor(3, d.service("a", Every(time.Minute), engine.NewQueue(db, d.jobs.Table())))
	assert.Equal(t, 2, sqltest.One[int](t, db, "SELECT count(*) FROM jobs WHERE id LIKE 'job%'"))
	assert.Empty(t, d.stored("a").Runs)
}

func TestHistory_NeedsNoDeletePrivilege(t *testing.T) {
	t.Parallel()
	d, limited := deployWithRole(t, "SELECT, INSERT")
	limited.runFor(8, limited.service("a", Every(time.Minute), limited.jobs))
	assert.Equal(t, []string{"7", "6", "5", "4", "3"}, jobIDs(d.stored("a")))
}

func TestHistory_IsOmittedIfIDsCannotBeRead(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct{ privileges, statements string }{
		"privilege": {"INSERT", "SELECT 1"},
		"rule":      {"SELECT, INSERT", "CREATE RULE never AS ON INSERT TO jobs WHERE new.queue = 'other' DO INSTEAD NOTHING"},
		"policy":    {"SELECT, INSERT", "ALTER TABLE jobs ENABLE ROW LEVEL SECURITY; CREATE POLICY only_inserts ON jobs FOR INSERT WITH CHECK (true)"},
	} {
		t.Run(name, func(t *testing.T) {
			d, limited := deployWithRole(t, c.privileges)
			sqltest.Exec(t, d.db.Database(), c.statements)
			s := &Scheduler{DB: limited.db, Entries: []Entry{{Name: "a", When: Every(time.Minute), To: limited.jobs, Message: stamped}}}
			r := prepare(t, s, &limited.now)
			var log strings.Builder
			r.Logger = slog.New(slog.NewTextHandler(&log, nil))
			limited.runFor(4, r)
			require.NoError(t, s.RunNow(t.Context(), "a"))
			assert.Equal(t, 4, d.count("jobs"))
			assert.Equal(t, 1, strings.Count(log.String(), "grant SELECT"), log.String())
			assert.Empty(t, d.stored("a").Runs)
		})
	}
}

func TestHistory_FailingWritesDoNotStopTheEntry(t *testing.T) {
	t.Parallel()
	for _, trigger := range []string{
		"BEFORE INSERT ON schedules WHEN new.entry LIKE '%,due,%' BEGIN SELECT RAISE(ABORT, 'no'); END",
		"BEFORE INSERT ON schedules WHEN new.entry LIKE '%,due,%' BEGIN SELECT RAISE(IGNORE); END",
		"BEFORE UPDATE OF entry ON schedules BEGIN SELECT RAISE(IGNORE); END",
	} {
		d := deploy(t, openFile(t))
		sqltest.Exec(t, d.db.Database(), "CREATE TRIGGER never "+trigger)
		r := d.service("a", Every(time.Minute), d.jobs)
		var log strings.Builder
		r.Logger = slog.New(slog.NewTextHandler(&log, nil))
		d.runFor(4, r)
		assert.Equal(t, 3, d.count("jobs"), trigger)
		assert.Equal(t, 1, strings.Count(log.String(), recordTask.Name), trigger)
	}
}

func TestForget_DeletesTheRunsWithTheLastRow(t *testing.T) {
	t.Parallel()
	eachDatabase(t, func(t *testing.T, open func() DB) {
		d := deploy(t, open())
		d.now = time.Date(2020, 1, 1, 12, 0, 0, 0, time.UTC) // overdue by the database's clock
		d.runFor(2, d.service("a", Every(time.Minute), d.jobs), d.service("b", Every(time.Minute), d.jobs))
		require.Len(t, d.runRowIDs(), 2)
		respelled := &Scheduler{DB: d.db, Entries: []Entry{{Name: "a", When: hourly, To: d.jobs, Message: stamped}}}
		pollOnce(t, prepare(t, respelled, &d.now))
		require.NoError(t, respelled.Forget(t.Context(), "a"))
		assert.Len(t, historyOf(t, respelled, "a").Runs, 1, "the entry continues")

		require.NoError(t, (&Scheduler{DB: d.db}).Forget(t.Context(), "A"))
		assert.Len(t, d.runRowIDs(), 1)
		assert.Len(t, d.stored("b").Runs, 1)
	})
}
