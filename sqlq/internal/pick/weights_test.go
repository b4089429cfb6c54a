package pick

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

var sixThreeOne = map[string]int{"critical": 6, "default": 3}

// weightedWorld has time for about 2,000 starts. Claims take longer if more replicas compete.
func weightedWorld(replicas int, takes time.Duration, weights map[string]int) *world {
	w := newWorld(1, replicas, takes)
	w.weights = weights
	w.length = 2000 * (takes + time.Duration(4*replicas)*w.roundTrip) / time.Duration(replicas*w.workers)
	return w
}

// enqueueBacklogs gives each tenant more jobs than the run can start. The first tenant has the oldest.
func (w *world) enqueueBacklogs(tenants ...string) {
	for _, tenant := range tenants {
		w.enqueue(4000, simJob{tenant: tenant})
	}
}

// assertShares checks the ratio of the tenants' starts from a time on, to within a tenth.
func (w *world) assertShares(t *testing.T, from time.Duration, want map[string]int) {
	t.Helper()
	starts := make(map[string]int)
	total := 0
	for _, j := range w.jobs {
		if want[j.tenant] > 0 && from <= j.started && j.started < forever {
			starts[j.tenant]++
			total++
		}
	}
	sum := 0
	for _, weight := range want {
		sum += weight
	}
	for tenant, weight := range want {
		assert.InEpsilon(t, float64(total*weight)/float64(sum), starts[tenant], 0.1, "%s among %v", tenant, starts)
	}
}

func TestWeights_SetTheSharesWhicheverBacklogIsOldest(t *testing.T) {
	for _, replicas := range []int{1, 3, 8} {
		for _, takes := range []time.Duration{ms, 20 * ms, time.Second} {
			for _, order := range [][]string{{"low", "default", "critical"}, {"critical", "low", "default"}} {
				t.Run(fmt.Sprint(replicas, takes, order), func(t *testing.T) {
					w := weightedWorld(replicas, takes, sixThreeOne)
					w.enqueueBacklogs(order...)
					w.run(t)
					w.assertShares(t, 0, map[string]int{"critical": 6, "default": 3, "low": 1})
				})
			}
		}
	}
}

func TestWeights_HoldForOtherRatios(t *testing.T) {
	for _, weights := range []map[string]int{
		{"a": 1, "b": 1, "c": 1},
		{"a": 100, "b": 300, "c": 600},
		{"a": 1, "b": 50},
		{"a": 1, "b": 3, "c": 3, "d": 3, "e": 3, "f": 3, "g": 3, "h": 3, "i": 3, "j": 3},
	} {
		w := weightedWorld(3, 100*ms, weights)
		for i := range len(weights) {
			w.enqueueBacklogs(string(rune('a' + i)))
		}
		w.run(t)
		w.assertShares(t, 0, weights)
	}
}

func TestWeights_HoldWithLongTurns(t *testing.T) {
	w := weightedWorld(1, ms, sixThreeOne)
	w.length = 3 * time.Second
	w.enqueueBacklogs("low", "default", "critical")
	w.run(t)
	assert.Greater(t, w.fleet[0].fair.rotations[Segment{}].turnOf(1), 1)
	w.assertShares(t, 2*time.Second, map[string]int{"critical": 6, "default": 3, "low": 1})
}

func TestWeights_GiveAnIdleShareToTheOthers(t *testing.T) {
	w := weightedWorld(3, time.Second, sixThreeOne)
	w.enqueueBacklogs("low", "default")
	w.enqueue(50, simJob{tenant: "critical"})
	w.run(t)
	w.assertShares(t, 0, map[string]int{"default": 3, "low": 1})
	assert.Greater(t, w.workersInUse(), 0.95)
}

