package settletest

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/settlemq/settle"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// Deadlines for the suite. The tests run it on a fake clock, so a busy machine changes no result.
const (
	mutantDeadline = 8 * time.Second // above the backoff of two panics, and below the runtime's limit for Close
	longDeadline   = 30 * time.Second
)

// inBubble returns a test that runs on a fake clock.
func inBubble(test func(*testing.T)) func(*testing.T) {
	return func(t *testing.T) { synctest.Test(t, test) }
}

// Each mutant has one bug. The suite must report the mutant's rule by name, with the expected
// detail.
func TestRules_FailBrokenSources(t *testing.T) {
	for _, m := range mutants {
		t.Run(string(m.rule)+"/"+m.bug, inBubble(func(t *testing.T) {
			f := m.mutant.fixture(t, mutantDeadline)
			f.Parallel = true
			failures := recordRun(t, f, m.rule)[m.rule].failures()
			assert.Contains(t, failures, fmt.Sprintf("broken rule %q: %s", m.rule, m.rule.Sentence()))
			assert.Contains(t, failures, m.want)
			if m.rule == RuleGoroutines { // leaks are detected differently without Fixture.Parallel
				f.Parallel = false
				assert.Contains(t, recordRun(t, f, m.rule)[m.rule].failures(), m.want)
			}
		}))
	}
}

func TestRules_EachHasABrokenSource(t *testing.T) {
	proved := make(map[Rule]bool)
	for _, m := range mutants {
		proved[m.rule] = true
	}
	for _, r := range Rules() {
		assert.True(t, proved[r] != unbreakable[r], "rule %q", r)
	}
}

func TestRules_EachHasACaseAndASentence(t *testing.T) {
	cases := cases()
	seen := make(map[Rule]bool)
	for _, r := range Rules() {
		assert.NotNil(t, cases[r], "rule %q has no case", r)
		assert.NotEmpty(t, r.Sentence(), "rule %q", r)
		assert.False(t, seen[r], "rule %q is listed twice", r)
		seen[r] = true
	}
	assert.Len(t, cases, len(seen))
	assert.Empty(t, Rule("of thumb").Sentence())
}

func TestRules_PassCorrectSource(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := mutant{}.fixture(t, longDeadline)
		for rule, r := range recordRun(t, f) {
			assert.False(t, r.Failed(), "rule %q: %s", rule, r.failures())
		}
	})
}

// Correct sources pass whatever their traits, because the suite requires nothing beyond the Source
// contract.
func TestRules_PassCorrectSourcesWithAnyTraits(t *testing.T) {
	gap := func(reason string, rules ...Rule) map[Rule]string {
		gaps := make(map[Rule]string)
		for _, r := range rules {
			gaps[r] = reason
		}
		return gaps
	}
	shapes := []struct {
		name   string
		mutant mutant
		gaps   map[Rule]string

		unordered bool // concurrent receivers cannot promise order
	}{
		{
			name: "a table that claims",
			mutant: mutant{delay: settle.DelayBySource, traits: func(m *mutated, t *settle.Traits) {
				t.Prefetch = m.registration.Workers * m.registration.Batch
			}},
			gaps: gap("nothing tells while every worker is busy", RuleSeverContext),
		},
		{
			name:   "a source that predates ActionSnooze",
			mutant: mutant{delay: settle.DelayBySource, traits: func(_ *mutated, t *settle.Traits) { t.Snoozes = false }},
		},
		{
			name: "many receivers and settlers",
			mutant: mutant{traits: func(_ *mutated, t *settle.Traits) {
				t.Receivers = 4
				t.Settlers = 4
				t.MaxReceive = 3
				t.MaxSettle = 2
			}},
			unordered: true,
		},
		{
			name: "a transaction a batch",
			mutant: mutant{delay: settle.DelayBySource, traits: func(m *mutated, t *settle.Traits) {
				t.Whole = true
				t.MaxReceive = m.registration.Batch
				t.Receivers = 4
				t.Settlers = 4
			}},
			unordered: true,
		},
		{
			name:   "no delays",
			mutant: mutant{delay: settle.NoDelay},
			gaps:   gap("it cannot wait", RuleDelay, RuleDrainHolds),
		},
		{
			name: "no attempts",
			mutant: mutant{
				arrive: func(_ *mutated, d *settle.Delivery) { d.Attempt = 0 },
				traits: func(_ *mutated, t *settle.Traits) { t.AttemptUnknown = true },
				open: func(m *mutated, ctx context.Context, r settle.Registration) (settle.Consumer, error) {
					if r.MaxAttempts > 0 {
						return nil, &settle.ConfigError{Source: m.Name(), Setting: "MaxAttempts", Reason: "nothing counts", Fix: "leave it out"}
					}
					return m.openReal(ctx, r)
				},
			},
			gaps: gap("nothing counts", RuleAttempt, RuleFinal, RuleCap, RuleCapOne, RulePastCap, RuleDelayCap, RuleReleaseFree, RuleSeverAttempt),
		},
	}
	for _, c := range shapes {
		t.Run(c.name, inBubble(func(t *testing.T) {
			f := c.mutant.fixture(t, longDeadline)
			f.Gaps = c.gaps
			if c.unordered {
				f.Ordered = nil
			}
			for rule, r := range recordRun(t, f) {
				assert.False(t, r.Failed(), "rule %q: %s", rule, r.failures())
			}
		}))
	}
}

