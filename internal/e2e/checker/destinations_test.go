package checker

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	shared "github.com/settlemq/settle/internal/backend"
	"github.com/settlemq/settle/internal/e2e/history"
	"github.com/settlemq/settle/internal/util/ctxtime"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq/engine"
)

// This file makes the second queue missing, slow or silent for the relay, while the first must continue.

// sickness is a fault of one of the relay's destinations.
type sickness string

const (
	isMissing sickness = "missing"
	isSlow    sickness = "slow"
	isSilent  sickness = "silent" // its messages arrive when it is cured, unless their call has ended
)

// The relay's batches are small, so that a backlog exceeds what it keeps in memory. Its lease is also the wait
// of a parked record.
const (
	relayBatch = 4
	relayLease = 5 * time.Second
)

// A destination is a queue as the relay sees it.
type destination struct {
	jobsQueue
	journal   *history.Journal
	fault     atomic.Pointer[destinationFault]
	confirmed atomic.Int64 // the number of messages
}

type destinationFault struct {
	sickness
	cured chan struct{}
}

func (d *destination) Publish(ctx context.Context, msgs ...settle.Message) error {
	switch f := d.fault.Load(); {
	case f == nil:
	case f.sickness == isMissing:
		return shared.MarkMissing(settle.Permanent(&settle.RefusedError{Reason: "a missing queue", Err: errors.New("no such queue")}))
	case f.sickness == isSlow:
		ctxtime.Sleep(ctx, 1500*time.Millisecond)
	default:
		select {
		case <-f.cured:
		case <-ctx.Done():
			return fmt.Errorf("%w: %w", settle.ErrUnconfirmed, ctx.Err())
		}
	}
	err := d.jobsQueue.Publish(ctx, msgs...)
	for i, own := range settle.PublishErrors(err, len(msgs)) {
		if own != nil {
			continue
		}
		d.confirmed.Add(1)
		if m := msgs[i]; m.Type == secondJob.Name() && m.Key != "" {
			n, err := secondJob.Decode(&settle.Delivery{Type: m.Type, ContentType: m.ContentType, Headers: m.Headers, Body: m.Body})
			must(err)
			d.journal.Record(history.Event{Kind: history.SecondRelayed, Count: n, Note: m.Key})
		}
	}
	return err
}

// sicken returns an operation that gives the second queue a backlog and a sickness. The sickness lasts until
// the relay has sent several later messages to the first queue.
func (w *workload) sicken(s sickness) func() {
	return func() {
		f := &destinationFault{s, make(chan struct{})}
		w.journal.Record(history.Event{Kind: history.Info, Note: "the second queue is " + string(s)})
		w.relayed.second.fault.Store(f)
		w.enqueueKeyed(10 * relayBatch)
		w.simple = true
		for range 5 { // more than the relay has lanes
			before := w.relayed.first.confirmed.Load()
			w.enqueueKeyed(2)
			w.publish(1, committed)
			w.awaitRecovery(func() bool { return w.relayed.first.confirmed.Load() > before })
		}
		w.simple = false
		w.relayed.second.fault.Store(nil)
		close(f.cured)
		w.journal.Record(history.Event{Kind: history.Info, Note: "the second queue is healthy"})
	}
}

// enqueueKeyed enqueues n jobs for the second queue through the outbox. The first queue has other keys.
func (w *workload) enqueueKeyed(n int) {
	ctx := w.t.Context()
	first := w.secondJobs + 1
	w.secondJobs += n
	require.NoError(w.t, w.db.Database().Commit(ctx, func(tx engine.Execer) error {
		for number := first; number <= w.secondJobs; number++ {
			key := fmt.Sprint("second-", number%12)
			if _, err := secondJob.Enqueue(ctx, w.outbox.In(tx), number, job.To(w.secondName()), job.Key(key)); err != nil {
				return err
			}
		}
		return nil
	}))
	for number := first; number <= w.secondJobs; number++ {
		w.journal.Record(history.Event{Kind: history.SecondAccepted, Count: number})
	}
}