func TestWeights_SaveNothingForAnIdleTenant(t *testing.T) {
	w := weightedWorld(3, time.Second, sixThreeOne)
	w.enqueueBacklogs("low")
	w.enqueue(w.capacity(), simJob{tenant: "default", due: w.length / 4})
	w.enqueue(w.capacity(), simJob{tenant: "critical", due: w.length / 2})
	w.run(t)
	w.assertShares(t, w.length/2, map[string]int{"critical": 6, "default": 3, "low": 1})
}

func TestWeights_SaveNothingForAnExcludedTenant(t *testing.T) {
	w := weightedWorld(1, time.Second, map[string]int{"default": 3})
	w.enqueueBacklogs("low", "default")
	w.run(t)
	r := w.fleet[0].fair.rotations[Segment{}]
	s := &search{set: (*exclusions)(nil).with([]value{{"", "low"}})}
	for range 300 {
		r.charge(r.next(s.set), s.set)
	}
	turns := make(map[string]int)
	for range 100 {
		next := r.next(nil)
		turns[next.name]++
		r.charge(next, nil)
	}
	assert.InDelta(t, 25, turns["low"], 2)
}

func TestWeights_PassABacklogThatATransactionHasLocked(t *testing.T) {
	w := weightedWorld(1, 100*ms, sixThreeOne)
	w.length = 2 * time.Second
	w.enqueueBacklogs("critical")
	for _, j := range w.jobs {
		j.locked = 0
	}
	w.enqueueBacklogs("low", "default")
	w.run(t)
	w.assertShares(t, 0, map[string]int{"default": 3, "low": 1})
	assert.Greater(t, w.workersInUse(), 0.7)
}

func TestWeights_LimitAStreamOfSingleJobs(t *testing.T) {
	w := weightedWorld(1, time.Second, sixThreeOne)
	w.workers = 1
	w.enqueueBacklogs("critical")
	for at := time.Duration(0); at < w.length; at += 4 * time.Second {
		w.enqueue(1, simJob{tenant: "low", due: at})
	}
	w.run(t)
	w.assertShares(t, 0, map[string]int{"critical": 6, "low": 1})
}

func TestWeights_HoldAlongsideLimitsPrioritiesAndSmallTenants(t *testing.T) {
	for _, replicas := range []int{1, 3} {
		w := weightedWorld(replicas, 500*ms, sixThreeOne)
		w.enqueueBacklogs("low", w.cappedTenant, "default", "critical")
		for range 50 {
			w.enqueue(1, simJob{tenant: "urgent", priority: 1, due: w.upTo(w.length)})
		}
		w.enqueueSmall(500, 0.1)
		w.run(t)
		w.assertShares(t, 0, map[string]int{"critical": 6, "default": 3, "low": 1})
		assert.LessOrEqual(t, w.wait(1, isSmall), 2*time.Second)
	}
}

func TestWeights_BoundTheWaitOfHigherPrioritiesAndExpiredLeases(t *testing.T) {
	for tenants, starts := range map[int]struct{ usual, most int }{1: {20, 100}, 500: {60, 70}} {
		w := weightedWorld(1, time.Second, sixThreeOne)
		for i := range 10 { // like an expired lease, each appears before the backlogs
			w.enqueue(1, simJob{tenant: "critical", small: true, committed: w.length * time.Duration(i) / 10})
		}
		for i := range tenants {
			w.enqueue(w.capacity()/tenants+20, simJob{tenant: fmt.Sprint("low ", i)})
		}
		w.enqueueBacklogs("default", "critical")
		for range 30 {
			w.enqueue(1, simJob{tenant: "urgent", priority: 1, due: w.upTo(w.length)})
		}
		w.run(t)
		urgent := func(j *simJob) bool { return j.priority > 0 || j.small }
		perStart := w.takes / time.Duration(w.workers)
		assert.LessOrEqual(t, int(w.wait(0.5, urgent)/perStart), starts.usual, "%d tenants", tenants)
		assert.LessOrEqual(t, int(w.wait(1, urgent)/perStart), starts.most, "%d tenants", tenants)
	}
}