func TestGaps_AreSkippedAndLogged(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := mutant{}.fixture(t, longDeadline)
		f.Gaps = map[Rule]string{RuleAck: "it forgets", RuleSever: "it cannot be severed"}
		all := recordRun(t, f, RuleAck, RuleDrop)
		assert.False(t, all[""].Failed())
		require.Len(t, all[RuleAck].skips, 1)
		assert.Contains(t, all[RuleAck].skips[0], "it forgets")
		assert.Empty(t, all[RuleDrop].skips)
		require.Len(t, all[""].logs, 1)
		assert.Contains(t, all[""].logs[0], "2 gaps")
		assert.Contains(t, all[""].logs[0], `gap "sever"`)
		assert.Contains(t, all[""].logs[0], "it cannot be severed")
	})
}

func TestRun_InvalidFixtureRunsNoRule(t *testing.T) {
	for _, c := range []struct {
		change func(*Fixture)
		want   string
	}{
		{func(f *Fixture) { f.New = nil }, "Fixture.New is nil"},
		{func(f *Fixture) { f.Deadline = -1 }, "Fixture.Deadline is -1ns"},
		{func(f *Fixture) { f.Lease = -1 }, "Fixture.Lease is -1ns"},
		{func(f *Fixture) { f.Delay = time.Hour }, "too near to a Delay of 1h0m0s"},
		{func(f *Fixture) { f.Gaps = map[Rule]string{"of thumb": "why not"} }, `"of thumb", which does not exist`},
		{func(f *Fixture) { f.Gaps = map[Rule]string{RuleAck: " "} }, `"ack" without a reason`},
	} {
		f := mutant{}.fixture(t, longDeadline)
		c.change(&f)
		all := recordRun(t, f, RuleAck)
		assert.Contains(t, all[""].failures(), c.want)
		assert.Len(t, all, 1, "a case ran")
	}
}

// A rule fails if it needs a field that the fixture leaves nil and the rule is not listed in Gaps.
func TestRules_FailIfRequiredFieldIsNil(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for rule, unset := range map[Rule]func(*Queue){
			RuleSever:        func(q *Queue) { q.Sever = nil },
			RulePastCap:      func(q *Queue) { q.PublishAttempt = nil },
			RuleTwoConsumers: func(q *Queue) { q.Second = nil },
			RuleDeadLetter:   func(q *Queue) { q.DeadLetters = nil },
		} {
			f := mutant{}.fixture(t, longDeadline)
			newQueue := f.New
			f.New = func(t testing.TB, spec Spec) *Queue {
				q := newQueue(t, spec)
				unset(q)
				return q
			}
			result := recordRun(t, f, rule)[rule]
			assert.Contains(t, result.failures(), fmt.Sprintf("the rule %q needs Queue.", rule))
		}
		f := mutant{}.fixture(t, longDeadline)
		f.Refused = nil
		assert.Contains(t, recordRun(t, f, RuleRefuse)[RuleRefuse].failures(), "needs Fixture.Refused")
	})
}

// Without Queue.Remaining, the suite publishes a final message to check that the queue is empty.
// That check must pass a correct source and fail one that ignores acks.
func TestAckRule_WorksWithoutRemaining(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for name, c := range map[string]struct {
			mutant mutant
			broken bool
		}{
			"right":            {mutant: mutant{}},
			"acks are ignored": {mutant: mutants[0].mutant, broken: true},
		} {
			f := c.mutant.fixture(t, longDeadline)
			newQueue := f.New
			f.New = func(t testing.TB, spec Spec) *Queue {
				q := newQueue(t, spec)
				q.Remaining = nil
				return q
			}
			result := recordRun(t, f, RuleAck)[RuleAck]
			assert.Equal(t, c.broken, result.Failed(), "%s: %s", name, result.failures())
		}
	})
}

