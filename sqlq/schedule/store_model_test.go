package schedule

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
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
	"github.com/settlemq/settle/internal/util/logs"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/database"
)

// This file compares a store with a model, on the fake clock. Three processes serve the store and crash, while
// a fourth changes schedules. The model only adds up the instants that each schedule owes. After each step,
// every new job must pay one of them, and a live process must have left none unpaid for long.

// SETTLE_STORE_SEEDS selects the seeds, as in 7 or 1-200.
func TestStore_MatchesModel(t *testing.T) {
	eachStoreKind(t, func(t *testing.T, kind string) {
		first, last := modelSeeds(t, kind)
		for seed := first; seed <= last; seed++ {
			t.Run(fmt.Sprint(seed), func(t *testing.T) {
				if seed >= first+4 {
					services.Extended(t)
				}
				sqltest.AllowFallbacks(t) // a crash can fail a whole batch
				sqltest.OnFakeClock(t, kind, sqltest.NewDatabase(t, kind), func(t *testing.T, connect func() *sqltest.ClockLine) {
					runStoreModel(t, kind, connect, seed)
				})
			})
		}
	})
}

func modelSeeds(t *testing.T, kind string) (first, last uint64) {
	if text := os.Getenv("SETTLE_STORE_SEEDS"); text != "" {
		n, _ := fmt.Sscanf(text, "%d-%d", &first, &last)
		require.Positive(t, n, "SETTLE_STORE_SEEDS must be a positive integer, or a range such as 1-200")
		return first, max(first, last)
	}
	switch {
	case kind == sqltest.SQLite && services.All():
		return 1, 500
	case kind == sqltest.SQLite:
		return 1, 10
	case services.All():
		return 1, 20
	}
	services.Extended(t)
	return 1, 2
}

// modelTimes are times that are a period apart.
type modelTimes struct {
	when   When
	period time.Duration
}

// after returns the first instant after at, whatever the end. Only a job's header and Next include the offset.
func (s *modelSchedule) after(at time.Time) time.Time {
	origin := time.Unix(0, 0)
	if start := s.put.Start; !start.IsZero() {
		at = later(at, start.Add(-1))
		if _, ok := s.times.when.(every); ok {
			origin = start.Add(-s.times.period)
		}
	}
	return origin.Add((at.Sub(origin)/s.times.period + 1) * s.times.period).UTC()
}

func later(a, b time.Time) time.Time {
	return slices.MaxFunc([]time.Time{a, b}, time.Time.Compare)
}

func (s *modelSchedule) endsBefore(at time.Time) bool {
	return !s.put.End.IsZero() && at.After(s.put.End)
}

// count adds the instants that are due at now to owed.
func (s *modelSchedule) count(now time.Time) {
	for at := s.after(s.counted); !s.paused && !at.After(now.Add(-s.offset)) && !s.endsBefore(at); at = s.after(at) {
		s.owed = append(s.owed, at)
		s.counted = at
	}
}

// settle removes the first n instants from owed.
func (s *modelSchedule) settle(n int) {
	s.last = s.owed[n-1]
	s.owed = s.owed[n:]
}

// follow takes over the state of old, as of a put at now. A new spread moves the instants, and adds or removes none.
func (s *modelSchedule) follow(old *modelSchedule, now time.Time) {
	s.paused = s.paused || old.paused
	s.requested = old.requested
	s.last = old.last
	if s.paused {
		return
	}
	s.owed, s.counted = old.owed, old.counted
	reached := now.Add(-min(old.offset, s.offset))
	ends := !s.put.End.Equal(old.put.End) && (s.endsBefore(reached) || old.endsBefore(reached))
	if ends || s.times.period != old.times.period || !s.put.Start.Equal(old.put.Start) {
		previous := *old
		previous.count(reached.Add(old.offset))
		s.owed = slices.DeleteFunc(previous.owed, func(at time.Time) bool { return at.After(reached) || s.endsBefore(at) || old.endsBefore(at) })
		s.counted = later(reached, s.last)
		if s.missed != MissedAll {
			s.owed = s.owed[max(len(s.owed)-1, 0):]
		}
	}
	s.count(now)
	moved := func(at time.Time) bool { return at.After(now.Add(-old.offset)) && !at.After(now.Add(-s.offset)) }
	if s.missed == MissedNone && slices.ContainsFunc(s.owed, moved) { // it would be too late
		s.counted = now.Add(-s.offset).UTC()
		s.owed = []time.Time{s.counted}
	}
}

