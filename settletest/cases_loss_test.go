package settletest

import (
	"context"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle"
)

// firstAckAfterSever reports true for one ack of a Runtime after each Sever.
func firstAckAfterSever(m *mutated, s *settle.Settlement) bool {
	inRuntime := m.registration.Done != nil
	return inRuntime && s.Verdict.Action == settle.ActionAck && m.severed.CompareAndSwap(true, false)
}

// losesReply is a correct source whose connection fails after the broker has applied an ack.
var losesReply = mutant{settled: func(m *mutated, s *settle.Settlement) {
	if s.Err == nil && firstAckAfterSever(m, s) {
		s.Err = settle.ErrSessionLost
	}
}}

// losesRequest is a correct source whose connection fails before the broker has received an ack.
var losesRequest = mutant{verdict: func(m *mutated, s *settle.Settlement) {
	if firstAckAfterSever(m, s) {
		_ = m.Consumer.Close(context.Background())
	}
}}

func TestLossRules_PassSourceWhoseAckIsUnconfirmed(t *testing.T) {
	rules := []Rule{RuleSever, RuleSeverContext, RuleSeverAttempt, RulePauseSever, RuleReopen, RuleOutOfOrder, RuleGoroutines}
	for name, source := range map[string]mutant{"applied": losesReply, "not applied": losesRequest} {
		for _, rule := range rules {
			t.Run(name+"/"+string(rule), func(t *testing.T) {
				failures, _ := recordInBubble(t, source, rule, nil)
				assert.Empty(t, failures)

				failures, _ = recordInBubble(t, source, rule, changeQueues(func(q *Queue) { q.Remaining = nil }))
				assert.Empty(t, failures)
			})
		}
	}
}

func TestReopenRule_FailsSourceThatNeverConfirmsAgain(t *testing.T) {
	neverConfirms := mutant{settled: func(m *mutated, s *settle.Settlement) {
		if m.severed.Load() {
			s.Err = settle.ErrLeaseLost
		}
	}}
	failures, _ := recordInBubble(t, neverConfirms, RuleReopen, nil)
	assert.Contains(t, failures, "no ack of a new message succeeded")
}

func TestSeverRule_FailsSourceThatAcksOnReceive(t *testing.T) {
	acksOnReceive := mutant{
		arrive: func(m *mutated, d *settle.Delivery) {
			m.Consumer.Settle(context.Background(), []settle.Settlement{settlement(d, settle.ActionAck)})
		},
	}
	failures, _ := recordInBubble(t, acksOnReceive, RuleSever, nil)
	assert.Contains(t, failures, "not every message was acknowledged after the session was lost")
}
