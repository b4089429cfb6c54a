package outbox

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/settlemq/settle"
)

// shelf has the records of which the database refuses to write down what became of them. They stay leased
// to this relay, and so are not sent again, until that goes well or the relay ends.
type shelf struct {
	mu   sync.Mutex // guards all
	all  []*shelved
	more chan struct{} // a token when something was put on it
}

type shelved struct {
	*record
	since, next time.Time // when it came here, and when it is tried again
}

const (
	// maxShelved is how many records a shelf has room for.
	maxShelved = 1000
	// maxRest is the longest pause of one of them.
	maxRest = 5 * time.Minute
)

// put puts records on the shelf, and returns the last ones, that there is no room for. The others belong to tidy from now on.
func (h *shelf) put(records []*record) (over []*record) {
	if len(records) == 0 {
		return nil
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	now := time.Now()
	for i, r := range records {
		if len(h.all) >= maxShelved {
			return records[i:]
		}
		r.shelved, r.message = true, settle.Message{} // it was sent, and may be large
		h.all = append(h.all, &shelved{r, now, now.Add(2 * minWait)})
	}
	select {
	case h.more <- struct{}{}:
	default:
	}
	return nil
}

// due returns what is to be tried now, and how long it is until the next.
func (h *shelf) due() (some []*shelved, wait time.Duration) {
	h.mu.Lock()
	defer h.mu.Unlock()
	now := time.Now()
	wait = maxRest
	for _, one := range h.all {
		if !one.next.After(now) {
			some = append(some, one)
			continue
		}
		wait = min(wait, one.next.Sub(now))
	}
	return some, wait
}

// tried takes off the shelf what is written down, and lets the others rest for as long as they have been there.
func (h *shelf) tried(some []*shelved) {
	h.mu.Lock()
	defer h.mu.Unlock()
	now := time.Now()
	for _, one := range some {
		one.next = now.Add(min(max(now.Sub(one.since), 2*minWait), maxRest))
	}
	h.all = slices.DeleteFunc(h.all, func(one *shelved) bool { return !one.shelved })
}

// tidy tries again what is on the shelf, until ctx ends.
func (s *sending) tidy(ctx context.Context) {
	for ctx.Err() == nil {
		some, wait := s.shelf.due()
		if len(some) > 0 {
			s.retry(ctx, some)
			s.shelf.tried(some)
			continue
		}
		timer := time.NewTimer(wait)
		select {
		case <-timer.C:
		case <-s.shelf.more:
		case <-ctx.Done():
		}
		timer.Stop()
	}
}

// retry tries to write down what became of records.
func (s *sending) retry(ctx context.Context, some []*shelved) {
	var unmarked, records []*record
	for _, one := range some {
		if one.verdict.Action == settle.ActionAck && one.found && !one.marked {
			unmarked = append(unmarked, one.record)
		} else {
			records = append(records, one.record)
		}
	}
	if len(unmarked) > 0 {
		_, _ = s.markAnywhere(ctx, unmarked, maxStrikes) // which tells of it
	}
	for _, r := range unmarked {
		if r.marked {
			records = append(records, r)
		}
	}
	for _, r := range records {
		if !r.locked && (r.verdict.Action == settle.ActionRelease || r.verdict.Action == putOff) { // with less: the attempt stays counted
			r.verdict = settle.Verdict{Action: settle.ActionRetry, Cause: r.verdict.Cause}
		}
		r.shelved = false
	}
	refused, left, _ := s.settle(ctx, records)
	for _, r := range append(refused, left...) {
		r.shelved = true
	}
}