// modelSchedule is what the model knows of one schedule.
type modelSchedule struct {
	link           modelLink
	put            Stored
	times          modelTimes
	missed         Missed
	body, queue    string
	unique, paused bool
	offset         time.Duration // of the spread
	last           time.Time     // the latest instant that was paid or skipped
	counted        time.Time     // owed covers the instants up to this time
	owed           []time.Time   // the instants that are due and not enqueued
	requested      time.Time     // of RunNow
	excused        time.Time     // it may be in backoff until then
}

// rejectedBody marks a job that the processes reject while storeModel.rejecting is set.
const rejectedBody = "rejected"

// modelProcess is a process that serves the store.
type modelProcess struct {
	*storeProcess
	line    *sqltest.ClockLine
	serving sync.WaitGroup
	ctx     context.Context // ends with a crash; nil before the first start
	crash   func()
	doomed  atomic.Int32 // 1: it crashes before its next publish, 2: after it
}

func (p *modelProcess) alive() bool { return p.ctx != nil && p.ctx.Err() == nil }

type storeModel struct {
	*storeProcess
	t         *testing.T
	random    *rand.Rand
	processes []*modelProcess
	schedules map[string]*modelSchedule
	keys      map[string]bool // the unique keys that jobs hold
	seen      int64           // the id of the last job
	versions  int
	rejecting atomic.Bool
	held      atomic.Value // the name of the schedule whose unique key an open transaction holds
	steps     []string
}

func runStoreModel(t *testing.T, kind string, connect func() *sqltest.ClockLine, seed uint64) {
	m := &storeModel{
		storeProcess: newStoreProcess(t, kind, connect()).migrate(), t: t, random: rand.New(rand.NewPCG(seed, 0)),
		schedules: make(map[string]*modelSchedule), keys: make(map[string]bool),
	}
	for range 3 {
		line := connect()
		m.processes = append(m.processes, &modelProcess{storeProcess: newStoreProcess(t, kind, line), line: line})
	}
	defer func() {
		m.crashAll()
		if t.Failed() {
			t.Log("steps:\n" + strings.Join(m.steps, "\n"))
		}
	}()
	for range 4 {
		m.put(m.Store, m.name())()
	}
	for range 40 {
		m.step()
		m.pass(time.Duration(m.random.IntN(3)) * 170 * time.Millisecond)
	}
	m.rejecting.Store(false)
	m.crashAll()
	m.pass(lastRetry + time.Second)
	m.catchUp()
}

func (m *storeModel) note(format string, args ...any) {
	m.steps = append(m.steps, time.Now().UTC().Format("15:04:05.000 ")+fmt.Sprintf(format, args...))
}

func pickOne[T any](m *storeModel, from ...T) T { return from[m.random.IntN(len(from))] }

// modelNames are a few names, some of which a collation could confuse.
var modelNames = []string{"a", "A", "a ", "ä", "b"}

func (m *storeModel) name() string { return pickOne(m, modelNames...) }

func (m *storeModel) step() {
	switch n := m.random.IntN(20); {
	case n < 7:
		m.change(m.Store, m.name())()
	case n < 10:
		m.changeInTx()
	case n < 13:
		m.start(pickOne(m, m.processes...))
	case n < 15:
		m.note("doom a process")
		pickOne(m, m.processes...).doomed.Store(pickOne[int32](m, 1, 2))
	case n < 16:
		m.note("outage")
		m.crashAll()
		m.pass(pickOne(m, 5*time.Second, 70*time.Second, 200*time.Second))
	case n < 17:
		m.note("complete the jobs")
		sqltest.Exec(m.t, m.db.Database(), "UPDATE jobs SET unique_key = NULL")
		clear(m.keys)
	case n < 18:
		m.rejecting.Store(!m.rejecting.Load())
		m.note("rejecting: %t", m.rejecting.Load())
	case n < 19:
		m.holdKey()
	default:
		m.catchUp()
	}
}

// holdKey lets the publishes of one schedule fail as for a locked key. A real lock wait would depend on real time.
// The other schedules stay on time, and that one continues soon after the key is free.
func (m *storeModel) holdKey() {
	name := m.name()
	m.note("hold the key of %q", name)
	m.held.Store(name)
	m.catchUp()
	m.pass(pickOne(m, 0, 15*time.Second))
	m.note("free the key")
	m.held.Store("")
	m.pass(lockedRetry)
	m.catchUp()
}

