package job

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/settlemq/settle/internal/backoff"
	"github.com/settlemq/settle/internal/ctxtime"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// Wait is like [Result], but waits until the job ends, in whichever process it runs. It polls the
// job's state with a backoff of up to a second, and keeps trying while the database is unavailable. If
// ctx ends first, the error matches both [ErrNotFinished] and ctx.Err(), and the job continues. Other
// errors, such as a TLS mismatch or the error of a pool's hook, are returned immediately.
//
// Calls with the same queue value share their polls. A custom implementation of [sqlq.Queue] is polled
// through its Get method instead.
func Wait[R any](ctx context.Context, queue sqlq.Queue, id string) (R, error) {
	w := waiter{queue: queue, id: id}
	for {
		result, err := readResult[R](ctx, queue, id, getWithRetries)
		unfinished := errors.Is(err, ErrNotFinished)
		switch {
		case unfinished && w.pause(ctx):
			continue
		case unfinished:
			err = fmt.Errorf("%w: %w", err, ctxtime.Err(ctx))
		case err != nil && ctx.Err() != nil:
			err = fmt.Errorf("job %s: %w: %w (last read: %v)", id, ErrNotFinished, ctxtime.Err(ctx), err)
		}
		return result, err
	}
}

// getWithRetries is a [getFunc] that waits for an unavailable database.
func getWithRetries(queue sqlq.Queue, ctx context.Context, id string) (info sqlq.Info, err error) {
	table, ok := queue.(interface{ Database() *engine.Database })
	if !ok {
		return queue.Get(ctx, id)
	}
	get := func(ctx context.Context) (err error) {
		info, err = queue.Get(ctx, id)
		return err
	}
	err = retryStatement(ctx, waitOutageLog(ctx, table.Database()), get, func(err error) bool {
		return !errors.Is(err, sqlq.ErrNotFound) && table.Database().Unavailable(err)
	})
	return info, err
}

// tableQueue is an [engine.Queue], or a database package's queue that embeds one.
type tableQueue interface {
	Database() *engine.Database
	Unfinished(ctx context.Context, ids []string) ([]string, error)
}

// tableOf returns nil for a custom queue. That may embed a table's queue and still have its own Get,
// so its methods do not identify it.
func tableOf(queue sqlq.Queue) tableQueue {
	t := reflect.TypeOf(queue)
	if t.Kind() == reflect.Pointer {
		t = t.Elem()
	}
	if !strings.HasPrefix(t.PkgPath(), reflect.TypeFor[sqlq.Queue]().PkgPath()+"/") {
		return nil
	}
	table, _ := queue.(tableQueue)
	return table
}

// A waiter polls when the clock reaches a multiple of its interval, which doubles after each poll.
// Waiters therefore meet, whenever they began.
const (
	firstPollInterval = 10 * time.Millisecond
	maxPollInterval   = 64 * firstPollInterval
)

// waiter is one call of Wait.
type waiter struct {
	queue sqlq.Queue
	id    string
	polls int
}

// pause blocks until the job may have ended, or a poll has failed. Get then finds out which. pause
// returns false if ctx has ended.
func (w *waiter) pause(ctx context.Context) bool {
	table := tableOf(w.queue)
	if table == nil {
		w.polls++
		return ctxtime.Sleep(ctx, pollPauses.Delay(w.polls))
	}
	for {
		interval := backoff.Double(firstPollInterval, maxPollInterval, w.polls)
		w.polls++
		at := time.Now().Truncate(interval).Add(interval)
		if !unfinishedAt(ctx, table, w.id, at) {
			return ctx.Err() == nil
		}
	}
}

// unfinishedAt waits until the given time, and reports whether a poll then finds the job unfinished.
func unfinishedAt(ctx context.Context, table tableQueue, id string, at time.Time) bool {
	if table.Database().SessionsVary { // ctx may select a tenant
		return ctxtime.Sleep(ctx, time.Until(at)) && readUnfinished(ctx, table, []string{id})[id]
	}
	p := scheduledPolls.join(table, id, at)
	select {
	case <-p.done:
		return p.unfinished[id]
	case <-ctx.Done():
		scheduledPolls.leave(p, id)
		return false
	}
}

// readUnfinished returns the set of unfinished jobs among ids. It is empty after an error.
func readUnfinished(ctx context.Context, table tableQueue, ids []string) map[string]bool {
	ctx, cancel := context.WithTimeout(ctx, firstTryTimeout)
	defer cancel()
	found, _ := table.Unfinished(ctx, ids)
	unfinished := make(map[string]bool, len(found))
	for _, id := range found {
		unfinished[id] = true
	}
	return unfinished
}

// pollSchedule holds the shared polls that have not started.
type pollSchedule struct {
	mu    sync.Mutex // guards polls, and the waiters of each
	polls map[pollKey]*sharedPoll
}

var scheduledPolls = pollSchedule{polls: map[pollKey]*sharedPoll{}}

type pollKey struct {
	table tableQueue
	at    time.Time
}

// sharedPoll reads the states of one queue's jobs at one time.
type sharedPoll struct {
	waiters    map[string]int // their number for each job
	done       chan struct{}
	unfinished map[string]bool // valid when done is closed
}

// join adds a waiter to the poll at the given time.
func (s *pollSchedule) join(table tableQueue, id string, at time.Time) *sharedPoll {
	key := pollKey{table, at}
	s.mu.Lock()
	defer s.mu.Unlock()
	p := s.polls[key]
	if p == nil {
		p = &sharedPoll{waiters: map[string]int{}, done: make(chan struct{})}
		s.polls[key] = p
		time.AfterFunc(time.Until(at), func() { s.run(key, p) })
	}
	p.waiters[id]++
	return p
}

func (s *pollSchedule) leave(p *sharedPoll, id string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	p.waiters[id]--
	if p.waiters[id] == 0 {
		delete(p.waiters, id)
	}
}

func (s *pollSchedule) run(key pollKey, p *sharedPoll) {
	defer close(p.done)
	s.mu.Lock()
	delete(s.polls, key)
	ids := slices.Collect(maps.Keys(p.waiters))
	s.mu.Unlock()
	if len(ids) > 0 {
		p.unfinished = readUnfinished(context.Background(), key.table, ids)
	}
}
