package simulation

import (
	"testing"
	"time"

	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/testkit/fakeclock"
	"github.com/settlemq/settle/internal/testkit/services"
)

// Five seconds into the lease, the open connections of one process fall silent while new ones work, as
// after a failover. Its jobs finish before any other call has noticed, so their acks meet the silence.
func TestSilence_RepeatsNoFinishedJobOnMySQL(t *testing.T) {
	services.Extended(t)
	const jobs = 4
	const length = 5200 * time.Millisecond // ends between two polls
	d := newMySQL(t)
	fakeclock.Test(t, func(t *testing.T) {
		h := newHistory(t)
		silence := fakeclock.Fault{Kind: fakeclock.Silence, From: claimTime + length - time.Millisecond, Until: time.Hour}
		healthy := d.open(t, fakeclock.Fault{})
		q := app.New(healthy, app.Config{}).EnqueueOnly(queueName)
		drain(t, q, jobs, newReplica(d.open(t, silence), h, 0, lasting(length)), newReplica(healthy, h, 1, lasting(length)))
		assertRanOnce(t, h, jobs)
	})
}