func (m *storeModel) start(p *modelProcess) {
	if p.alive() {
		return
	}
	m.note("start a process")
	p.serving.Wait()
	ctx, cancel := context.WithCancel(logs.With(context.Background(), slog.New(slog.DiscardHandler)))
	p.ctx = ctx
	p.crash = func() {
		p.line.Sever()
		cancel()
	}
	store := &Store{DB: p.db, To: hookedQueue{p.queue, func(msgs []settle.Message, publish func() error) error {
		for _, msg := range msgs {
			msg.Headers["enqueued"] = formatTime(time.Now())
			if m.rejecting.Load() && strings.Contains(string(msg.Body), rejectedBody) {
				return errors.New("rejected by middleware")
			}
			if m.held.Load() == msg.Headers.Get(headerSchedule) {
				return database.ErrKeyUncommitted
			}
		}
		doom := p.doomed.Swap(0)
		if doom == 0 {
			return publish()
		}
		defer p.crash()
		if doom == 1 {
			return context.Canceled
		}
		return publish()
	}}}
	p.serving.Go(func() { assert.NoError(m.t, store.Serve(ctx, func(error) {})) })
}

func (m *storeModel) crashAll() {
	for _, p := range m.processes {
		if p.alive() {
			p.crash()
		}
		p.serving.Wait()
	}
}

// change makes a random call of s. The result applies it to the model, as of the time of the call.
func (m *storeModel) change(s *Store, name string) (commit func()) {
	ctx := m.t.Context()
	now := time.Now().UTC()
	known := m.schedules[name]
	var err error
	switch verb := pickOne(m, "put", "put", "put", "sync", "pause", "resume", "resume", "run", "delete"); verb {
	case "put":
		return m.put(s, name)
	case "sync":
		return m.sync(s, pickOne(m, "", "a", "ä"))
	case "pause":
		m.note("pause %q", name)
		err = s.Pause(ctx, name)
		commit = func() {
			known.paused = true
			known.owed = nil
		}
	case "resume":
		m.note("resume %q", name)
		err = s.Resume(ctx, name)
		commit = func() {
			if known.paused {
				known.paused = false
				known.counted = later(now.Add(-known.offset), known.last)
			}
		}
	case "run":
		m.note("run %q", name)
		err = s.RunNow(ctx, name)
		commit = func() {
			if known.requested.IsZero() {
				known.requested = now
			}
		}
	default:
		m.note("delete %q", name)
		err = s.Delete(ctx, name)
		commit = func() { delete(m.schedules, name) }
	}
	if known == nil {
		require.ErrorIs(m.t, err, ErrNoEntry)
		return func() {}
	}
	require.NoError(m.t, err)
	return commit
}

func (m *storeModel) put(s *Store, name string) (commit func()) {
	stored, commit := m.newVersion(name)
	require.NoError(m.t, s.Put(m.t.Context(), stored))
	return commit
}

// sync lists each name under the prefix as it is, or with a new version, or not at all.
func (m *storeModel) sync(s *Store, prefix string) (commit func()) {
	m.note("sync %q", prefix)
	var list []Stored
	var commits []func()
	for _, name := range modelNames {
		switch known, n := m.schedules[name], m.random.IntN(5); {
		case !strings.HasPrefix(name, prefix):
		case n == 0:
			m.note("omit %q", name)
			commits = append(commits, func() { delete(m.schedules, name) })
		case n < 3 && known != nil:
			unchanged := known.put
			unchanged.Paused = false
			list = append(list, unchanged)
		default:
			stored, commit := m.newVersion(name)
			list = append(list, stored)
			commits = append(commits, commit)
		}
	}
	require.NoError(m.t, s.Sync(m.t.Context(), prefix, list))
	return func() {
		for _, commit := range commits {
			commit()
		}
	}
}

