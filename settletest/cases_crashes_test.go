package settletest

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
)

// changeCrashes returns a mutant that rewrites the crash count of each delivery.
func changeCrashes(change func(crashes int) int) mutant {
	return mutant{arrive: func(_ *mutated, d *settle.Delivery) { d.Crashes = change(d.Crashes) }}
}

var storesNoCrashes = mutant{store: func(*mutated, context.Context, *settle.Delivery, int) error { return nil }}

// keepsCrashesInMemory returns the source of one process. The server gets none of its counts.
func keepsCrashesInMemory() mutant {
	var stored atomic.Int64
	return mutant{
		store: func(_ *mutated, _ context.Context, _ *settle.Delivery, n int) error {
			stored.Store(int64(n))
			return nil
		},
		arrive: func(_ *mutated, d *settle.Delivery) { d.Crashes = max(d.Crashes, int(stored.Load())) },
		verdict: func(_ *mutated, s *settle.Settlement) {
			stored.Store(int64(s.Delivery.Crashes))
			s.Delivery.Crashes = 0
		},
	}
}

func TestCrashesRule_FailsSourceThatKeepsCountsInMemory(t *testing.T) {
	otherProcess := changeQueues(func(q *Queue) {
		first := q.Source.(*mutated)
		q.Second = &mutated{Source: first.Source, mutant: keepsCrashesInMemory(), shared: first.shared}
	})
	failures, _ := recordInBubble(t, keepsCrashesInMemory(), RuleCrashes, otherProcess)
	assert.Contains(t, failures, "after a release to Queue.Second Delivery.Crashes is 0")
}

func TestCrashesRule_WorksWithoutSecond(t *testing.T) {
	minimal := changeQueues(func(q *Queue) { q.Second = nil })
	failures, _ := recordInBubble(t, mutant{}, RuleCrashes, minimal)
	assert.Empty(t, failures)

	failures, _ = recordInBubble(t, storesNoCrashes, RuleCrashes, minimal)
	assert.Contains(t, failures, "after StoreCrashes and a crash")
}

// clearsLease returns a correct source, and a Sever that ends only its lease and looks like a failed attempt.
func clearsLease() (mutant, func(*Fixture)) {
	var session *mutated
	source := mutant{arrive: func(m *mutated, d *settle.Delivery) {
		session = m
		m.first.Store(d)
	}}
	return source, changeQueues(func(q *Queue) {
		q.Sever = func(ctx context.Context) error {
			session.Consumer.Settle(ctx, []settle.Settlement{settlement(session.first.Load(), settle.ActionRetry)})
			return nil
		}
	})
}

func TestCrashesRule_IsSkippedUnlessTheFixtureDeclaresCounts(t *testing.T) {
	leased, severLease := clearsLease()
	unchanged := func(*Fixture) {}
	for reason, tt := range map[string]struct {
		source mutant
		change func(*Fixture)
	}{
		"Traits do not support MaxCrashes": {mutant{traits: func(_ *mutated, t *settle.Traits) { t.StoreCrashes = nil }}, unchanged},
		"rejects MaxCrashes": {mutant{open: func(m *mutated, _ context.Context, _ settle.Registration) (settle.Consumer, error) {
			return nil, &settle.ConfigError{Source: m.Name(), Setting: "MaxCrashes", Reason: "nothing counts", Fix: "remove it"}
		}}, unchanged},
		"without Queue.Sever":              {mutant{}, changeQueues(func(q *Queue) { q.Sever = nil })},
		"needs a dead-letter queue":        {mutant{}, func(f *Fixture) { f.Gaps = map[Rule]string{RuleDeadLetter: "there is none"} }},
		"needs releases":                   {mutant{}, func(f *Fixture) { f.Gaps = map[Rule]string{RuleRelease: "there are none"} }},
		"the lease that Queue.Sever ended": {leased, severLease},
	} {
		t.Run(reason, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := tt.source.fixture(t, longDeadline)
				f.Parallel = true
				tt.change(&f)
				r := recordRun(t, f, RuleCrashes)[RuleCrashes]
				assert.Empty(t, r.failures())
				require.Len(t, r.skips, 1)
				assert.Contains(t, r.skips[0], reason)

				f.CountsCrashes = true
				r = recordRun(t, f, RuleCrashes)[RuleCrashes]
				assert.Contains(t, r.failures(), reason)
			})
		})
	}
}
