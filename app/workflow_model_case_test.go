package app_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/internal/util/ctxtime"
	"github.com/settlemq/settle/internal/workflow"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
)

// This file has one seed of TestWorkflows_MatchModel: its operator, and the rules for what its handlers have seen.

// endlessRuns is far more runs than any seed needs. Further runs count as no progress.
const endlessRuns = 5000

type modelCase struct {
	*modelWorld
	seed   int
	random *rand.Rand // for the operator
	root   *node
	want   string
	// A hasty operator resumes a cancelled job immediately. Any other waits until its descendants have stopped, and
	// every step that was running must then be stored.
	hasty bool
	// The operator polls soon after each event, and then ever more rarely. Otherwise its polls would take most of the CPU.
	events chan struct{}
	pause  time.Duration
	// A seed fails if none of its handlers returns for sqltest.Deadline. A deadline for the whole workflow would make
	// the verdict on a long one depend on the machine's speed.
	stalled *time.Timer

	mu       sync.Mutex // guards the fields below, and what they point to
	jobs     map[string]*modelJob
	steps    map[string]*modelStep
	signals  []*modelSignal
	reached  map[string]int // how often a handler has reached each signal and failure
	running  int            // handlers
	runs     int            // of all handlers
	failures int            // the permanent ones that can dead-letter the root
	resumes  int
	problems []error
}

type modelJob struct {
	node      *node
	at        place
	id        string // empty until its first run
	succeeded bool   // its parent has seen that
	dooms     int
}

type modelStep struct {
	runs   int
	key    string
	stored bool
}

type modelSignal struct {
	job, round  string
	early, sent bool
}

func newModelCase(w *modelWorld, seed int) *modelCase {
	g := &generator{Rand: rand.New(rand.NewPCG(uint64(seed), 0))}
	c := &modelCase{
		modelWorld: w, seed: seed, random: rand.New(rand.NewPCG(uint64(seed), 1)), hasty: seed%3 == 0, events: make(chan struct{}, 1),
		jobs: map[string]*modelJob{}, steps: map[string]*modelStep{}, reached: map[string]int{},
	}
	c.root = g.node(aSequence, g.generate(3, true), g.generate(1, true))
	c.want = c.evaluateJob(c.root, place{}.child(c.root))
	return c
}

func (c *modelCase) locked(f func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	f()
}

// offer sends to a channel unless it is full.
func offer(to chan<- struct{}) {
	select {
	case to <- struct{}{}:
	default:
	}
}

// awaitPoll waits until the operator's next poll, and reports whether ctx is still alive.
func (c *modelCase) awaitPoll(ctx context.Context) bool {
	c.pause = min(max(2*c.pause, modelPoll), time.Second)
	select {
	case <-time.After(c.pause):
		return ctx.Err() == nil
	case <-c.events:
		c.pause = modelPoll
		return ctxtime.Sleep(ctx, modelPoll)
	}
}

// expect records a broken rule unless holds is true. The caller holds the mutex.
func (c *modelCase) expect(holds bool, format string, args ...any) {
	if !holds {
		c.problems = append(c.problems, fmt.Errorf(format, args...))
	}
}

func (c *modelCase) reach(path string) int {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.reached[path]++
	return c.reached[path]
}

func (c *modelCase) key() string { return fmt.Sprint("seed ", c.seed) }

func (c *modelCase) idOf(name string) string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.jobs[name].id
}

// handle is the handler of the job with the given name.
func (c *modelCase) handle(ctx context.Context, name string, d *settle.Delivery) (string, error) {
	j := c.jobs[name]
	c.locked(func() {
		c.expect(j.id == "" || j.id == d.ID, "job %s was created twice", name)
		c.expect(!j.succeeded, "job %s ran after it had succeeded", name)
		c.expect(d.Key == c.key(), "job %s has the key %q", name, d.Key)
		j.id = d.ID
		c.running++
	})
	defer offer(c.events)
	defer c.locked(func() {
		c.running--
		if c.runs++; c.runs < endlessRuns {
			c.stalled.Reset(sqltest.Deadline)
		}
	})
	return c.run(ctx, d.ID, j.node, j.at)
}