// newVersion returns a random schedule, and a function that applies its put to the model.
func (m *storeModel) newVersion(name string) (_ Stored, commit func()) {
	m.versions++
	next := modelSchedule{
		times: pickOne(m, modelTimes{Every(time.Second), time.Second}, modelTimes{Every(2500 * time.Millisecond), 2500 * time.Millisecond},
			modelTimes{Every(7*time.Second + 1), 7*time.Second + 1}, modelTimes{Cron("* * * * *", ""), time.Minute},
			modelTimes{Cron("*/3 * * * *", "Asia/Kolkata"), 3 * time.Minute}),
		missed: pickOne(m, MissedLast, MissedAll, MissedAll, MissedNone),
		body:   fmt.Sprint(pickOne(m, "version", "version", "version", rejectedBody), " ", m.versions),
		queue:  pickOne(m, "main", "other"),
		unique: m.random.IntN(5) == 0,
		paused: m.random.IntN(10) == 0,
	}
	var options []job.Option
	if next.unique {
		options = append(options, job.Unique(name))
	}
	now := time.Now().UTC()
	near := func() time.Time { return now.Add(time.Duration(m.random.IntN(20_000)-8000) * time.Millisecond) }
	start, end := pickOne(m, time.Time{}, time.Time{}, near()), pickOne(m, time.Time{}, time.Time{}, near())
	if old := m.schedules[name]; old != nil && m.random.IntN(2) == 0 {
		next.times, start = old.times, old.put.Start
	}
	if !end.IsZero() {
		end = later(start, end)
	}
	spread := pickOne(m, 0, 0, next.times.period, 10*time.Second, 2*time.Minute)
	next.offset = (&storedRow{name: name, storedDefinition: storedDefinition{spread: spread}}).offset()
	next.counted = now.Add(-next.offset)
	m.note("put %q: %v from %v to %v, offset %v, missed %d, %q, %s, unique %t, paused %t",
		name, next.times.when, start, end, next.offset, next.missed, next.body, next.queue, next.unique, next.paused)
	next.put = Stored{
		Name: name, When: next.times.when, Missed: next.missed, Queue: next.queue, Job: storedReport.Template(next.body, options...),
		Start: start, End: end, Spread: spread, Paused: next.paused,
	}
	return next.put, func() {
		if old := m.schedules[name]; old != nil {
			next.follow(old, now)
			next.link = old.link
		}
		m.schedules[name] = &next
	}
}

// changeInTx makes a change in a transaction, which a server keeps open while instants pass.
func (m *storeModel) changeInTx() {
	m.note("begin")
	tx, in := m.begin()
	commit := m.change(in, m.name())
	if !m.db.Database().OneWriter {
		time.Sleep(time.Duration(m.random.IntN(4)) * 900 * time.Millisecond)
		synctest.Wait()
	}
	if m.random.IntN(3) == 0 {
		m.note("roll back")
		require.NoError(m.t, tx.Rollback())
		return
	}
	m.note("commit")
	require.NoError(m.t, tx.Commit())
	commit()
}

// pass lets time pass, and then checks the new jobs and every schedule.
func (m *storeModel) pass(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
	now := time.Now()
	for _, s := range m.schedules {
		s.count(now)
	}
	for _, j := range m.jobsAfter(m.seen) {
		m.seen = j.id
		m.pay(j)
	}
	page, _, err := m.List(m.t.Context(), "", "", 0)
	require.NoError(m.t, err)
	require.Len(m.t, page, len(m.schedules))
	for _, stored := range page {
		m.compare(stored, now)
	}
}

// pay checks that a job is owed.
func (m *storeModel) pay(j storedJob) {
	s := m.schedules[j.schedule]
	require.NotNil(m.t, s, "%+v has no schedule", j)
	require.Equal(m.t, `"`+s.body+`"`, j.body)
	require.Equal(m.t, s.queue, j.queue)
	if s.unique {
		require.False(m.t, m.keys[s.queue+j.schedule], "%+v has a taken key", j)
		m.keys[s.queue+j.schedule] = true
	}
	enqueued := stamp(j.headers.Get("enqueued")).orZero()
	require.False(m.t, enqueued.Before(j.instant), "%+v is early", j)
	i := slices.IndexFunc(s.owed, j.instant.Add(-s.offset).Equal)
	superseded := i >= 0 && i+1 < len(s.owed) && !s.owed[i+1].Add(s.offset).After(enqueued)
	allowed := map[Missed]bool{
		MissedAll:  i == 0,
		MissedLast: i >= 0 && !superseded,
		MissedNone: i >= 0 && !superseded && enqueued.Sub(j.instant) <= time.Minute,
	}
	s.link = modelLink{job: j, enqueued: enqueued, manual: !allowed[s.missed]}
	if allowed[s.missed] {
		s.settle(i + 1)
		return
	}
	require.True(m.t, j.instant.Equal(s.requested), "%+v is not owed; the schedule owes %v", j, s.owed)
	s.requested = time.Time{}
}

