package pick

import (
	"cmp"
	"context"
	"iter"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
)

// This file simulates replicas that consume one fair queue. The table is a slice, and each replica is a
// coroutine on a simulated clock, so a seed determines the whole run.

const (
	ms        = time.Millisecond
	forever   = 1000 * time.Hour
	idlePoll  = 100 * ms
	rowCost   = 2 * time.Microsecond
	ratedType = "report"

	maxLostClaims = 8 // these two are as in package consume
	lostClaimWait = 10 * ms
)

// simJob is a row of the table.
type simJob struct {
	tenant   string
	rated    bool // it has ratedType
	small    bool // its tenant has no backlog
	priority int64

	due, committed, cancelled time.Duration

	position Position
	locked   time.Duration // from then on, claims skip it
	started  time.Duration // from then on, reads skip it too
}

func (j *simJob) ready() time.Duration { return max(j.due, j.committed) }

func (j *simJob) visible(now time.Duration) bool {
	return j.ready() <= now && now < min(j.started, j.cancelled)
}

func (j *simJob) claimable(now time.Duration) bool { return j.visible(now) && now < j.locked }

var ratedHeaders = []byte(`{"` + settle.HeaderType + `":"` + ratedType + `"}`)

func (j *simJob) row(c Columns) Row {
	r := Row{Position: j.position}
	if c.Key {
		r.Key = j.tenant
	}
	if c.Headers && j.rated {
		r.Headers = ratedHeaders
	}
	return r
}

func (j *simJob) job() Job {
	d := &settle.Delivery{}
	d.Key = j.tenant
	if j.rated {
		d.Type = ratedType
	}
	return Job{Segment{Priority: j.priority}, j.position, d}
}

// world is a scenario and its state.
type world struct {
	replicas, workers int
	takes, jitter     time.Duration // of a job
	roundTrip         time.Duration
	length            time.Duration
	ratedEvery        time.Duration // the shared rate limit of ratedType
	cappedTenant      string        // it has a shared concurrency limit of one
	weights           map[string]int
	random            *rand.Rand

	jobs   []*simJob           // by id
	levels map[int64][]*simJob // in claim order
	now    time.Duration
	freeAt map[value]time.Duration // when each limit admits its next job
	fleet  []*replica

	busy                               time.Duration // of all workers
	neglected                          time.Duration // the longest that a job had waited when a replica went idle
	deferrals, verifications, warnings int
}

func newWorld(seed uint64, replicas int, takes time.Duration) *world {
	return &world{
		replicas: replicas, workers: 8, takes: takes, jitter: takes / 2, roundTrip: ms, length: 30 * time.Second,
		ratedEvery: 500 * ms, cappedTenant: "capped", random: rand.New(rand.NewPCG(seed, 0)),
	}
}

// enqueue adds n copies of a job.
func (w *world) enqueue(n int, j simJob) {
	j.cancelled = cmp.Or(j.cancelled, forever)
	j.locked = forever
	j.started = forever
	for range n {
		j.position = Position{j.due.Microseconds(), int64(len(w.jobs))}
		w.jobs = append(w.jobs, new(j))
	}
}

func (w *world) upTo(d time.Duration) time.Duration {
	return time.Duration(w.random.Int64N(int64(d) + 1))
}

// capacity returns the jobs that all workers can finish in the run.
func (w *world) capacity() int { return w.replicas * w.workers * int(w.length/w.takes) }

