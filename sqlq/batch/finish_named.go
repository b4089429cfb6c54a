package batch

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/settlemq/settle/internal/util/ctxtime"
	"github.com/settlemq/settle/sqlq/internal/admission"
	"github.com/settlemq/settle/sqlq/internal/database"
)

// This file finishes the batches that this process has named, usually because it has settled one of their members.
// No other batch is read, so their number delays nothing. sweep.go covers what no notice reports.

const (
	// A batch is checked again while it waits for a lock, for the worker of its parent or for a commit. The pauses
	// double, and last 635 ms in all. The sweep then takes the batch over.
	firstRecheck = 5 * time.Millisecond
	maxRechecks  = 7
	// noticeRest is the shortest pause after work that a notice has caused in vain. A large batch is named
	// all the time.
	noticeRest = 10 * time.Millisecond
)

// notice is a notice that waits for its check.
type notice struct {
	database.BatchNotice
	rechecks int
}

// noticeQueue collects the notices of one service. It is safe for concurrent use.
type noticeQueue struct {
	mu      sync.Mutex // guards waiting
	waiting map[string]notice
	added   chan struct{}
}

func newNoticeQueue() *noticeQueue {
	return &noticeQueue{waiting: make(map[string]notice), added: make(chan struct{}, 1)}
}

// add merges a notice with any other for its batch.
func (q *noticeQueue) add(n notice) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if known, ok := q.waiting[n.ID]; ok {
		n.Cancelling = n.Cancelling || known.Cancelling
		n.Uncommitted = n.Uncommitted || known.Uncommitted
		n.rechecks = min(n.rechecks, known.rechecks)
	}
	q.waiting[n.ID] = n
	signal(q.added)
}

// take waits for notices, and removes them all. It returns nil when ctx ends.
func (q *noticeQueue) take(ctx context.Context) map[string]notice {
	select {
	case <-ctx.Done():
		return nil
	case <-q.added:
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	taken := q.waiting
	q.waiting = make(map[string]notice)
	return taken
}

// repeat adds a notice again after a pause. It returns false if the notice has used up its rechecks.
func (q *noticeQueue) repeat(n notice) bool {
	if n.rechecks == maxRechecks {
		return false
	}
	pause := firstRecheck << n.rechecks
	n.rechecks++
	time.AfterFunc(pause, func() { q.add(n) })
	return true
}

// signal fills a channel that has room for one value, unless it is full.
func signal(c chan struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// announce passes a notice to the services of this process.
func (bs *Batches) announce(n database.BatchNotice) {
	database.AnnounceBatch(bs.db, bs.Table().Name, n)
}

// serveNotices acts on the notices of a queue until ctx ends.
func (bs *Batches) serveNotices(ctx context.Context, queue *noticeQueue) {
	for rest := time.Duration(0); ctxtime.Sleep(ctx, rest); {
		notices := queue.take(ctx)
		var ids []string
		for id, n := range notices {
			if n.Cancelling {
				signal(bs.cancels)
			}
			if id != "" {
				ids = append(ids, id)
			}
		}
		var blocked []string
		blocked, rest = bs.finishNamed(ctx, ids)
		for _, id := range blocked {
			if !queue.repeat(notices[id]) {
				bs.sweep.keep(id)
			}
			delete(notices, id)
		}
		for n := range maps.Values(notices) {
			if n.Uncommitted {
				queue.repeat(n)
			}
		}
	}
}

// finishNamed finishes batches. It returns those that may have no pending member, but could not finish. It leaves a
// batch to the sweep after an error, because the sweep repeats the work and reports its failure.
func (bs *Batches) finishNamed(ctx context.Context, ids []string) (blocked []string, rest time.Duration) {
	rest = noticeRest
	for page := range slices.Chunk(ids, sweepRows) {
		err := bs.run(ctx, bs.db.DB, "finishing batches", func(s *store) error {
			poll, end := database.Admit(ctx, s.db, admission.Poll, s.Name(), callTimeout)
			began := time.Now()
			all, err := s.candidates(poll, page)
			end()
			if rest > 0 {
				rest = max(rest, min(pollRest*time.Since(began), s.options.Every, maxRest))
			}
			for _, c := range all {
				switch done, err := s.tryFinish(ctx, c); {
				case err != nil:
					bs.sweep.keep(c.id)
				case done:
					rest = 0
				default:
					blocked = append(blocked, c.id)
				}
			}
			return err
		})
		if err != nil {
			bs.sweep.keep(page...)
		}
	}
	return blocked, rest
}
