package pick

import (
	"flag"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
)

var seeds = flag.Uint64("seeds", 10, "the number of random scenarios")

// enqueueSmall spreads single jobs of the given number of tenants over the run. They need a share of the workers.
func (w *world) enqueueSmall(tenants int, share float64) {
	n := int(share * float64(w.capacity()))
	for i := range n {
		at := w.length * time.Duration(i) / time.Duration(n)
		w.enqueue(1, simJob{tenant: fmt.Sprint("small ", i%tenants), small: true, due: at, committed: at + w.upTo(20*ms)})
	}
}

// wait returns a quantile of how long the selected jobs waited, until their start or the end of the run.
func (w *world) wait(quantile float64, selected func(*simJob) bool) time.Duration {
	waits := []time.Duration{0}
	for _, j := range w.jobs {
		if selected(j) {
			waits = append(waits, min(j.started, w.length)-j.ready())
		}
	}
	slices.Sort(waits)
	return waits[int(quantile*float64(len(waits)-1))]
}

func isSmall(j *simJob) bool { return j.small }

func (w *world) workersInUse() float64 {
	return w.busy.Seconds() / w.length.Seconds() / float64(w.replicas*w.workers)
}

// smallestShare returns the fewest starts of an import, as a part of an equal share.
func (w *world) smallestShare() float64 {
	starts := make(map[string]int)
	total := 0
	for _, j := range w.jobs {
		if strings.HasPrefix(j.tenant, "import") {
			started := 0
			if j.started < forever {
				started = 1
			}
			starts[j.tenant] += started
			total += started
		}
	}
	return float64(slices.Min(slices.Collect(maps.Values(starts)))*len(starts)) / float64(total)
}

// overtaken counts the jobs of imports that were claimed before an older one of their tenant. Limits may reorder jobs.
func (w *world) overtaken() (n int) {
	last := make(map[string]time.Duration)
	for _, j := range w.jobs {
		if strings.HasPrefix(j.tenant, "import") && w.unlimited(j) {
			if j.locked+time.Second < last[j.tenant] { // concurrent claims have no order
				n++
			}
			last[j.tenant] = j.locked
		}
	}
	return n
}

// randomWorld has imports that outlast the run, small tenants, and some of the other features.
func randomWorld(seed uint64) *world {
	w := newWorld(seed, 0, 0)
	sometimes := func() bool { return w.random.IntN(3) == 0 }
	w.replicas = 1 + w.random.IntN(20)
	w.workers = 8 + w.random.IntN(9)
	w.takes = 200*ms + w.upTo(800*ms)
	w.jitter = w.upTo(w.takes)
	w.roundTrip = ms/4 + w.upTo(2*ms)
	w.length = 20 * time.Second
	if sometimes() {
		w.enqueue(2000, simJob{tenant: w.cappedTenant})
	}
	if sometimes() {
		w.ratedEvery = w.takes + w.upTo(time.Second)
		for i := range 1 + w.random.IntN(5) {
			w.enqueue(1000, simJob{tenant: fmt.Sprint("rated ", i), rated: true})
		}
	}
	imports := 1 + w.random.IntN(5)
	each := w.capacity()/imports + w.capacity()/2
	batch := each
	if sometimes() { // their jobs alternate
		batch = 1
	}
	for i := range imports * each / batch {
		w.enqueue(batch, simJob{tenant: fmt.Sprint("import ", i%imports)})
	}
	if sometimes() {
		at := time.Second + w.upTo(w.length/2)
		w.enqueue(5000, simJob{tenant: "canceller", cancelled: at})
		w.enqueue(1, simJob{tenant: "canceller", small: true, due: at})
	}
	if sometimes() {
		w.enqueue(500, simJob{tenant: "delayed", due: w.upTo(w.length)})
		w.enqueue(500, simJob{tenant: "tomorrow", due: 24 * time.Hour})
		at := w.upTo(w.length)
		w.enqueue(1, simJob{tenant: "slow commit", small: true, due: at, committed: at + w.upTo(5*time.Second)})
	}
	if sometimes() {
		w.enqueue(100, simJob{tenant: "unimportant", priority: -1})
		for range 1 + w.capacity()/50 {
			w.enqueue(1, simJob{tenant: "urgent", priority: 1, due: w.upTo(w.length)})
		}
	}
	w.enqueueSmall(500+w.random.IntN(5000), w.random.Float64()/2)
	return w
}