// runStep is the function of a step.
func (c *modelCase) runStep(n *node, path, key string) {
	s := c.steps[path]
	var first bool
	c.locked(func() {
		c.expect(!s.stored, "step %s ran after it was stored", path)
		c.expect(s.key == "" || s.key == key, "step %s has two keys", path)
		s.key = key
		s.runs++
		first = s.runs == 1
	})
	if first && n.cancels {
		err := c.cancel(c.ctx, c.root.name)
		c.locked(func() { c.expect(err == nil, "cancelling in step %s: %v", path, err) })
	}
}

func (c *modelCase) cancel(ctx context.Context, name string) error {
	defer offer(c.events)
	return unless(c.queues["main"].Cancel(ctx, c.idOf(name)), sqlq.ErrNotFound)
}

// unless returns err, or nil if it is one of the expected errors.
func unless(err error, expected ...error) error {
	if slices.ContainsFunc(expected, func(e error) bool { return errors.Is(err, e) }) {
		return nil
	}
	return err
}

// play enqueues the workflow, and operates it until it has succeeded. It returns the broken rules.
func (c *modelCase) play(ctx context.Context) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	c.locked(func() {
		c.stalled = time.AfterFunc(sqltest.Deadline, func() { cancel(errors.New("no progress")) })
	})
	main := c.queues["main"]
	id, err := modelFlow.Enqueue(ctx, main, modelArgs{c.seed, c.root.name}, job.Key(c.key()), job.Delay(days))
	if err != nil {
		return err
	}
	c.locked(func() { c.jobs[c.root.name].id = id })
	if err := errors.Join(c.sendSignals(ctx), main.Reschedule(ctx, id, 0)); err != nil {
		return err
	}
	// The disturbances are few, so that an extra run cannot make up for a lost wake-up indefinitely.
	disturbances := c.random.IntN(5)
	deaths := 0
	var info sqlq.Info
	for err == nil && c.awaitPoll(ctx) {
		if info, err = main.Get(ctx, id); err != nil {
			break
		}
		switch {
		case info.Final == sqlq.FinalSucceeded:
			return c.check(ctx, id)
		case info.Final == sqlq.FinalCancelled:
			err = c.resumeCancelled(ctx, id)
		case info.Final == sqlq.FinalDead:
			deaths++
			err = c.resumeDead(ctx, info, deaths)
		case disturbances > 0 && c.random.IntN(2) == 0:
			disturbances--
			err = c.disturb(ctx)
			offer(c.events)
		default:
			err = c.sendSignals(ctx)
		}
	}
	return fmt.Errorf("the workflow has not finished: %w\n%s", errors.Join(err, context.Cause(ctx)), c.describe())
}

// disturb restarts the app, cancels the root, or gives a job an extra run.
func (c *modelCase) disturb(ctx context.Context) error {
	switch n := c.random.IntN(20); {
	case n == 0:
		offer(c.restarts)
		return nil
	case n < 6:
		return c.cancel(ctx, c.root.name)
	}
	names := slices.Sorted(maps.Keys(c.jobs))
	if id := c.idOf(names[c.random.IntN(len(names))]); id != "" {
		return c.makeDue(ctx, id)
	}
	return nil
}

