package outbox

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/settlemq/settle"
)

// unsavedQueue holds the records whose results the database rejects. They stay leased, so they are not
// sent again, until a retry saves the result or the session ends. Each session has one.
type unsavedQueue struct {
	mu    sync.Mutex // guards all
	all   []*unsavedRecord
	added chan struct{} // signals that records were added
}

type unsavedRecord struct {
	*record
	since, next time.Time // when it was added, and when it is retried
}

const (
	// maxUnsaved is the capacity of an unsavedQueue.
	maxUnsaved = 1000
	// maxSaveBackoff is the longest wait between two tries to save a result.
	maxSaveBackoff = 5 * time.Minute
)

// put hands records over to retryUnsaved. It returns the trailing records that exceed the capacity.
func (h *unsavedQueue) put(records []*record) (over []*record) {
	if len(records) == 0 {
		return nil
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	now := time.Now()
	for i, r := range records {
		if len(h.all) >= maxUnsaved {
			return records[i:]
		}
		r.unsaved = true
		r.message = settle.Message{} // the message is no longer needed and may be large
		h.all = append(h.all, &unsavedRecord{r, now, now.Add(2 * minWait)})
	}
	select {
	case h.added <- struct{}{}:
	default:
	}
	return nil
}

// due returns the records to retry now, and the time until the next one is due.
func (h *unsavedQueue) due() (some []*unsavedRecord, wait time.Duration) {
	h.mu.Lock()
	defer h.mu.Unlock()
	now := time.Now()
	wait = maxSaveBackoff
	for _, one := range h.all {
		if !one.next.After(now) {
			some = append(some, one)
			continue
		}
		wait = min(wait, one.next.Sub(now))
	}
	return some, wait
}

// reschedule removes the saved records. Each other one waits as long as it has been queued, which
// doubles its backoff.
func (h *unsavedQueue) reschedule(some []*unsavedRecord) {
	h.mu.Lock()
	defer h.mu.Unlock()
	now := time.Now()
	for _, one := range some {
		one.next = now.Add(min(max(now.Sub(one.since), 2*minWait), maxSaveBackoff))
	}
	h.all = slices.DeleteFunc(h.all, func(one *unsavedRecord) bool { return !one.unsaved })
}

// retryUnsaved retries the records of the unsavedQueue until ctx ends.
func (s *session) retryUnsaved(ctx context.Context) {
	for ctx.Err() == nil {
		some, wait := s.unsaved.due()
		if len(some) > 0 {
			s.saveAgain(ctx, some)
			s.unsaved.reschedule(some)
			continue
		}
		timer := time.NewTimer(wait)
		select {
		case <-timer.C:
		case <-s.unsaved.added:
		case <-ctx.Done():
		}
		timer.Stop()
	}
}

// saveAgain tries once to save the results of records.
func (s *session) saveAgain(ctx context.Context, some []*unsavedRecord) {
	var unmarked, records []*record
	for _, one := range some {
		if one.verdict.Action == settle.ActionAck && one.found && !one.marked {
			unmarked = append(unmarked, one.record)
		} else {
			records = append(records, one.record)
		}
	}
	if len(unmarked) > 0 {
		_, _ = s.markWithFallback(ctx, unmarked, maxStrikes) // it logs its failures
	}
	for _, r := range unmarked {
		if r.marked {
			records = append(records, r)
		}
	}
	for _, r := range records {
		// Fall back to a statement that writes less. The attempt then stays counted.
		if !r.locked && (r.verdict.Action == settle.ActionRelease || r.verdict.Action == actionDefer) {
			r.verdict = settle.Verdict{Action: actionPark, Cause: r.verdict.Cause}
		}
		r.unsaved = false
	}
	refused, left, _ := s.settle(ctx, records)
	for _, r := range append(refused, left...) {
		r.unsaved = true
	}
}
