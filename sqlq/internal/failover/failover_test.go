package failover

import (
	"context"
	"maps"
	"slices"
	"sync"
	"testing"
	"time"

	mysqldriver "github.com/go-sql-driver/mysql"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/faults"
	"github.com/settlemq/settle/internal/testkit/services"
)

func TestMain(m *testing.M) {
	_ = mysqldriver.SetLogger(&mysqldriver.NopLogger{}) // it would log every cut connection
	goleak.VerifyTestMain(m)
}

const (
	// resumeWithin is how long a path may take to deliver again once a fault has ended.
	resumeWithin = 15 * time.Second
	// streak is the number of consecutive sends that must succeed after a fault. One success could
	// come from the only good connection of a pool.
	streak    = 5
	sendEvery = 100 * time.Millisecond
)

// TestFailover_Sample runs the faults that affect one user and one database, on the shared servers.
func TestFailover_Sample(t *testing.T) {
	services.Extended(t)
	for _, s := range servers {
		t.Run(string(s.shared), func(t *testing.T) {
			t.Parallel()
			t.Run("open", func(t *testing.T) {
				run(t, newSite(t, s, s.shared, false), 1200*time.Millisecond, readOnlySessions, columnChanged)
			})
			t.Run("wrap", func(t *testing.T) {
				if s.shared == services.MySQL {
					services.TestAll(t) // MariaDB runs the same code
				}
				run(t, newSite(t, s, s.shared, true), 1200*time.Millisecond, readOnlySessions)
			})
		})
	}
}

// TestFailover_Matrix runs every fault, for long enough that backoffs grow.
func TestFailover_Matrix(t *testing.T) {
	services.TestAll(t)
	for _, s := range servers {
		t.Run(string(s.own), func(t *testing.T) {
			t.Parallel()
			services.URL(t, s.own)
			faults.Exclusive(t, string(s.own))
			for _, pool := range []string{"open", "wrap"} {
				t.Run(pool, func(t *testing.T) {
					run(t, newSite(t, s, s.own, pool == "wrap"), 6*time.Second, connectionsCut, readOnlySessions,
						readOnlyServer, restart, poolExhausted, connectionLimit, columnChanged)
				})
			}
		})
	}
}

// run keeps traffic on all paths while it applies the faults, one after another.
func run(t *testing.T, s *site, lasts time.Duration, all ...fault) {
	flows := make(map[string]*flow)
	for name, p := range s.paths(t) {
		flows[name] = startFlow(t, p)
	}
	awaitFlows(t, flows, time.Minute)
	for _, f := range all {
		ok := t.Run(f.name, func(t *testing.T) {
			for _, f := range flows {
				f.allow(int(lasts/sendEvery) + streak)
			}
			<-time.After(3 * sendEvery) // so that the fault meets messages in flight
			end := sync.OnceFunc(f.begin(t, s))
			defer end()
			<-time.After(lasts)
			end()
			awaitFlows(t, flows, resumeWithin)
		})
		if !ok {
			return
		}
	}
	for _, f := range flows {
		f.stop()
	}
	for name, f := range flows {
		// A claim whose reply was lost keeps its rows until the lease ends.
		assert.EventuallyWithT(t, func(c *assert.CollectT) {
			assert.Empty(c, f.missing(), "%s lost messages", name)
		}, services.Patience(time.Minute), 200*time.Millisecond)
		assert.NoError(t, f.permanent, "%s returned a permanent error for a good message", name)
	}
	s.checkEffects(t)
}

// awaitFlows waits until every path has delivered a streak of messages that were sent from now on.
func awaitFlows(t *testing.T, flows map[string]*flow, within time.Duration) {
	t.Helper()
	began := time.Now()
	for _, f := range flows {
		f.restartStreak()
	}
	waiting := maps.Clone(flows)
	deadline := time.After(services.Patience(within))
	poll := time.NewTicker(250 * time.Millisecond)
	defer poll.Stop()
	for len(waiting) > 0 {
		last := slices.Sorted(maps.Keys(waiting))
		select {
		case <-poll.C:
			maps.DeleteFunc(waiting, func(_ string, f *flow) bool { return f.flowing() })
		case <-deadline:
			for name, f := range waiting {
				t.Errorf("%s did not resume; its last send error: %v", name, f.lastError())
			}
			require.FailNow(t, "paths are stuck")
		}
		if len(waiting) == 0 {
			t.Logf("all paths deliver after %v; last: %v", time.Since(began).Round(100*time.Millisecond), last)
		}
	}
}

// flow sends numbered messages along a path and remembers which were accepted. It rests once it has
// a full streak and has used its allowance, so that no backlog builds up on a slow machine.
type flow struct {
	path
	stop func()

	mu        sync.Mutex // guards the fields below
	accepted  []int64
	streak    []int64 // the first consecutive successes since restartStreak
	round     int     // counts calls of restartStreak
	allowance int     // how many more messages may be accepted
	last      error
	permanent error
}

func startFlow(t *testing.T, p path) *flow {
	stopped := make(chan struct{})
	var running sync.WaitGroup
	f := &flow{path: p, stop: sync.OnceFunc(func() {
		close(stopped)
		running.Wait()
	})}
	running.Go(func() {
		for n := int64(1); ; n++ {
			select {
			case <-stopped:
				return
			case <-time.After(sendEvery):
				f.sendOne(n)
			}
		}
	})
	t.Cleanup(f.stop)
	return f
}

func (f *flow) sendOne(n int64) {
	f.mu.Lock()
	round := f.round
	rest := len(f.streak) == streak && f.allowance <= 0
	f.mu.Unlock()
	if rest {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), services.Patience(5*time.Second))
	defer cancel()
	id, err := f.send(ctx, n)

	f.mu.Lock()
	defer f.mu.Unlock()
	if settle.IsPermanent(err) {
		f.permanent = err
	}
	if err == nil {
		f.accepted = append(f.accepted, id)
		f.allowance--
	} else {
		f.last = err
	}
	switch {
	case round != f.round, len(f.streak) == streak:
	case err != nil:
		f.streak = nil
	default:
		f.streak = append(f.streak, id)
	}
}

func (f *flow) restartStreak() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.round++
	f.streak = nil
	f.allowance = 0
}

func (f *flow) allow(messages int) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.allowance = messages
}

func (f *flow) lastError() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.last
}

// flowing reports whether a full streak was sent and has arrived.
func (f *flow) flowing() bool {
	f.mu.Lock()
	sent := slices.Clone(f.streak)
	f.mu.Unlock()
	return len(sent) == streak && len(f.notArrived(sent)) == 0
}

// missing returns the accepted messages that have not arrived.
func (f *flow) missing() []int64 {
	f.mu.Lock()
	sent := slices.Clone(f.accepted)
	f.mu.Unlock()
	return f.notArrived(sent)
}

func (f *flow) notArrived(sent []int64) []int64 {
	arrived := f.arrived()
	return slices.DeleteFunc(sent, func(id int64) bool { return slices.Contains(arrived, id) })
}
