package schedule

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
)

// rowClock applies the rules to one row, with a punctual worker and no database.
type rowClock struct {
	t   *testing.T
	row storedRow
	now time.Time
}

// newRowClock returns a row whose offset is 79% of its spread.
func newRowClock(t *testing.T, now time.Time) *rowClock {
	return &rowClock{t: t, row: storedRow{name: "a"}, now: now}
}

func (c *rowClock) tryPut(s Stored) error {
	s.Name = c.row.name
	if s.Job == nil {
		s.Job = storedReport.Template("x")
	}
	def, err := s.define(nil)
	require.NoError(c.t, err)
	return c.row.put(def, storedWhens{}, c.now)
}

func (c *rowClock) put(s Stored) {
	c.t.Helper()
	require.NoError(c.t, c.tryPut(s))
}

// pass returns the instants that are enqueued during d, in UTC.
func (c *rowClock) pass(d time.Duration) (instants []string) {
	c.t.Helper()
	end := c.now.Add(d)
	for c.row.due != 0 && c.row.due <= end.UnixMicro() {
		c.now = time.UnixMicro(max(c.row.due, c.now.UnixMicro()))
		jobs, err := c.row.advance(storedWhens{}.get(c.row.times), c.now)
		require.NoError(c.t, err)
		for _, m := range jobs {
			at := stamp(m.Headers.Get(headerInstant)).orZero()
			require.False(c.t, at.After(c.now), "%v is early", at)
			instants = append(instants, at.Format("Jan 2 15:04"))
		}
	}
	c.now = end
	return instants
}

func june(day, hour, minute int) time.Time {
	return time.Date(2030, 6, day, hour, minute, 0, 0, time.UTC)
}

const day = 24 * time.Hour

func TestStored_RunsFromStartToEnd(t *testing.T) {
	daily := Cron("0 7 * * *", "")
	for name, c := range map[string]struct {
		Stored
		want []string
	}{
		"both are inclusive":  {Stored{When: daily, Start: june(2, 7, 0), End: june(3, 7, 0)}, []string{"Jun 2 07:00", "Jun 3 07:00"}},
		"between instants":    {Stored{When: daily, Start: june(2, 7, 1), End: june(4, 6, 59)}, []string{"Jun 3 07:00"}},
		"before the offset":   {Stored{When: daily, Start: june(2, 7, 1), End: june(3, 7, 0), Spread: time.Hour}, []string{"Jun 3 07:47"}},
		"once":                {Stored{When: Every(day), Start: june(9, 9, 9), End: june(9, 9, 9)}, []string{"Jun 9 09:09"}},
		"every from a start":  {Stored{When: Every(14 * day), Start: june(3, 9, 0)}, []string{"Jun 3 09:00", "Jun 17 09:00"}},
		"past start":          {Stored{When: Every(14 * day), Start: june(-25, 9, 0), Missed: MissedAll}, []string{"Jun 3 09:00", "Jun 17 09:00"}},
		"ancient start":       {Stored{When: Every(day), Start: june(1, 9, 0).AddDate(-900, 0, 0), End: june(2, 0, 0)}, []string{"Jun 1 09:00"}},
		"distant start":       {Stored{When: daily, Start: june(1, 0, 0).AddDate(6000, 0, 0)}, nil},
		"past end":            {Stored{When: daily, End: june(-1, 0, 0)}, nil},
		"spread above period": {Stored{When: daily, Start: june(1, 0, 0), End: june(3, 0, 0), Spread: 10 * day}, []string{"Jun 9 04:55", "Jun 10 04:55"}},
	} {
		clock := newRowClock(t, june(1, 0, 0))
		clock.put(c.Stored)
		assert.Equal(t, c.want, clock.pass(20*day), name)
	}
}

// In 2030, Berlin skips 2:30 on March 31, and repeats it on October 27.
func TestStoredSpread_RunsOnceADayAcrossClockChanges(t *testing.T) {
	for from, want := range map[time.Time][]string{
		time.Date(2030, 3, 30, 0, 0, 0, 0, time.UTC):  {"Mar 30 02:17", "Mar 31 01:47", "Apr 1 01:17"},
		time.Date(2030, 10, 26, 0, 0, 0, 0, time.UTC): {"Oct 26 01:17", "Oct 27 01:17", "Oct 28 02:17"},
	} {
		c := newRowClock(t, from)
		c.put(Stored{When: Cron("30 2 * * *", "Europe/Berlin"), Spread: time.Hour})
		assert.Equal(t, want, c.pass(3*day))
	}
}

