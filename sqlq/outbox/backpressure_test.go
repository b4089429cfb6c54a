package outbox_test

import (
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/util/ctxtime"
	"github.com/settlemq/settle/sqlq/outbox"
)

// The queue nacks beyond its limit, and its consumer has 20 s of work. The settings are those of the manual.
func TestRelay_ShortLeaseKeepsABoundedQueueBusy(t *testing.T) {
	services.Extended(t)
	const limit, jobs, perJob = 500, 3000, 20 * time.Second / 3000
	newStore(t, inPostgres).onFakeClock(t, func(t *testing.T, s store) {
		db, box, log := standard(t, s)
		db.record(t, box, texts(jobs, "job")...)
		began := time.Now()
		var busyFor time.Duration // when the consumer will have handled the accepted jobs
		queue := &fakePublisher{answer: func(settle.Message) error {
			now := time.Since(began)
			if busyFor-now >= limit*perJob {
				return errors.New("nack")
			}
			busyFor = max(busyFor, now) + perJob
			return nil
		}}
		stop := start(t, &outbox.Relay{Box: box, Publisher: brokerPublisher(queue), Done: outbox.OnConfirm, Lease: 2 * time.Second, MaxSends: 120})
		for len(queue.copies()) < jobs && time.Since(began) < time.Minute {
			ctxtime.Sleep(t.Context(), time.Second)
		}
		stop()
		t.Logf("the consumer finishes after %v", busyFor)
		assert.Equal(t, jobs, len(queue.copies()))
		assert.Less(t, busyFor, 45*time.Second)
		assert.Empty(t, log.of(outbox.EventDeadLettered))
	})
}
