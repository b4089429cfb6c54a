package settletest

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle"
)

// recordInBubble runs one rule on a fake clock, so that waiting for a lease or a deadline costs nothing.
// change, if set, adjusts the fixture. It returns the failures and the suite's summary.
func recordInBubble(t *testing.T, m mutant, rule Rule, change func(*Fixture)) (failures, summary string) {
	synctest.Test(t, func(t *testing.T) {
		f := m.fixture(t, longDeadline)
		f.Parallel = true
		if change != nil {
			change(&f)
		}
		all := recordRun(t, f, rule)
		assert.Empty(t, all[rule].skips)
		failures = all[rule].failures()
		summary = all[""].logs[0]
	})
	return failures, summary
}

// changeQueues returns a fixture change that applies change to each new queue.
func changeQueues(change func(*Queue)) func(*Fixture) {
	return func(f *Fixture) {
		create := f.New
		f.New = func(t testing.TB, spec Spec) *Queue {
			q := create(t, spec)
			change(q)
			return q
		}
	}
}

// leased returns a source that requeues a delivery when its lease ends, unless renews returns true. Its
// second argument is the number of leases that have passed.
func leased(renews func(m *mutated, passed int) bool) mutant {
	return mutant{
		arrive: func(m *mutated, d *settle.Delivery) {
			ctx, cancel := context.WithCancel(context.Background())
			m.held.Store(d, cancel)
			go func() {
				for passed := 1; ; passed++ {
					select {
					case <-ctx.Done():
						return
					case <-time.After(m.lease):
					}
					if !renews(m, passed) {
						m.Consumer.Settle(ctx, []settle.Settlement{settlement(d, settle.ActionRetry)})
						return
					}
				}
			}()
		},
		settled: func(m *mutated, s *settle.Settlement) {
			if s.Err != nil {
				s.Err = settle.ErrLeaseLost
			}
		},
		close: func(m *mutated, ctx context.Context) error {
			for _, cancel := range m.held.Range {
				cancel.(context.CancelFunc)()
			}
			return m.Consumer.Close(ctx)
		},
	}
}

var neverRenews = leased(func(*mutated, int) bool { return false })

// rejectsLateAcks notices an expired lease only in Settle.
var rejectsLateAcks = mutant{
	arrive: func(m *mutated, d *settle.Delivery) { m.held.Store(d, time.Now()) },
	settled: func(m *mutated, s *settle.Settlement) {
		received, _ := m.held.Load(s.Delivery)
		if time.Since(received.(time.Time)) > m.lease {
			s.Err = settle.ErrLeaseLost
		}
	},
}

func TestLeaseRule_FailsSourceThatStopsRenewing(t *testing.T) {
	tests := map[string]struct {
		source mutant
		change func(*Fixture)
	}{
		"never renews":      {source: neverRenews},
		"renews once":       {source: leased(func(_ *mutated, passed int) bool { return passed == 1 })},
		"renews until Stop": {source: leased(func(m *mutated, _ int) bool { return !m.stopped.Load() })},
		"never renews, without a second consumer": {
			source: neverRenews,
			change: changeQueues(func(q *Queue) { q.Second = nil }),
		},
		"never renews, with a lease above the deadline": {
			source: neverRenews,
			change: func(f *Fixture) { f.Lease = 2 * f.Deadline },
		},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			failures, _ := recordInBubble(t, tt.source, RuleLease, tt.change)
			assert.Contains(t, failures, "a delivery was lost in each of 4 tries")
		})
	}
}

func TestLeaseRule_PassesSourceThatRenews(t *testing.T) {
	renews := leased(func(*mutated, int) bool { return true })
	failures, summary := recordInBubble(t, renews, RuleLease, func(f *Fixture) { f.Lease = 2 * f.Deadline })
	assert.Empty(t, failures)
	assert.NotContains(t, summary, "Fixture.Lease")
}

func TestLeaseRule_ToleratesStallsThatOutlastShortLeases(t *testing.T) {
	stalls := leased(func(m *mutated, _ int) bool { return m.lease > 5*time.Second })
	failures, _ := recordInBubble(t, stalls, RuleLease, func(f *Fixture) { f.Lease = time.Second })
	assert.Empty(t, failures)
}

func TestLeaseRule_RunsForFixtureThatIgnoresLeases(t *testing.T) {
	fixedLease := func(f *Fixture) {
		f.Lease = 0
		changeQueues(func(q *Queue) { q.Source.(*mutated).lease = 5 * time.Second })(f)
	}
	failures, _ := recordInBubble(t, neverRenews, RuleLease, fixedLease)
	assert.Contains(t, failures, "a delivery was lost")

	failures, summary := recordInBubble(t, leased(func(*mutated, int) bool { return true }), RuleLease, fixedLease)
	assert.Empty(t, failures)
	assert.Contains(t, summary, "Fixture.Lease is not set")
}
