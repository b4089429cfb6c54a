package settletest

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle"
)

// Ten messages are acknowledged 50 s apart, with a deadline of one minute. The wait succeeds,
// because the deadline restarts whenever a message finishes.
func TestDeadline_RestartsWhenMessageFinishes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := &testCase{TB: t, fixture: Fixture{Deadline: time.Minute}, journal: newJournal()}
		all := names(10)
		for i, name := range all {
			time.AfterFunc(time.Duration(i+1)*50*time.Second, func() {
				c.journal.Settled(t.Context(), settle.Settled{Delivery: &settle.Delivery{Body: body(name)}, Verdict: settle.Verdict{Action: settle.ActionAck}})
			})
		}
		c.awaitEnded(all, len(all), "not every message has finished")
		assert.Equal(t, len(all), c.countEnded(all))
	})
}

// An echo is one retry that the broker delivers to both consumers.
func TestRetries_DetectsEchoes(t *testing.T) {
	type delivery struct{ consumer, attempt int }
	for name, c := range map[string]struct {
		deliveries []delivery
		echo       bool
	}{
		"retries alternate":              {[]delivery{{1, 1}, {2, 2}, {1, 3}}, false},
		"first attempt at both":          {[]delivery{{1, 1}, {2, 1}}, false},
		"retry at both":                  {[]delivery{{1, 1}, {1, 2}, {2, 2}}, true},
		"retry at both, count reset":     {[]delivery{{2, 1}, {1, 2}, {2, 1}}, true},
		"retry twice at the same, reset": {[]delivery{{2, 1}, {1, 2}, {1, 1}}, false},
	} {
		var seen retryTracker
		for _, d := range c.deliveries {
			seen.track(d.consumer, ack)(t.Context(), &settle.Delivery{Body: body("m00"), Attempt: d.attempt})
		}
		assert.Equal(t, c.echo, seen.echo.Load() != nil, name)
	}
}
