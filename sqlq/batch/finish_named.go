package batch

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/settlemq/settle/sqlq/internal/admission"
	"github.com/settlemq/settle/sqlq/internal/database"
)

// This file finishes the batches that this process has named, usually because it has settled one of their members.
// No other batch is read, so their number delays nothing. sweep.go covers what no notice reports.

const (
	// A batch is checked again while it waits for a lock, for a commit, or for a parent that another process holds.
	// The pauses double, and last 635 ms in all. The sweep then takes the batch over.
	firstRecheck = 5 * time.Millisecond
	maxRechecks  = 7
	// A large batch is named all the time. Once freeChecks have been in vain, its further checks are at
	// least noticeRest apart. No other batch waits for that.
	freeChecks = 8
	noticeRest = 10 * time.Millisecond
	// maxRemembered bounds what a service remembers of batches, which another process may have finished.
	maxRemembered = 10_000
)

// notice is a notice that waits for its check.
type notice struct {
	database.BatchNotice
	rechecks int
}

// noticeQueue collects the notices of one service. Only add is safe for concurrent use.
type noticeQueue struct {
	mu       sync.Mutex // guards waiting and released
	waiting  map[string]notice
	released []string // the ids of jobs
	added    chan struct{}

	rechecks  map[string]*time.Timer // the latest of each batch
	held      map[string][]string    // the batches that wait for the worker of a job, by its id
	inVain    map[string]int         // how many checks of a batch have not finished it
	restUntil time.Time              // applies to the batches that have used up their freeChecks
}

func newNoticeQueue() *noticeQueue {
	return &noticeQueue{
		waiting: make(map[string]notice), added: make(chan struct{}, 1),
		rechecks: make(map[string]*time.Timer), held: make(map[string][]string), inVain: make(map[string]int),
	}
}

// add queues a notice.
func (q *noticeQueue) add(n notice) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if n.Released != "" {
		q.released = append(q.released, n.Released)
	} else {
		q.merge(n)
	}
	signal(q.added)
}

// merge combines a notice with any other for its batch. The caller holds mu.
func (q *noticeQueue) merge(n notice) {
	if known, ok := q.waiting[n.ID]; ok {
		n.Cancelling = n.Cancelling || known.Cancelling
		n.Uncommitted = n.Uncommitted || known.Uncommitted
		n.rechecks = min(n.rechecks, known.rechecks)
	}
	q.waiting[n.ID] = n
}

// take waits until a notice is due, and removes them all. It returns nil when ctx ends.
func (q *noticeQueue) take(ctx context.Context) map[string]notice {
	for ctx.Err() == nil {
		due, rest := q.takeDue()
		if due != nil {
			return due
		}
		var rested <-chan time.Time
		if rest > 0 {
			rested = time.After(rest)
		}
		select {
		case <-ctx.Done():
		case <-q.added:
		case <-rested:
		}
	}
	return nil
}

// takeDue is take without the wait. If all notices must rest, it returns for how long.
func (q *noticeQueue) takeDue() (due map[string]notice, rest time.Duration) {
	q.mu.Lock()
	defer q.mu.Unlock()
	// A release that came during a check is seen here, after that check has recorded its held parent.
	for _, job := range q.released {
		for _, id := range q.held[job] {
			q.merge(notice{BatchNotice: database.BatchNotice{ID: id}})
			delete(q.inVain, id)
			if recheck := q.rechecks[id]; recheck != nil {
				recheck.Stop()
			}
		}
		delete(q.held, job)
	}
	q.released = nil
	for id := range q.waiting {
		if rest = time.Until(q.restUntil); rest <= 0 || q.inVain[id] < freeChecks {
			due, q.waiting = q.waiting, make(map[string]notice)
			return due, 0
		}
	}
	return nil, rest
}

// repeat adds a notice again after a pause. It returns false if the notice has used up its rechecks.
func (q *noticeQueue) repeat(n notice) bool {
	if n.rechecks == maxRechecks {
		return false
	}
	pause := firstRecheck << n.rechecks
	n.rechecks++
	remember(q.rechecks, n.ID, time.AfterFunc(pause, func() { q.add(n) }))
	return true
}

// record notes the result of a check.
func (q *noticeQueue) record(id string, result finishResult) {
	switch job := result.heldParent; {
	case result.done:
		delete(q.inVain, id)
		delete(q.rechecks, id)
	case job == "":
		remember(q.inVain, id, q.inVain[id]+1)
	case !slices.Contains(q.held[job], id):
		remember(q.held, job, append(q.held[job], id))
	}
}

// remember sets an entry of a map, and first empties the map if it is full.
func remember[V any](memory map[string]V, key string, value V) {
	if len(memory) >= maxRemembered {
		clear(memory)
	}
	memory[key] = value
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
	for ctx.Err() == nil {
		notices := queue.take(ctx)
		var ids []string
		for id, n := range notices {
			if n.Cancelling {
				bs.quiet.end()
				signal(bs.cancels)
			}
			if id != "" {
				ids = append(ids, id)
			}
		}
		tried, rest := bs.finishNamed(ctx, ids)
		queue.restUntil = time.Now().Add(rest)
		for id, n := range notices {
			result, wasTried := tried[id]
			queue.record(id, result)
			if !result.done {
				bs.quiet.end()
			}
			switch {
			case result.done:
			case wasTried:
				if !queue.repeat(n) {
					bs.sweep.keep(id)
				}
			case n.Uncommitted:
				queue.repeat(n)
			}
		}
	}
}

// finishNamed finishes batches, and returns the results of those that may have no pending member. It leaves a batch
// to the sweep after an error, because the sweep repeats the work and reports its failure.
func (bs *Batches) finishNamed(ctx context.Context, ids []string) (tried map[string]finishResult, rest time.Duration) {
	tried = make(map[string]finishResult)
	rest = noticeRest
	for page := range slices.Chunk(ids, sweepRows) {
		err := bs.run(ctx, bs.db.DB, "finishing batches", func(s *store) error {
			poll, end := database.Admit(ctx, s.db, admission.Poll, s.Name(), callTimeout)
			began := time.Now()
			all, err := s.candidates(poll, page)
			end()
			rest = max(rest, min(pollRest*time.Since(began), s.options.Every, maxRest))
			maps.Copy(tried, s.finishConcurrently(ctx, all))
			return err
		})
		if err != nil {
			bs.sweep.keep(page...)
		}
	}
	return tried, rest
}

// finishConcurrently tries to finish several batches at a time, so that their commits can share a flush to the disk.
func (s *store) finishConcurrently(ctx context.Context, all []candidate) map[string]finishResult {
	var mu sync.Mutex // guards tried
	tried := make(map[string]finishResult, len(all))
	var running sync.WaitGroup
	slots := make(chan struct{}, database.ParallelCommits(s.db))
	for _, c := range all {
		slots <- struct{}{}
		running.Go(func() {
			defer func() { <-slots }()
			result, err := s.tryFinish(ctx, c)
			if err != nil {
				s.sweep.keep(c.id)
				return
			}
			mu.Lock()
			defer mu.Unlock()
			tried[c.id] = result
		})
	}
	running.Wait()
	return tried
}
