package settletest

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle"
)

// A broker that is slow breaks no rule, as long as its messages go on ending.
func TestTheDeadlineCountsFromTheLastMessageThatEnded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := &trial{TB: t, fixture: Fixture{Deadline: time.Minute}, journal: newJournal()}
		all := names(10)
		for i, name := range all {
			time.AfterFunc(time.Duration(i+1)*50*time.Second, func() {
				c.journal.Settled(t.Context(), settle.Settled{Delivery: &settle.Delivery{Body: body(name)}, Verdict: settle.Verdict{Action: settle.ActionAck}})
			})
		}
		c.awaitEnded(all, len(all), "not every message has ended")
		assert.Equal(t, len(all), c.endedOf(all))
	})
}