// compare removes the runs that a schedule has skipped for a good reason, and compares the rest.
func (m *storeModel) compare(stored Stored, now time.Time) {
	s := m.schedules[stored.Name]
	require.NotNil(m.t, s, "%q was deleted", stored.Name)
	taken := s.unique && m.keys[s.queue+stored.Name]
	pending := func(at time.Time) bool { return !stored.Next.IsZero() && !at.Add(s.offset).Before(stored.Next) }
	if handled := len(slices.DeleteFunc(slices.Clone(s.owed), pending)); handled > 0 {
		tooOld := s.missed == MissedNone && now.Sub(s.owed[handled-1].Add(s.offset)) > time.Minute
		require.True(m.t, taken || tooOld, "%q has lost %v", stored.Name, s.owed[:handled])
		for _, at := range s.owed[:handled] {
			s.link.skip(at.Add(s.offset))
		}
		s.link.failed = s.link.failed && !taken
		s.settle(handled)
	}
	if taken && !stored.RunRequested && !s.requested.IsZero() {
		s.link.runSkipped = s.requested
		s.link.failed = false
		s.requested = time.Time{}
	}
	s.link.compare(m.t, stored)
	var next time.Time
	switch {
	case len(s.owed) > 0:
		next = s.owed[0].Add(s.offset)
	case !s.paused && !s.endsBefore(s.after(s.counted)):
		next = s.after(s.counted).Add(s.offset)
	}
	require.Equal(m.t, next, stored.Next, "the next instant of %q", stored.Name)
	require.Equal(m.t, s.paused, stored.Paused, stored.Name)
	require.Equal(m.t, !s.requested.IsZero(), stored.RunRequested, stored.Name)
	if stored.Err != nil && strings.Contains(s.body, rejectedBody) && (m.rejecting.Load() || s.excused.IsZero()) {
		s.excused = now.Add(lastRetry)
	}
}

// modelLink is a schedule's last job, and what has happened since.
type modelLink struct {
	job        storedJob
	enqueued   time.Time
	manual     bool
	skipped    int
	runSkipped time.Time
	failed     bool // it has shown an error, and no job has been published since
}

// skip counts an instant without a job, unless a requested job has followed it.
func (l *modelLink) skip(at time.Time) {
	if !l.manual || at.After(l.enqueued) {
		l.skipped++
	}
}

func (l *modelLink) compare(t *testing.T, stored Stored) {
	var want LastJob
	if l.job.id != 0 {
		want = LastJob{ID: fmt.Sprint(l.job.id), Queue: l.job.queue, Table: "jobs", Manual: l.manual, State: sqlq.JobReady}
	}
	require.Equal(t, want, stored.LastJob, "the last job of %q", stored.Name)
	require.Equal(t, l.job.instant, stored.Last, "the last run of %q", stored.Name)
	require.Equal(t, l.skipped, stored.Skipped, "the skipped instants of %q", stored.Name)
	require.Equal(t, l.skipped > 0, stored.SkipReason != "", stored.Name)
	require.Equal(t, stored.SkipReason == SkipDuplicate, stored.Blocked, "no job of %q ever runs", stored.Name)
	require.Equal(t, l.runSkipped, stored.RunSkipped, "the skipped request of %q", stored.Name)
	require.False(t, l.failed && stored.Err == nil, "%q has lost its error", stored.Name)
	l.failed = stored.Err != nil
}

// catchUp lets a healthy process run. No run may then be late, unless its own job was rejected or its key is held.
func (m *storeModel) catchUp() {
	m.note("catch up")
	p := pickOne(m, m.processes...)
	p.doomed.Store(0)
	m.start(p)
	began := time.Now()
	m.pass(4 * time.Second)
	problemNames(m.t, m.Store)
	for name, s := range m.schedules {
		if began.After(s.excused) && m.held.Load() != name {
			require.False(m.t, slices.ContainsFunc(s.owed, began.Add(-s.offset).After), "%q still owes %v", name, s.owed)
			require.Zero(m.t, s.requested, "%q still owes a requested run", name)
		}
	}
}
