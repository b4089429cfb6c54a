package settletest

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/util/ctxtime"
)

// This file runs the rules on correct sources that behave as they do on a busy machine.

// settlesAfter returns a source whose Settle takes d, or fails when its context ends.
func settlesAfter(d time.Duration) mutant {
	return mutant{settle: func(m *mutated, ctx context.Context, batch []settle.Settlement) {
		if ctxtime.Sleep(ctx, d) {
			m.Consumer.Settle(ctx, batch)
			return
		}
		for i := range batch {
			batch[i].Err = ctx.Err()
		}
	}}
}

// timesOutFirst returns a source on which every other call of Settle times out.
func timesOutFirst() mutant {
	return mutant{settle: func(m *mutated, ctx context.Context, batch []settle.Settlement) {
		if m.once.Swap(!m.once.Load()) {
			m.Consumer.Settle(ctx, batch)
			return
		}
		for i := range batch {
			batch[i].Err = context.DeadlineExceeded
		}
	}}
}

// receivesOneEvery returns a source that delivers one message in each interval.
func receivesOneEvery(interval time.Duration) mutant {
	return mutant{receive: func(m *mutated, ctx context.Context, buf []*settle.Delivery) (int, error) {
		if !ctxtime.Sleep(ctx, interval) {
			return 0, ctx.Err()
		}
		return m.Consumer.Receive(ctx, buf[:1])
	}}
}

func TestRules_PassSlowSources(t *testing.T) {
	for name, tt := range map[string]struct {
		source mutant
		rules  []Rule
	}{
		"settlements outlast the grace period": {settlesAfter(5 * time.Second), []Rule{RuleDrainOverstay}},
		"settlements time out":                 {timesOutFirst(), []Rule{RuleRefusedSettle, RuleSever, RuleCrashes}},
		"a backlog outlasts the deadline":      {receivesOneEvery(longDeadline / 25), []Rule{RuleRestarts, RuleHandover}},
	} {
		for _, rule := range tt.rules {
			t.Run(name+"/"+string(rule), func(t *testing.T) {
				failures, _ := recordInBubble(t, tt.source, rule, nil)
				assert.Empty(t, failures)
			})
		}
	}
}

func TestRefusedSettleRule_FailsSourceWhoseBatchFailsForOneMessage(t *testing.T) {
	spoilsBatch := mutant{settle: func(m *mutated, ctx context.Context, batch []settle.Settlement) {
		for _, one := range batch {
			if len(batch) > 1 && m.broker.FailSettle(one.Delivery, one.Verdict) != nil {
				for i := range batch {
					batch[i].Err = errors.New("the statement failed")
				}
				return
			}
		}
		m.Consumer.Settle(ctx, batch)
	}}
	failures, _ := recordInBubble(t, spoilsBatch, RuleRefusedSettle, nil)
	assert.Contains(t, failures, "the statement failed")
}

// These rules cut no connection, so the source has no reason to be uncertain of the loss.
func TestStaleSettleRules_FailSourceThatFirstReturnsATransientError(t *testing.T) {
	uncertain := mutant{settle: func(m *mutated, ctx context.Context, batch []settle.Settlement) {
		m.Consumer.Settle(ctx, batch)
		for i := range batch {
			if isLost(batch[i].Err) && !m.once.Swap(!m.once.Load()) {
				batch[i].Err = errors.New("try again")
			}
		}
	}}
	for rule, want := range map[Rule]string{
		RuleSettleAgain:   "after an ack returned try again",
		RuleSettleClosed:  "after Close returned try again",
		RuleSettleForeign: "of another session's delivery returned try again",
	} {
		t.Run(string(rule), func(t *testing.T) {
			failures, _ := recordInBubble(t, uncertain, rule, nil)
			assert.Contains(t, failures, want)
		})
	}
}