func (w *world) run(t *testing.T) {
	w.levels = make(map[int64][]*simJob)
	w.freeAt = make(map[value]time.Duration)
	for _, j := range w.jobs {
		w.levels[j.priority] = append(w.levels[j.priority], j)
	}
	for _, level := range w.levels {
		slices.SortFunc(level, func(a, b *simJob) int { return a.position.compare(b.position) })
	}
	for range w.replicas {
		r := &replica{world: w, t: t, wakeAt: w.upTo(idlePoll), ends: make([]time.Duration, w.workers)}
		r.picker = New(r, func() time.Time { return time.Unix(0, 0).Add(w.now) })
		r.fair = r.picker.FairBy("", w.workers, 1)
		r.fair.Weigh(w.weights)
		resume, stop := iter.Pull(r.consume)
		defer stop()
		r.resume = resume
		w.fleet = append(w.fleet, r)
	}
	for {
		r := slices.MinFunc(w.fleet, func(a, b *replica) int { return cmp.Compare(a.wakeAt, b.wakeAt) })
		if r.wakeAt == forever {
			return
		}
		w.now = r.wakeAt
		r.wakeAt = forever
		r.resume()
	}
}

func (w *world) priorities() []int64 {
	return slices.SortedFunc(maps.Keys(w.levels), func(a, b int64) int { return cmp.Compare(b, a) })
}

// waiting yields the visible jobs of a priority from a position on.
func (w *world) waiting(priority int64, from Position) iter.Seq[*simJob] {
	return func(yield func(*simJob) bool) {
		level := w.levels[priority]
		for len(level) > 0 && min(level[0].started, level[0].cancelled) <= w.now {
			level = level[1:]
			w.levels[priority] = level
		}
		first, _ := slices.BinarySearchFunc(level, from, func(j *simJob, p Position) int { return j.position.compare(p) })
		for _, j := range level[first:] {
			if j.due > w.now || j.visible(w.now) && !yield(j) {
				return
			}
		}
	}
}

// oldest returns the first n claimable jobs that satisfy keep.
func (w *world) oldest(n int, keep func(*simJob) bool) (jobs []*simJob) {
	for _, priority := range w.priorities() {
		for j := range w.waiting(priority, Position{}) {
			if len(jobs) == n {
				return jobs
			}
			if j.claimable(w.now) && keep(j) {
				jobs = append(jobs, j)
			}
		}
	}
	return jobs
}

// limitOf returns the limited value of a job, and for how long its start uses up that limit.
func (w *world) limitOf(j *simJob) (value, time.Duration) {
	switch {
	case j.rated:
		return value{settle.HeaderType, ratedType}, w.ratedEvery
	case j.tenant == w.cappedTenant:
		return value{"", j.tenant}, w.takes
	}
	return value{}, 0
}

func (w *world) unlimited(j *simJob) bool {
	_, holds := w.limitOf(j)
	return holds == 0
}

// replica claims as package consume does, and excludes values as package control does.
type replica struct {
	*world
	t      *testing.T
	picker *Picker
	fair   *Fair

	wakeAt  time.Duration
	suspend func(struct{}) bool
	resume  func() (struct{}, bool)

	ends     []time.Duration // of each worker's job
	excluded []value
	outbid   bool // other replicas have won all tries of the last claim

	mostRows, mostTenants int
}

func (r *replica) sleep(d time.Duration) {
	r.wakeAt = r.now + d
	r.suspend(struct{}{})
}

func (r *replica) Withheld() []any { return nil }

func (r *replica) Segments(context.Context) iter.Seq2[Segment, error] {
	return func(yield func(Segment, error) bool) {
		for _, priority := range r.priorities() {
			if !yield(Segment{Priority: priority}, nil) {
				return
			}
		}
	}
}

func (r *replica) Read(_ context.Context, page Page, visit func(Row) bool) error {
	var found []*simJob
	if page.IDs != nil {
		r.verifications++
		found = r.among(page.IDs, (*simJob).visible)
	}
	for j := range r.waiting(page.Priority, page.From) {
		if len(found) >= page.Limit {
			break
		}
		found = append(found, j)
	}
	r.sleep(r.roundTrip + time.Duration(len(found)+len(page.IDs))*rowCost)
	for _, j := range found {
		if !visit(j.row(page.Columns)) {
			break
		}
	}
	return nil
}

