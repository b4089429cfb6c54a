package job

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"reflect"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/settlemq/settle/internal/hook"
	"github.com/settlemq/settle/internal/ops/symptom"
	"github.com/settlemq/settle/internal/util/backoff"
	"github.com/settlemq/settle/internal/util/ctxtime"
	"github.com/settlemq/settle/internal/util/fallback"
	"github.com/settlemq/settle/internal/util/logs"
	"github.com/settlemq/settle/internal/util/panics"
	"github.com/settlemq/settle/internal/workflow"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// Wait is like [Result], but waits until the job ends, in whichever process it runs. It returns
// immediately when a worker with the same database handle ends the job. Otherwise it polls the
// job's state with a backoff of up to a second, and keeps trying while the database is unavailable. If
// ctx ends first, the error matches both [ErrNotFinished] and ctx.Err(), and the job continues. The
// error then includes the job's last error, which Wait reads at the start and shortly before the deadline
// of ctx. Other errors, such as a TLS mismatch or the error of a pool's hook, are returned immediately.
//
// In a handler, Wait occupies a worker, so use [Type.Call] there. If every worker of a queue is in Wait for that
// queue, the runtime reports a symptom, and the calls continue to wait.
//
// Calls with the same queue value share their polls. A custom implementation of [sqlq.Queue] is polled
// through its Get method instead.
func Wait[R any](ctx context.Context, queue sqlq.Queue, id string) (R, error) {
	if x, ok := ctx.Value(executionKey{}).(*execution); ok && x.isOf(queue) {
		defer symptom.NoteWait(ctx, x.delivery)()
	}
	w := waiter{queue: queue, table: tableOf(queue), id: id}
	if w.table != nil {
		ended, stop := workflow.WatchEnd(workflow.JobRef{DB: w.table.Database(), Table: queue.Table().Name, ID: id})
		defer stop()
		w.ended = ended
	}
	for {
		result, err := readResult[R](ctx, queue, id, w.get)
		unfinished := errors.Is(err, ErrNotFinished)
		switch {
		case unfinished && w.pause(ctx):
			continue
		case unfinished:
			err = w.withCause(fmt.Errorf("%w: %w", err, ctxtime.Err(ctx)))
		case err != nil && ctx.Err() != nil:
			err = w.withCause(fmt.Errorf("job %s: %w: %w (last read: %v)", id, ErrNotFinished, ctxtime.Err(ctx), err))
		}
		return result, err
	}
}

// isOf reports whether the running job came from the queue.
func (x *execution) isOf(queue sqlq.Queue) bool {
	row, ok := x.native.(workflow.Row)
	if !ok || queue == nil {
		return false
	}
	own, other := row.Origin(), queue.Table()
	if table := tableOf(queue); table != nil && own.DB != any(table.Database()) {
		return false
	}
	return own.Table.Schema == other.Schema && own.Table.Name == other.Name && own.Table.GroupValue == other.GroupValue
}

// maxReplicaAnswers limits the tries to confirm a missing job, because the pool may have no primary.
const maxReplicaAnswers = 10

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
	replicas := 0
	retry := statementRetry(waitOutageLog(ctx, table.Database()), func(err error) bool {
		if errors.Is(err, hook.ErrReplica) {
			replicas++
			return replicas < maxReplicaAnswers
		}
		return !errors.Is(err, sqlq.ErrNotFound) && table.Database().Unavailable(err)
	})
	err = retry.Do(ctx, get)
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
	table, ok := queue.(tableQueue)
	if !ok {
		return nil
	}
	t := reflect.TypeOf(queue)
	if t.Kind() == reflect.Pointer {
		t = t.Elem()
	}
	if !strings.HasPrefix(t.PkgPath(), reflect.TypeFor[sqlq.Queue]().PkgPath()+"/") {
		return nil
	}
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
	queue  sqlq.Queue
	table  tableQueue // nil for a custom queue
	id     string
	ended  <-chan struct{} // see [workflow.WatchEnd]
	polls  int
	cause  string          // the job's last error, as of the last read
	failed *fallback.Group // the last poll if it has failed, or nil
}

// get is a [getFunc] that repeats the waiter's part of a failed poll.
func (w *waiter) get(queue sqlq.Queue, ctx context.Context, id string) (info sqlq.Info, err error) {
	w.failed.RepeatPart(func() bool {
		info, err = getWithRetries(queue, ctx, id)
		return err == nil
	})
	w.failed = nil
	if err == nil {
		w.cause = info.Cause
	}
	return info, err
}