func TestStorePut_KeepsOneRunADayWhileSpreadAndBoundsChange(t *testing.T) {
	for seed := range uint64(300) {
		random := rand.New(rand.NewPCG(seed, 0))
		c := newRowClock(t, june(1, 6, 0))
		s := Stored{When: Cron("0 7 * * *", ""), Missed: Missed(seed % 3)}
		var runs []string
		for range 12 {
			s.Spread = time.Duration(random.IntN(4)) * time.Hour
			s.Start = []time.Time{{}, june(1, 0, 0), june(1, 7, 0)}[random.IntN(3)]
			s.End = []time.Time{{}, june(1, 7, 0), june(9, 0, 0)}[random.IntN(3)]
			c.put(s)
			if len(runs) > 0 {
				require.NoError(t, errors.Join(c.row.pause(c.now), c.row.resume(c.now)))
			}
			runs = append(runs, c.pass(time.Duration(random.IntN(40))*time.Minute)...)
		}
		require.Len(t, append(runs, c.pass(june(2, 0, 0).Sub(c.now))...), 1, "seed %d", seed)
	}
}

func TestStorePut_ExtendsAnEndedScheduleWithoutABacklog(t *testing.T) {
	c := newRowClock(t, june(1, 0, 0))
	s := Stored{When: Cron("0 7 * * *", ""), End: june(2, 12, 0), Missed: MissedAll}
	c.put(s)
	c.now = june(5, 0, 0) // no worker has run
	s.End = june(6, 12, 0)
	c.put(s)
	assert.Equal(t, []string{"Jun 1 07:00", "Jun 2 07:00", "Jun 5 07:00", "Jun 6 07:00"}, c.pass(5*day))
	s.End = time.Time{}
	c.put(s)
	c.now = june(15, 0, 0)
	s.End = june(11, 7, 0)
	c.put(s)
	assert.Equal(t, []string{"Jun 10 07:00", "Jun 11 07:00"}, c.pass(5*day), "an earlier end also drops due instants")
}

func TestStorePut_EnqueuesNoPastInstantOfNewTimesWhenTheSpreadShrinks(t *testing.T) {
	c := newRowClock(t, june(1, 0, 0))
	c.put(Stored{When: Cron("0 7 * * *", ""), Start: june(1, 0, 0), Spread: day, Missed: MissedAll})
	require.Empty(t, c.pass(20*time.Hour+30*time.Minute))
	c.put(Stored{When: Every(time.Hour), Missed: MissedAll})
	assert.Equal(t, []string{"Jun 1 07:00", "Jun 1 21:00"}, c.pass(time.Hour), "the pending run, and the next of the new times")
}

func TestStoreResume_KeepsARunThatTheSpreadHasMoved(t *testing.T) {
	c := newRowClock(t, june(1, 0, 0))
	c.put(Stored{When: Cron("0 7 * * *", ""), Spread: time.Hour})
	require.NoError(t, c.row.pause(c.now))
	c.pass(7*time.Hour + 30*time.Minute)
	require.NoError(t, c.row.resume(c.now))
	assert.Equal(t, []string{"Jun 1 07:47"}, c.pass(time.Hour))
}

// The stored zone stands for the rules that have changed.
func TestStored_RunsOnceAfterItsZoneHasChanged(t *testing.T) {
	for zone, want := range map[string][]string{
		"Etc/GMT+1":      {"Jun 1 13:00", "Jun 2 13:00"},
		"America/Nuuk":   {"Jun 1 13:00", "Jun 2 13:00"},
		"Etc/GMT-1":      {"Jun 1 12:00", "Jun 2 11:00"},
		"Asia/Kathmandu": {"Jun 1 12:00", "Jun 2 06:15"},
	} {
		for _, putAt := range []time.Duration{0, 11*time.Hour + 30*time.Minute, 12*time.Hour + 30*time.Minute} {
			c := newRowClock(t, june(1, 0, 0))
			c.put(Stored{When: Cron("0 12 * * *", "UTC")})
			c.row.times.zone = zone
			runs := c.pass(putAt)
			c.put(Stored{When: Cron("0 12 * * *", zone)})
			assert.Equal(t, want, append(runs, c.pass(2*day-putAt)...), "%s, put after %v", zone, putAt)
		}
	}
}

