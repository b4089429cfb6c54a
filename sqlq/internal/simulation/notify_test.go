package simulation

import (
	"testing"
	"time"

	"github.com/settlemq/settle/internal/testkit/fakeclock"
)

// These scenarios need an exact timing, which few seeds have.
func TestNotify_StartsJobsInTime(t *testing.T) {
	const ms = time.Millisecond
	both := [2]bool{true, true}
	none := fault{Fault: fakeclock.Fault{Kind: fakeclock.NoFault}}
	stream := []jobPlan{{length: 4 * time.Second}}
	for at := 1000 * ms; at <= 2200*ms; at += 200 * ms {
		stream = append(stream, jobPlan{arrival: at})
	}
	for name, s := range map[string]scenario{
		"transaction commits between polls": {
			jobs:  []jobPlan{{arrival: 200 * ms, inTx: time.Second}},
			fault: none,
		},
		"notification is lost just after a poll": {
			jobs:  []jobPlan{{arrival: 200 * ms}},
			fault: fault{fakeclock.Fault{Kind: fakeclock.LostNotifications, Until: time.Second}, both},
		},
		"job arrives just before the listener reconnects": { // at 2.6 s
			jobs:  []jobPlan{{arrival: 2550 * ms}},
			fault: fault{fakeclock.Fault{Kind: fakeclock.LostListener, From: 1100 * ms, Until: 2500 * ms}, both},
		},
		// Process 1 runs the long job, so it loses the others and goes on standby.
		"the active consumer shuts down": {
			jobs:     stream,
			fault:    none,
			starts:   [2]time.Duration{100 * ms, 0},
			shutdown: 2100 * ms,
		},
	} {
		t.Run(name, func(t *testing.T) {
			s.form = lease
			s.notify = true
			d := newDatabase(t, s.form)
			fakeclock.Test(t, func(t *testing.T) { simulate(t, s, d) })
		})
	}
}