// The source holds back an ack until the delayed retry has been redelivered, so the delay ends
// before the drain starts. A source that is merely this slow must pass.
func TestDrainRule_PassesIfDelayEndsBeforeDrain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		again := make(chan struct{})
		markRedelivered := sync.OnceFunc(func() { close(again) })
		slow := mutant{
			delay: settle.DelayBySource,
			arrive: func(_ *mutated, d *settle.Delivery) {
				if d.Attempt == 2 {
					markRedelivered()
				}
			},
			settled: func(m *mutated, s *settle.Settlement) {
				if s.Verdict.Action == settle.ActionAck { // the case waits for this ack before it drains
					select {
					case <-again:
					case <-m.over.Done():
					}
				}
			},
		}
		r := recordRun(t, slow.fixture(t, longDeadline), RuleDrainHolds)[RuleDrainHolds]
		assert.False(t, r.Failed(), r.failures())
	})
}

// The source fails the first try of every settlement. The contract allows that, so the suite must
// try again and pass.
func TestRules_PassSourceThatSettlesOnSecondTry(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var tried sync.Map
		slow := mutant{settle: func(m *mutated, ctx context.Context, batch []settle.Settlement) {
			for i := range batch {
				if _, again := tried.LoadOrStore(batch[i].Delivery, true); again {
					m.Consumer.Settle(ctx, batch[i:i+1])
				} else {
					batch[i].Err = errors.New("it took too long")
				}
			}
		}}
		for _, rule := range []Rule{RuleSettleEach, RuleReceiveRoom} {
			r := recordRun(t, slow.fixture(t, longDeadline), rule)[rule]
			assert.False(t, r.Failed(), r.failures())
		}
	})
}

// An echo is one retry that the broker delivers to both consumers. The suite tolerates echoes only
// if Fixture.Echoes is set, and then at most twice.
func TestTwoConsumersRule_ToleratesTwoDeclaredEchoes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		// echoing makes a queue whose two consumers each get every message, as a second attempt.
		echoing := func(t testing.TB, spec Spec) *Queue {
			var both sync.WaitGroup
			both.Add(2)
			f := mutant{verdict: func(m *mutated, _ *settle.Settlement) { // wait until both consumers are settling
				if !m.once.Swap(true) {
					both.Done()
				}
				both.Wait()
			}}.fixture(t, longDeadline)
			q := f.New(t, spec)
			other := f.New(t, spec)
			q.Second = other.Source
			q.Publish = func(ctx context.Context, msgs ...settle.Message) (err error) {
				for _, m := range msgs {
					err = errors.Join(err, q.PublishAttempt(ctx, 2, m), other.PublishAttempt(ctx, 2, m))
				}
				return err
			}
			return q
		}
		for _, c := range []struct {
			declared bool // Fixture.Echoes
			echoes   int  // the number of queues that echo
			broken   bool
		}{{false, 1, true}, {true, 2, false}, {true, 3, true}} {
			good := mutant{}.fixture(t, longDeadline)
			made := 0
			f := good
			f.Echoes = c.declared
			f.New = func(t testing.TB, spec Spec) *Queue {
				made++
				if made <= c.echoes {
					return echoing(t, spec)
				}
				return good.New(t, spec)
			}
			r := recordRun(t, f, RuleTwoConsumers)[RuleTwoConsumers]
			assert.Equal(t, c.broken, r.Failed(), "%+v: %s", c, r.failures())
		}
	})
}

func TestGaps_CountedReleasesImplyRestarts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := countsReleases.fixture(t, longDeadline)
		f.Gaps = map[Rule]string{RuleReleaseFree: "every return counts"}
		all := recordRun(t, f, RuleRestarts)
		require.Len(t, all[RuleRestarts].skips, 1)
		assert.Contains(t, all[""].logs[0], `gap "restarts"`)
		assert.Len(t, f.Gaps, 1)

		f.Gaps[RuleAttempt] = "nothing counts"
		f.Gaps[RuleCap] = "nothing counts"
		r := recordRun(t, f, RuleRestarts)[RuleRestarts]
		assert.Empty(t, r.skips)
		assert.False(t, r.Failed(), r.failures())
	})
}
