package rabbit

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestStopPlan_CoversEveryQueue(t *testing.T) {
	no := []bool{false}
	yes := []bool{true}
	either := []bool{false, true}
	for _, row := range []struct {
		quorum, ordered      bool
		before43, copyFailed []bool
		want                 stopPlan
	}{
		{false, false, either, either, stopPlan{noHandover, noFlush}},
		{false, true, either, either, stopPlan{handoverClassic, noFlush}},
		{true, false, no, either, stopPlan{noHandover, flushByConsumer}},
		{true, true, no, either, stopPlan{handoverByNack, flushByConsumer}},
		{true, false, yes, no, stopPlan{noHandover, flushByGet}},
		{true, false, yes, yes, stopPlan{noHandover, noFlush}},
		{true, true, yes, either, stopPlan{handoverByClose, noFlush}},
	} {
		for _, before43 := range row.before43 {
			for _, copyFailed := range row.copyFailed {
				f := stopFacts{quorum: row.quorum, before43: before43, ordered: row.ordered, copyFailed: copyFailed}
				assert.Equal(t, row.want, planStop(f), "%+v", f)
			}
		}
	}
}

func TestStopPlan_KeepsOrderOfHiddenQueueOnlyIfFree(t *testing.T) {
	for _, row := range []struct{ singleActive, hidden, countsReturns, want bool }{
		{true, false, false, true},
		{true, false, true, true},
		{true, true, true, true},
		{false, true, false, true},
		{false, true, true, false},
		{false, false, false, false},
	} {
		assert.Equal(t, row.want, keepsOrder(row.singleActive, row.hidden, row.countsReturns), "%+v", row)
	}
}

func TestStopPlan_ChoosesHowLeftoversReturn(t *testing.T) {
	for _, row := range []struct {
		left          leftovers
		free, counted returnMethod
	}{
		{leftovers{standbyPossible: true}, returnPlain, returnPlain},
		{leftovers{total: 2, snoozed: 2, atLimit: true}, returnPlain, returnPlain},
		{leftovers{total: 2}, returnOrdered, returnByClose},
		{leftovers{total: 2, standbyPossible: true}, returnByClose, returnByClose},
		{leftovers{total: 2, standbyPossible: true, ackWithheld: true}, returnOrdered, returnByClose},
		{leftovers{total: 2, standbyPossible: true, snoozed: 1}, returnOrdered, returnByClose},
		{leftovers{total: 2, standbyPossible: true, atLimit: true}, returnOrdered, returnBreakingOrder},
	} {
		assert.Equal(t, row.free, stopPlan{handover: handoverByNack}.returnMethod(row.left), "%+v", row.left)
		assert.Equal(t, row.counted, stopPlan{handover: handoverByClose}.returnMethod(row.left), "%+v", row.left)
	}
}
