package pick

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle/internal/testkit/services"
)

// enqueueLate adds single jobs of new tenants, whose transactions each take the given time. The last
// commits five seconds before the end. Prompt jobs move the frontier past them.
func (w *world) enqueueLate(late time.Duration) {
	for at := time.Duration(0); at+late < w.length-5*time.Second; at += 330 * ms {
		w.enqueue(1, simJob{tenant: fmt.Sprint("late ", at), small: true, due: at, committed: at + late})
		w.enqueue(1, simJob{tenant: fmt.Sprint("prompt ", at), due: at + ms})
	}
}

func TestSweep_FindsLateCommitsBehindABacklog(t *testing.T) {
	for _, late := range []time.Duration{500 * ms, 2500 * ms, 4 * time.Second, 5 * time.Second} {
		for _, replicas := range []int{1, 3} {
			t.Run(fmt.Sprintf("%v late, %d replicas", late, replicas), func(t *testing.T) {
				if late < 5*time.Second {
					services.Extended(t)
				}
				w := newWorld(1, replicas, 100*ms)
				w.length = 20 * time.Second
				w.enqueue(200_000, simJob{tenant: "import"})
				w.enqueueLate(late)
				w.run(t)
				assert.LessOrEqual(t, w.wait(1, isSmall), 2*time.Second)
			})
		}
	}
}

func TestSweep_FindsLateCommitsWhileAnImportArrives(t *testing.T) {
	for late, within := range map[time.Duration]time.Duration{500 * ms: time.Second, 5 * time.Second: 2 * time.Second} {
		w := newWorld(1, 1, 100*ms)
		w.length = 20 * time.Second
		for at := time.Duration(0); at < w.length; at += 100 * ms {
			w.enqueue(1000, simJob{tenant: "import", due: at})
		}
		w.enqueueLate(late)
		w.run(t)
		assert.LessOrEqual(t, w.wait(1, isSmall), within, "%v late", late)
	}
}

// A replica searches only when it has a free worker, so a commit can be long past at the next sweep.
func TestSweep_FindsALateCommitAtTheNextSearch(t *testing.T) {
	const takes = 20 * time.Second
	w := newWorld(1, 1, takes)
	w.jitter = 0
	w.length = 6 * takes
	w.enqueue(500_000, simJob{tenant: "import"})
	const search = 4 * takes // the survey has reached the end by then
	w.length += search
	w.enqueue(1, simJob{tenant: "late", small: true, due: search - time.Second, committed: search + 4*time.Second})
	w.enqueue(1, simJob{tenant: "prompt", due: search - time.Second + ms})
	w.run(t)
	assert.LessOrEqual(t, w.wait(1, isSmall), takes+time.Second)
}

func TestUnexcluded_FindsLateCommitsBehindALimitedBacklog(t *testing.T) {
	w := newWorld(1, 1, 100*ms)
	w.length = 20 * time.Second
	w.enqueue(200_000, simJob{tenant: w.cappedTenant})
	w.enqueueLate(5 * time.Second)
	w.run(t)
	assert.LessOrEqual(t, w.wait(1, isSmall), 2*time.Second)
}