func TestSimulation_KeepsThePromisesOfAFairQueue(t *testing.T) {
	for seed := range *seeds {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			if seed >= 3 {
				services.Extended(t)
			}
			t.Parallel()
			w := randomWorld(seed)
			w.run(t)
			t.Logf("%d replicas with %d workers, jobs of %v", w.replicas, w.workers, w.takes)
			assert.LessOrEqual(t, w.wait(0.5, isSmall), time.Second, "the usual wait of a tenant without a backlog")
			assert.LessOrEqual(t, w.wait(0.99, isSmall), 2*time.Second, "its p99")
			assert.LessOrEqual(t, w.wait(1, isSmall), 5*time.Second, "its longest wait")
			assert.GreaterOrEqual(t, w.smallestShare(), 0.6)
			assert.Zero(t, w.overtaken())
			assert.Zero(t, w.neglected, "a worker was idle while a job could run")
			assert.GreaterOrEqual(t, w.workersInUse(), w.takes.Seconds()/(w.takes+idlePoll).Seconds(), "claiming a job takes less than one poll")
			assert.LessOrEqual(t, w.wait(1, func(j *simJob) bool { return j.priority > 0 }), (1+maxPostponed)*w.takes)
			assert.Zero(t, w.warnings)
			for _, j := range w.jobs {
				if j.priority < 0 {
					assert.Equal(t, forever, j.started, "a lower priority waits for the backlogs")
				}
			}
			for _, r := range w.fleet {
				assert.LessOrEqual(t, r.mostRows, len(w.jobs), "no row is stored twice")
			}
		})
	}
}

func TestFair_StartsSmallTenantsPromptlyOnManyReplicas(t *testing.T) {
	for _, c := range []struct {
		replicas int
		takes    time.Duration
		share    float64
	}{{8, 500 * ms, 0.5}, {8, time.Second, 0.5}, {20, 500 * ms, 0.5}, {8, 500 * ms, 0.9}} {
		w := newWorld(1, c.replicas, c.takes)
		w.enqueue(20_000, simJob{tenant: "import"})
		w.enqueueSmall(2000, c.share)
		w.run(t)
		assert.LessOrEqual(t, w.wait(0.99, isSmall), 2*time.Second, "%+v", c)
	}
}

func TestFair_StartsSmallTenantsBeforeAThousandBacklogs(t *testing.T) {
	w := newWorld(1, 4, 500*ms)
	for i := range 1000 {
		w.enqueue(20, simJob{tenant: fmt.Sprint("import ", i)})
	}
	w.enqueueSmall(50, 0.2)
	w.run(t)
	assert.LessOrEqual(t, w.wait(1, isSmall), 2*time.Second)
}

func TestFair_StarvesNoBacklogIfSmallTenantsNeedAllWorkers(t *testing.T) {
	w := newWorld(1, 2, 200*ms)
	w.enqueue(1000, simJob{tenant: "import 1"})
	w.enqueue(1000, simJob{tenant: "import 2"})
	w.enqueueSmall(5000, 1.2)
	w.run(t)
	assert.GreaterOrEqual(t, w.smallestShare(), 0.6)
}

func TestFair_ForgetsACancelledBacklog(t *testing.T) {
	for seed := range uint64(8) {
		w := newWorld(seed, 1, time.Second)
		w.jitter *= time.Duration(seed % 2) // without it, all workers finish together
		w.length = 12 * time.Second
		at := 5*time.Second + w.upTo(time.Second)
		w.enqueue(20_000, simJob{tenant: "import"})
		w.enqueue(20_000, simJob{tenant: "canceller", cancelled: at})
		w.enqueue(5, simJob{tenant: "canceller", small: true, due: at})
		w.run(t)
		assert.LessOrEqual(t, w.wait(1, isSmall), 2*time.Second, "seed %d", seed)
	}
}

func TestFair_ForgetsACancelledBacklogAmongSeveral(t *testing.T) {
	w := newWorld(1, 1, 200*ms)
	w.length = 8 * time.Second
	for i := range 20 {
		w.enqueue(100, simJob{tenant: fmt.Sprint("import ", i)})
	}
	w.enqueue(5000, simJob{tenant: "canceller", cancelled: 3 * time.Second})
	w.enqueue(5, simJob{tenant: "canceller", small: true, due: 3 * time.Second})
	w.run(t)
	assert.LessOrEqual(t, w.wait(1, isSmall), 2*time.Second)
}