// withCause adds the job's last error to err.
func (w *waiter) withCause(err error) error {
	if w.cause == "" {
		return err
	}
	return fmt.Errorf("%w; the job's last error: %s", err, w.cause)
}

// causeLead is how long before its deadline Wait reads the job's last error, which a table's polls omit.
const causeLead = 250 * time.Millisecond

// refreshCause reads the job's last error. If that fails or outlasts ctx, the earlier one stays.
func (w *waiter) refreshCause(ctx context.Context) {
	if ctx.Err() != nil {
		return
	}
	// On SQLite, Get can outlast its context.
	info, err := panics.Await(ctx, "reading the job", func() (sqlq.Info, error) { return w.queue.Get(ctx, w.id) })
	if err == nil {
		w.cause = info.Cause
	}
}

// pause blocks until the job may have ended, or a poll has failed. Get then finds out which. pause
// returns false if ctx has ended.
func (w *waiter) pause(ctx context.Context) bool {
	if w.table == nil {
		w.polls++
		return ctxtime.Sleep(ctx, pollPauses.Delay(w.polls))
	}
	if deadline, ok := ctx.Deadline(); ok && time.Until(deadline) > causeLead {
		early, cancel := context.WithDeadline(ctx, deadline.Add(-causeLead))
		defer cancel()
		if w.poll(early) {
			return true
		}
		w.refreshCause(ctx)
	}
	return w.poll(ctx)
}

// poll is like pause for a table, and reads only the job's state.
func (w *waiter) poll(ctx context.Context) bool {
	for {
		interval := backoff.Double(firstPollInterval, maxPollInterval, w.polls)
		w.polls++
		at := time.Now().Truncate(interval).Add(interval)
		if result := w.pollAt(ctx, at); !result.unfinished[w.id] {
			w.failed = result.failed
			return ctx.Err() == nil
		}
	}
}

// pollAt waits until the given time, and polls the job. The result is empty if ctx ends first, or this
// process ends the job.
func (w *waiter) pollAt(ctx context.Context, at time.Time) pollResult {
	if w.table.Database().SessionsVary { // ctx may select a tenant
		select {
		case <-time.After(time.Until(at)):
			return readUnfinished(ctx, w.table, map[string]int{w.id: 1})
		case <-w.ended:
		case <-ctx.Done():
		}
		return pollResult{}
	}
	p := scheduledPolls.join(w.table, w.id, at, logs.Of(ctx))
	select {
	case <-p.done:
		return p.result
	case <-w.ended:
	case <-ctx.Done():
	}
	scheduledPolls.leave(p, w.id)
	return pollResult{}
}

// pollResult is the result of one poll.
type pollResult struct {
	unfinished map[string]bool
	failed     *fallback.Group // after an error; each waiter then reads its own job
}

// readUnfinished polls jobs. waiters has the number of waiters for each id.
func readUnfinished(ctx context.Context, table tableQueue, waiters map[string]int) pollResult {
	ctx, cancel := context.WithTimeout(ctx, firstTryTimeout)
	defer cancel()
	found, err := table.Unfinished(ctx, slices.Collect(maps.Keys(waiters)))
	if err != nil {
		db := table.Database()
		failed := &fallback.Group{
			DB: db, Logger: logs.For(ctx, cmp.Or(logs.Of(ctx), db.Logger)), Operation: "wait", Err: err,
			Routine: ctx.Err() != nil || db.Unavailable(err), // Get reports an outage
		}
		for _, n := range waiters {
			failed.Size += n
		}
		return pollResult{failed: failed}
	}
	unfinished := make(map[string]bool, len(found))
	for _, id := range found {
		unfinished[id] = true
	}
	return pollResult{unfinished: unfinished}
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
	waiters map[string]int // their number for each job
	done    chan struct{}
	logger  *slog.Logger // of the first waiter's runtime, or nil
	result  pollResult   // valid when done is closed
}

// join adds a waiter to the poll at the given time.
func (s *pollSchedule) join(table tableQueue, id string, at time.Time, logger *slog.Logger) *sharedPoll {
	key := pollKey{table, at}
	s.mu.Lock()
	defer s.mu.Unlock()
	p := s.polls[key]
	if p == nil {
		p = &sharedPoll{waiters: map[string]int{}, done: make(chan struct{}), logger: logger}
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
	waiters := maps.Clone(p.waiters)
	s.mu.Unlock()
	if len(waiters) > 0 {
		p.result = readUnfinished(logs.With(context.Background(), p.logger), key.table, waiters)
	}
}
