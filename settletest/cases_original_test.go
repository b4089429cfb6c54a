package settletest

import (
	"context"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle"
)

// removesFirst is a source that applies an action by removing the original and then storing a copy. It
// retries a rejected copy from memory.
type removesFirst struct {
	action           settle.Action
	restoreOnRelease bool
	restoreOnClose   bool // unless the session was severed
}

func (r removesFirst) mutant() mutant {
	return mutant{
		settle: func(m *mutated, ctx context.Context, batch []settle.Settlement) {
			for i := range batch {
				batch[i].Err = r.settle(ctx, m, batch[i].Delivery, batch[i].Verdict)
			}
		},
		close: func(m *mutated, ctx context.Context) error {
			if r.restoreOnClose && !m.severed.Load() {
				for d := range m.held.Range {
					m.publish(mutantQueue, copyMessage(d.(*settle.Delivery)))
				}
			}
			return m.Consumer.Close(ctx)
		},
	}
}

func (r removesFirst) settle(ctx context.Context, m *mutated, d *settle.Delivery, v settle.Verdict) error {
	apply := func(v settle.Verdict) error {
		batch := []settle.Settlement{{Delivery: d, Verdict: v}}
		m.Consumer.Settle(ctx, batch)
		return batch[0].Err
	}
	_, removed := m.held.LoadAndDelete(d)
	switch {
	case v.Action == settle.ActionRelease && removed:
		if r.restoreOnRelease {
			m.publish(mutantQueue, copyMessage(d))
		}
		return nil
	case v.Action != r.action:
		return apply(v)
	case !removed:
		if err := apply(settle.Verdict{Action: settle.ActionAck}); err != nil {
			return err
		}
	}
	if err := m.broker.FailSettle(d, v); err != nil {
		m.held.Store(d, true)
		return err
	}
	if v.Action == settle.ActionDeadLetter {
		m.publish(mutantDead, copyMessage(d))
	} else {
		m.queue.PublishAttempt(d.Attempt+1, settle.Message{ID: d.ID, Body: d.Body})
	}
	return nil
}

var rejectionRules = map[settle.Action]Rule{
	settle.ActionRetry:      RuleRefusedRetry,
	settle.ActionDeadLetter: RuleRefusedDeadLetter,
}

func TestRejectionRules_FailSourceThatRemovesOriginalFirst(t *testing.T) {
	for action, rule := range rejectionRules {
		for _, tt := range []struct {
			variant string
			source  removesFirst
			change  func(*Fixture)
		}{
			{"after a shutdown", removesFirst{action: action}, nil},
			{"after a lost session", removesFirst{action: action, restoreOnRelease: true, restoreOnClose: true}, nil},
			{"after Close", removesFirst{action: action, restoreOnRelease: true}, changeQueues(func(q *Queue) { q.Sever = nil })},
		} {
			t.Run(string(rule)+"/"+tt.variant, func(t *testing.T) {
				failures, _ := recordInBubble(t, tt.source.mutant(), rule, tt.change)
				assert.Contains(t, failures, "the message is lost")
				assert.Contains(t, failures, "("+tt.variant+")")
				assert.Equal(t, 1, strings.Count(failures, "broken rule"), failures)
			})
		}
	}
}

func TestRejectionRules_WorkWithoutOptionalQueueFields(t *testing.T) {
	minimal := changeQueues(func(q *Queue) {
		q.Remaining = nil
		q.Sever = nil
	})
	for action, rule := range rejectionRules {
		failures, _ := recordInBubble(t, mutant{}, rule, minimal)
		assert.Empty(t, failures)

		failures, _ = recordInBubble(t, removesFirst{action: action}.mutant(), rule, minimal)
		assert.Contains(t, failures, "the message is lost")
	}
}

func TestRejectionRules_PassSourceThatDefersMessageBeyondDeadline(t *testing.T) {
	defers := mutant{delay: settle.DelayBySource, verdict: func(_ *mutated, s *settle.Settlement) {
		if s.Verdict.Action == settle.ActionRelease && nameOf(s.Delivery.Body) == rejectedName {
			s.Verdict = settle.Verdict{Action: settle.ActionSnooze, Delay: longDelay}
		}
	}}
	failures, _ := recordInBubble(t, defers, RuleRefusedRetry, nil)
	assert.Empty(t, failures)
}

// A RabbitMQ quorum queue takes over a rejected dead letter when it is released. If the dead-letter
// queue still rejects it, the message is in neither queue for minutes.
func TestRejectionRules_PassSourceThatLeavesDeadLetterToBroker(t *testing.T) {
	leavesToBroker := mutant{verdict: func(m *mutated, s *settle.Settlement) {
		switch s.Verdict.Action {
		case settle.ActionDeadLetter:
			m.held.Store(s.Delivery, s.Verdict)
		case settle.ActionRelease:
			if v, ok := m.held.Load(s.Delivery); ok {
				s.Verdict = v.(settle.Verdict)
				if m.broker.FailSettle(s.Delivery, s.Verdict) != nil {
					s.Verdict.Action = settle.ActionAck
				}
			}
		}
	}}
	failures, _ := recordInBubble(t, leavesToBroker, RuleRefusedDeadLetter, nil)
	assert.Empty(t, failures)
}