func (r *replica) among(ids []any, keep func(*simJob, time.Duration) bool) (jobs []*simJob) {
	for _, id := range ids {
		if j := r.jobs[id.(int64)]; keep(j, r.now) {
			jobs = append(jobs, j)
		}
	}
	return jobs
}

func (r *replica) consume(suspend func(struct{}) bool) {
	r.suspend = suspend
	for r.now < r.length {
		slices.Sort(r.ends)
		if r.free() == 0 {
			r.sleep(r.ends[0] - r.now)
			continue
		}
		r.announceExclusions()
		jobs := r.claimFairly()
		for worker, j := range jobs {
			r.start(worker, j)
		}
		r.measureMemory()
		if r.outbid {
			r.outbid = false
			r.sleep(lostClaimWait)
		} else if len(jobs) == 0 {
			for _, j := range r.oldest(1, r.unlimited) {
				r.neglected = max(r.neglected, r.now-j.ready())
			}
			r.sleep(idlePoll)
		}
	}
}

// free returns the number of idle workers.
func (r *replica) free() int {
	n, _ := slices.BinarySearch(r.ends, r.now+1)
	return n
}

// claimFairly counts the idle workers for each try, because a session's other receivers would claim for them.
func (r *replica) claimFairly() (claimed []*simJob) {
	for {
		claim, err := r.fair.Next(r.t.Context(), r.free())
		require.NoError(r.t, err)
		if claim.FieldMissing {
			r.warnings++
		}
		if len(claim.IDs) > 0 {
			claimed = r.commit(r.among(claim.IDs, (*simJob).claimable))
		} else {
			claimed = r.claimInOrder(claim.Limit)
		}
		var jobs []Job
		for _, j := range claimed {
			jobs = append(jobs, j.job())
		}
		r.fair.Claimed(claim, jobs)
		if len(claimed) > 0 || len(claim.IDs) == 0 {
			return claimed
		}
	}
}

func (r *replica) claimInOrder(n int) []*simJob {
	if !r.picker.Excluding() {
		return r.commit(r.oldest(n, func(*simJob) bool { return true }))
	}
	for range maxLostClaims {
		ids, _, err := r.picker.Unexcluded(r.t.Context(), n)
		require.NoError(r.t, err)
		if claimed := r.commit(r.among(ids, (*simJob).claimable)); len(claimed) > 0 || len(ids) == 0 {
			return claimed
		}
	}
	r.outbid = true
	return nil
}

// commit locks the jobs of a claim. Other replicas can still read them until it returns.
func (r *replica) commit(jobs []*simJob) []*simJob {
	for _, j := range jobs {
		j.locked = r.now
	}
	r.sleep(2 * r.roundTrip)
	return jobs
}

// start runs a claimed job, or defers it if its limit is reached.
func (r *replica) start(worker int, j *simJob) {
	limited, holds := r.limitOf(j)
	if r.freeAt[limited] > r.now {
		r.deferrals++
		j.locked = forever
		r.excluded = append(r.excluded, limited)
		r.announceExclusions()
		r.picker.Deferred(j.job())
		return
	}
	r.freeAt[limited] = r.now + holds
	j.started = r.now
	r.ends[worker] = r.now + r.takes - r.jitter/2 + r.upTo(r.jitter)
	r.busy += min(r.ends[worker], r.length) - r.now
}

func (r *replica) announceExclusions() {
	r.excluded = slices.DeleteFunc(r.excluded, func(v value) bool { return r.freeAt[v] <= r.now })
	var all []settle.Exclusion
	for _, v := range r.excluded {
		all = append(all, settle.Exclusion{Header: string(v.field), Values: []string{v.text}})
	}
	r.picker.Exclude(all)
}

func (r *replica) measureMemory() {
	rows := 0
	tenants := 0
	for _, rotation := range r.fair.rotations {
		rows += rotation.rows
		tenants += len(rotation.tenants)
	}
	r.mostRows = max(r.mostRows, rows)
	r.mostTenants = max(r.mostTenants, tenants)
}