func TestUnexcluded_LeavesALowerPriorityBehindADistantRow(t *testing.T) {
	w := newWorld(1, 1, time.Second)
	w.length = 0
	w.enqueue(1, simJob{tenant: "near"})
	w.enqueue(4*fillPage, simJob{tenant: w.cappedTenant})
	w.enqueue(1, simJob{tenant: "distant"})
	w.enqueue(1, simJob{tenant: "unimportant", priority: -1})
	w.run(t)
	r := w.fleet[0]
	r.suspend = func(struct{}) bool { return true }
	r.picker.Exclude([]settle.Exclusion{{Values: []string{w.cappedTenant}}})
	var tenants []string
	for _, j := range append(r.claimInOrder(2), r.claimInOrder(2)...) {
		tenants = append(tenants, j.tenant)
	}
	assert.Equal(t, []string{"near", "distant", "unimportant"}, tenants)
}

func TestFair_SkipsTheRowsOfALimitedType(t *testing.T) {
	w := newWorld(1, 1, 100*ms)
	for i := range 5 {
		w.enqueue(2000, simJob{tenant: fmt.Sprint("rated ", i), rated: true})
	}
	w.enqueue(5000, simJob{tenant: "import"})
	w.enqueue(1, simJob{tenant: "rated 3", small: true, due: 10 * time.Second})
	w.run(t)
	assert.GreaterOrEqual(t, w.workersInUse(), 0.8)
	assert.Less(t, w.deferrals, 3*int(w.length/w.ratedEvery), "only the claims that reach the limit are deferred")
	assert.LessOrEqual(t, w.wait(1, isSmall), time.Second, "the job of another type passes its tenant's limited jobs")
}

func TestFair_SharesEquallyWhenReplicasCompeteForShortJobs(t *testing.T) {
	for _, replicas := range []int{1, 2, 8} {
		w := newWorld(1, replicas, 10*ms)
		w.length = 4 * time.Second
		for i := range 4 {
			w.enqueue(w.capacity()/2, simJob{tenant: fmt.Sprint("import ", i)})
		}
		w.run(t)
		assert.GreaterOrEqual(t, w.smallestShare(), 0.6, "%d replicas", replicas)
		if replicas == 1 {
			assert.Less(t, w.verifications, w.capacity()/8, "a lone process verifies only the start of a turn")
		}
	}
}

func TestFair_LengthensTurnsOnlyForShortJobs(t *testing.T) {
	for takes, want := range map[time.Duration]int{ms: maxTurnLength, time.Second: 1} {
		w := newWorld(1, 1, takes)
		w.length = 3 * time.Second
		for i := range 100 {
			w.enqueue(200, simJob{tenant: fmt.Sprint("import ", i)})
		}
		w.run(t)
		assert.Equal(t, want, w.fleet[0].fair.rotations[Segment{}].turnLength, "jobs of %v", takes)
	}
}

func TestFair_RunsTheTenantsBeyondItsMemoryBound(t *testing.T) {
	w := newWorld(1, 2, ms)
	for i := range maxTenants + 3000 {
		w.enqueue(1, simJob{tenant: fmt.Sprint(i), small: true})
	}
	w.run(t)
	assert.Less(t, w.wait(1, isSmall), w.length)
	for _, r := range w.fleet {
		assert.InDelta(t, maxTenants-w.workers, r.mostTenants, float64(8*w.workers))
		assert.LessOrEqual(t, r.mostTenants, maxTenants)
		assert.Empty(t, r.fair.rotations, "an empty queue needs no memory")
	}
}

func TestFair_ForgetsTheRowsThatOtherReplicasHaveClaimed(t *testing.T) {
	w := newWorld(1, 8, 100*ms)
	const backlog = 1000
	w.enqueue(backlog, simJob{tenant: "import"})
	for i := range w.capacity() {
		w.enqueue(1, simJob{tenant: "import", due: w.length * time.Duration(i) / time.Duration(w.capacity())})
	}
	w.run(t)
	for _, r := range w.fleet {
		assert.Less(t, r.mostRows, 3*backlog)
	}
}

func TestFair_WarnsOnceIfABacklogLacksTheField(t *testing.T) {
	for _, c := range []struct{ without, with, warnings int }{{1000, 0, 1}, {1000, 1, 0}, {10, 0, 0}} {
		w := newWorld(1, 1, 100*ms)
		w.enqueue(c.without, simJob{})
		w.enqueue(c.with, simJob{tenant: "acme"})
		w.run(t)
		assert.Equal(t, c.warnings, w.warnings, "%+v", c)
	}
}