func TestStoredSpread_OffsetsNeverChange(t *testing.T) {
	for name, want := range map[string]time.Duration{"a": 2_848_900, "check/1": 1_945_800, "müller": 643_200} {
		assert.Equal(t, want*time.Millisecond, (&storedRow{name: name, storedDefinition: storedDefinition{spread: time.Hour}}).offset(), name)
	}
}

func TestStoredSpread_PutsAtMost150Of5000InAnySecond(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	uuid := func(int) string {
		return fmt.Sprintf("%08x-%04x-4%03x-8%03x-%012x", random.Uint32(), random.IntN(1<<16), random.IntN(1<<12), random.IntN(1<<12), random.Int64N(1<<48))
	}
	numbered := func(format string) func(int) string { return func(i int) string { return fmt.Sprintf(format, i) } }
	for _, name := range []func(int) string{uuid, numbered("%d"), numbered("check/%05d"), numbered("https://shop%d.example.com/health")} {
		var instants []time.Duration
		for i := range 5000 {
			offset := (&storedRow{name: name(i), storedDefinition: storedDefinition{spread: time.Minute}}).offset()
			require.Less(t, offset, time.Minute)
			instants = append(instants, offset, offset+time.Minute)
		}
		slices.Sort(instants)
		for i, at := range instants[150:] {
			require.Greater(t, at-instants[i], time.Second, name(i))
		}
	}
}

func TestStore_ServesASpreadScheduleUntilItsEnd(t *testing.T) {
	eachStoreOnFakeClock(t, func(t *testing.T, p *storeProcess) {
		now := time.Now().UTC()
		s := Stored{
			Name: "a", When: Every(10 * time.Second), Job: storedReport.Template("x"),
			Start: now.Add(3 * time.Second), End: now.Add(13 * time.Second), Spread: 10 * time.Second,
		}
		require.NoError(t, p.Put(t.Context(), s))
		got := p.get("a")
		assert.Equal(t, []any{s.Start, s.End, s.Spread, false}, []any{got.Start, got.End, got.Spread, got.Ended})
		const first = 10900 * time.Millisecond
		assert.Equal(t, now.Add(first), got.Next)

		stop := serveStore(t, p.Store)
		elapse(35 * time.Second)
		stop()
		elapse(time.Hour)
		assert.Equal(t, []time.Duration{first, first + 10*time.Second}, p.runs(now)["a"])
		got = p.get("a")
		assert.Equal(t, []any{true, false, nil, time.Time{}}, []any{got.Ended, got.Overdue, got.Err, got.Next})
		overdue, _, err := p.Overdue(t.Context())
		require.NoError(t, err)
		assert.Zero(t, overdue)
		require.NoError(t, p.Put(t.Context(), got))
		assert.True(t, p.get("a").Ended)

		got.End = time.Time{}
		require.NoError(t, p.Put(t.Context(), got))
		assert.Equal(t, now.Add(time.Hour+first+30*time.Second), p.get("a").Next)
	})
}

func TestStorePut_RejectsNewSchedulesThatWouldLoseRuns(t *testing.T) {
	holding := func(d time.Duration) Stored {
		return Stored{Name: "a", Job: storedReport.Template("x", job.UniqueFor("k", d))}
	}
	for w, gap := range shortestGaps {
		long, short := holding(gap), holding(gap-1)
		long.When, short.When = w, w
		c := newRowClock(t, noon)
		assert.ErrorContains(t, c.tryPut(long), "invalid Job: UniqueFor", w.String())
		assert.NoError(t, c.tryPut(short), w.String())
		assert.ErrorContains(t, c.tryPut(long), "invalid Job: UniqueFor", w.String())
	}
	eachStoreOnFakeClock(t, func(t *testing.T, p *storeProcess) {
		flawed := holding(2 * time.Hour)
		flawed.When = Cron("*/90 * * * *", "")
		assert.ErrorContains(t, p.Put(t.Context(), flawed), "matches only the first")
		assert.ErrorContains(t, p.Sync(t.Context(), "", []Stored{flawed}), "matches only the first")

		p.put("a", Cron("0 */3 * * *", ""), MissedLast, job.UniqueFor("k", 2*time.Hour))
		sqltest.Exec(t, p.db.Database(), "UPDATE stored_schedules SET times = '*/90 * * * *'") // as an older release has put it
		require.NoError(t, errors.Join(p.Pause(t.Context(), "a"), p.Resume(t.Context(), "a")))
		assert.NoError(t, p.Put(t.Context(), p.get("a")))
		assert.NoError(t, p.Sync(t.Context(), "", []Stored{flawed}), "it has other arguments")
		elapse(time.Hour)
		serveStore(t, p.Store)
		elapse(time.Second)
		assert.Equal(t, 1, sqltest.One[int](t, p.db.Database(), "SELECT count(*) FROM jobs WHERE queue = 'main'"))
		flawed.When = Every(time.Hour)
		assert.ErrorContains(t, p.Put(t.Context(), flawed), "UniqueFor")
	}, sqltest.SQLite)
}