// sendSignals sends the signals whose time has come. Some follow an undecodable value, and some are repeated.
func (c *modelCase) sendSignals(ctx context.Context) error {
	for _, s := range c.signals {
		var awaited bool
		c.locked(func() { awaited = c.reached[s.round] > 0 })
		id := c.idOf(s.job)
		if s.sent || id == "" || !s.early && !awaited {
			continue
		}
		s.sent = true
		main, signal := c.queues["main"], approval.For(s.round)
		var errs []error
		if c.random.IntN(4) == 0 {
			c.undecodable.Add(1)
			errs = append(errs, main.Publish(ctx, settle.Message{To: signalQueue, Key: id, Body: []byte("{}"), Headers: settle.Headers{workflow.RoundHeader: s.round}}))
		}
		errs = append(errs, signal.Send(ctx, main, id, "first for "+s.round))
		for range c.random.IntN(3) {
			errs = append(errs, signal.Send(ctx, main, id, "repeated"))
		}
		if err := errors.Join(errs...); err != nil {
			return err
		}
	}
	return nil
}

// resumeCancelled resumes the root. Meanwhile the operator sends no signal, so only the cancellation can end a
// descendant that waits for one.
func (c *modelCase) resumeCancelled(ctx context.Context, id string) error {
	if !c.hasty {
		if err := c.awaitEnd(ctx); err != nil {
			return fmt.Errorf("waiting for the cancellation of the descendants: %w", err)
		}
	}
	c.locked(func() { c.resumes++ })
	return c.queues["main"].Resume(ctx, id)
}

func (c *modelCase) resumeDead(ctx context.Context, root sqlq.Info, deaths int) error {
	var failures int
	c.locked(func() {
		c.resumes++
		failures = c.failures
	})
	main := c.queues["main"]
	switch {
	case deaths > failures:
		return fmt.Errorf("it was dead-lettered %d times for %d failures: %s", deaths, failures, root.Cause)
	case c.random.IntN(2) == 0:
		return main.Resume(ctx, root.ID)
	}
	// A redrive skips a letter that another transaction has locked, such as the delivery of a signal.
	for {
		result, err := deadletter.Redrive(ctx, main.DeadLetters("main.dead"), deadletter.Filter{IDs: []string{root.ID}}, deadletter.Options{})
		if result.Done == 1 || err != nil {
			return err
		}
	}
}

// awaitEnd waits until no job of the seed is waiting or running.
func (c *modelCase) awaitEnd(ctx context.Context) error {
	for {
		unfinished, err := c.ids(ctx, "SELECT id FROM jobs WHERE "+inModelQueues+" AND processed_at IS NULL AND msg_key = '"+c.key()+"'")
		var running int
		c.locked(func() { running = c.running })
		if err != nil || len(unfinished)+running == 0 {
			return err
		}
		c.awaitPoll(ctx)
	}
}

// check compares a workflow that has succeeded with the model.
func (c *modelCase) check(ctx context.Context, id string) error {
	result, err := modelFlow.Result(ctx, c.queues["main"], id)
	if err = errors.Join(err, c.awaitEnd(ctx)); err != nil {
		return fmt.Errorf("%w\n%s", err, c.describe())
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.expect(result == c.want, "the result is %s, but the model has %s", result, c.want)
	keys := map[string]bool{}
	for path, s := range c.steps {
		c.expect(s.runs == 1 || s.runs > 1 && c.hasty, "step %s ran %d times", path, s.runs)
		c.expect(!keys[s.key], "step %s shares its key", path)
		keys[s.key] = true
	}
	for name, j := range c.jobs {
		c.expect(j.dooms <= 1+c.resumes, "job %s failed %d times after %d resumes", name, j.dooms, c.resumes)
	}
	return errors.Join(c.problems...)
}

// describe returns the stored state of the seed's jobs.
func (c *modelCase) describe() (text string) {
	ctx, cancel := context.WithTimeout(c.ctx, time.Minute)
	defer cancel()
	for _, name := range slices.Sorted(maps.Keys(c.jobs)) {
		info, err := c.queues["main"].Get(ctx, c.idOf(name))
		text += fmt.Sprintf("%s: id=%s %v %s snoozes=%d due=%v cause=%q %s %v\n",
			name, info.ID, info.State, info.Final, info.Snoozes, info.Due, info.Cause, info.Steps, err)
	}
	return text
}