func TestStorePut_PausesButNeverResumes(t *testing.T) {
	eachStore(t, func(t *testing.T, p *storeProcess) {
		p.put("a", Every(time.Hour), MissedLast)
		s := p.get("a")
		for _, s.Paused = range []bool{true, false} {
			require.NoError(t, p.Put(t.Context(), s))
			assert.True(t, p.get("a").Paused)
			assert.Zero(t, p.get("a").Next)
		}
	}, sqltest.SQLite)
}

func TestStoreGet_ReturnsTheQueueAsItWasPut(t *testing.T) {
	eachStore(t, func(t *testing.T, p *storeProcess) {
		for name, c := range map[string]struct {
			queue, to string
			released  bool
			want      []string // the destination: as put, with a job to "new", and with a job without To
		}{
			"default":          {want: []string{"main", "new", "main"}},
			"job":              {to: "old", want: []string{"old", "new", "main"}},
			"named":            {queue: "own", to: "old", want: []string{"own", "own", "own"}},
			"named default":    {queue: "main", want: []string{"main", "main", "main"}},
			"released default": {released: true, want: []string{"main", "new", "main"}},
			"released named":   {queue: "own", released: true, want: []string{"own", "own", "own"}},
		} {
			template := func(to string) Stored {
				return Stored{Name: name, When: Every(time.Hour), Queue: c.queue, Job: storedReport.Template("x", job.To(to))}
			}
			require.NoError(t, p.Put(t.Context(), template(c.to)))
			if c.released {
				sqltest.Exec(t, p.db.Database(), "UPDATE stored_schedules SET queue_origin = 0")
			}
			require.NoError(t, (&Store{DB: p.db}).Put(t.Context(), p.get(name)))
			got := []string{p.get(name).Destination}
			for _, to := range []string{"new", ""} {
				s := p.get(name)
				s.Job = template(to).Job
				require.NoError(t, p.Put(t.Context(), s))
				got = append(got, p.get(name).Destination)
			}
			assert.Equal(t, c.want, got, name)
		}
	})
}

func TestStoredValidate_NamesTheField(t *testing.T) {
	valid := Stored{Name: "a", When: Every(time.Hour), Job: storedReport.Template("x")}
	require.NoError(t, valid.Validate())
	for field, changes := range map[string][]func(*Stored){
		"Name":   {func(s *Stored) { s.Name = "" }},
		"Queue":  {func(s *Stored) { s.Queue = "\n" }},
		"Missed": {func(s *Stored) { s.Missed = -1 }},
		"Spread": {func(s *Stored) { s.Spread = -1 }},
		"Start":  {func(s *Stored) { s.Start = noon.AddDate(8000, 0, 0) }, func(s *Stored) { s.Start = noon.AddDate(-8000, 0, 0) }},
		"End":    {func(s *Stored) { s.End = noon.AddDate(8000, 0, 0) }, func(s *Stored) { s.Start, s.End = noon, noon.Add(-1) }},
		"When":   {func(s *Stored) { s.When = Every(0) }, func(s *Stored) { s.When = Cron("*/90 * * * *", "") }},
		"Job": {
			func(s *Stored) { s.Job = nil },
			func(s *Stored) { s.Job = storedReport.Template("x", job.ID("7")) },
			func(s *Stored) { s.Job = storedReport.Template("x", job.At(noon)) },
			func(s *Stored) { s.Job = storedReport.Template("x", job.UniqueFor("k", time.Hour)) },
		},
	} {
		for _, change := range changes {
			s := valid
			change(&s)
			invalid, ok := errors.AsType[*FieldError](s.Validate())
			require.True(t, ok, field)
			assert.Equal(t, field, invalid.Field)
			assert.Contains(t, invalid.Error(), "; ", "it names a fix")
		}
	}
}
