package app_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/internal/util/ctxtime"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
)

// This file has one seed of TestWorkflows_MatchModel: its state and its operator.

// endlessRuns is far more runs than any seed needs. Further runs count as no progress.
const endlessRuns = 5000

type modelCase struct {
	*modelWorld
	seed   int
	random *rand.Rand // for the operator
	root   *node
	// A hasty operator resumes a cancelled job immediately. Any other waits until its descendants have stopped, and
	// every step that was running must then be stored.
	hasty bool
	// The operator polls soon after each event, and then ever more rarely. Otherwise its polls would take most of the CPU.
	events chan struct{}
	pause  time.Duration
	// A seed fails if none of its handlers returns for sqltest.Deadline. A deadline for the whole workflow would make
	// the verdict on a long one depend on the machine's speed.
	stalled *time.Timer
	// operating keeps a revival from following a cancellation, which could then no longer reach the job.
	operating sync.Mutex
	redrives  bool // the last revival was a redrive, not a resume; guarded by operating

	mu       sync.Mutex // guards the fields below, and what they point to
	jobs     map[string]*modelJob
	steps    map[string]*modelStep
	effects  int               // how many the steps have had, in all
	verdicts map[string]string // the text of each failure of Try
	signals  []*modelSignal
	accepted []acceptedSend
	received map[string]string // the body that each wait has returned
	reached  map[string]int    // how often a handler has reached each signal and failure
	running  int               // handlers
	runs     int               // of all handlers
	failures int               // the permanent ones and the interruptions, which can dead-letter the root
	resumes  int
	problems []error
}

type modelJob struct {
	node      *node
	at        place
	id        string // empty until its first run
	succeeded bool   // its parent has seen that
	dooms     int

	handledBy, steppedBy [modelVersions + 1]bool // the versions of the workers that have run it, and one of its steps
	version              int                     // that of its effects, once they are checked
}

func newModelCase(w *modelWorld, seed int) *modelCase {
	g := &generator{Rand: rand.New(rand.NewPCG(uint64(seed), 0))}
	c := &modelCase{
		modelWorld: w, seed: seed, random: rand.New(rand.NewPCG(uint64(seed), 1)), hasty: seed%3 == 0, events: make(chan struct{}, 1),
		jobs: map[string]*modelJob{}, steps: map[string]*modelStep{}, reached: map[string]int{}, verdicts: map[string]string{},
		received: map[string]string{},
	}
	parts := []*node{g.generate(3, true), g.branch(g.IntN(2), true)}
	g.Shuffle(len(parts), func(i, j int) { parts[i], parts[j] = parts[j], parts[i] })
	c.root = g.node(aSequence, parts...)
	walk(c.root, place{}.child(c.root), func(n *node, at place) {
		path := at.path(n)
		if path == at.job {
			c.jobs[path] = &modelJob{node: n, at: at}
		}
		if n.kind == aStep {
			c.steps[path] = new(modelStep)
		}
		c.planSignals(n, at)
	})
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

// handle is the handler of the job with the given name, in a worker of the given version.
func (c *modelCase) handle(ctx context.Context, name string, version int, d *settle.Delivery) (string, error) {
	j := c.jobs[name]
	c.locked(func() {
		c.expect(j.id == "" || j.id == d.ID, "job %s was created twice", name)
		c.expect(!j.succeeded, "job %s ran after it had succeeded", name)
		c.expect(d.Key == c.key(), "job %s has the key %q", name, d.Key)
		j.id = d.ID
		c.running++
		j.handledBy[version] = true
		ctx = context.WithValue(ctx, runKey{}, modelRun{c.effects, version})
	})
	defer offer(c.events)
	defer c.locked(func() {
		c.running--
		if c.runs++; c.runs < endlessRuns {
			c.stalled.Reset(sqltest.Deadline)
		}
	})
	result, err := c.run(ctx, d.ID, j.node, j.at)
	return j.node.pad(result), err
}

func (c *modelCase) cancel(ctx context.Context, name string) error {
	defer offer(c.events)
	c.operating.Lock()
	defer c.operating.Unlock()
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
	revivals := c.random.IntN(3)
	deaths := 0
	var info sqlq.Info
	for err == nil && c.awaitPoll(ctx) {
		if info, err = main.Get(ctx, id); err != nil {
			break
		}
		var failures, resumes int
		c.locked(func() { failures, resumes = c.failures, c.resumes })
		switch {
		case info.Final == sqlq.FinalSucceeded:
			return c.finish(ctx, id)
		case revivals > 0 && failures > resumes && c.random.IntN(3) == 0:
			revivals--
			err = c.reviveDescendants(ctx)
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

// finish tries to revive every job that the workflow has left without success, and then checks the effects.
func (c *modelCase) finish(ctx context.Context, id string) error {
	result, err := modelFlow.Result(ctx, c.queues["main"], id)
	if err = errors.Join(err, c.reviveDescendants(ctx), c.awaitEnd(ctx, c.sendSignals)); err != nil {
		return fmt.Errorf("%w\n%s", err, c.describe())
	}
	ends, err := c.awaitSignalEnds(ctx)
	if err == nil {
		err = c.check(c.root.unpad(result), ends)
	}
	if err != nil {
		return fmt.Errorf("%w\n%s", err, c.describe())
	}
	return nil
}

// reviveDescendants redrives or resumes each job below the root that has ended without success, unless the root is
// cancelled. The library must reject that wherever a handler has acted on the failure.
func (c *modelCase) reviveDescendants(ctx context.Context) error {
	defer offer(c.events)
	c.operating.Lock()
	defer c.operating.Unlock()
	root, err := c.queues["main"].Get(ctx, c.idOf(c.root.name))
	if err != nil || root.Final == sqlq.FinalCancelled {
		return err
	}
	for _, name := range modelQueues {
		const query = "SELECT id FROM jobs WHERE queue IN ('%s', '%[1]s.dead') AND msg_key = '%s' AND id <> %s AND final_state IN ('dead', 'cancelled', 'dropped')"
		ids, err := c.ids(ctx, fmt.Sprintf(query, name, c.key(), root.ID))
		if err != nil {
			return err
		}
		for _, id := range ids {
			if err := c.revive(ctx, name, id); err != nil {
				return err
			}
		}
	}
	return nil
}

// revive tries a redrive and a resume in turn. The caller holds operating.
func (c *modelCase) revive(ctx context.Context, queue, id string) (err error) {
	q := c.queues[queue]
	var result deadletter.Result
	if c.redrives = !c.redrives; c.redrives {
		result, err = deadletter.Redrive(ctx, q.DeadLetters(queue+".dead"), deadletter.Filter{IDs: []string{id}}, deadletter.Options{})
	} else if err = q.Resume(ctx, id); err == nil {
		result.Done = 1
	}
	c.locked(func() { c.resumes += result.Done })
	return unless(err, sqlq.ErrNotResumable, sqlq.ErrNotFound)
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

// resumeCancelled resumes the root. Meanwhile the operator sends no signal, so only the cancellation can end a
// descendant that waits for one.
func (c *modelCase) resumeCancelled(ctx context.Context, id string) error {
	if !c.hasty {
		if err := c.awaitEnd(ctx, func(context.Context) error { return nil }); err != nil {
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

// awaitEnd waits until no job of the seed is waiting or running. It calls meanwhile between its polls.
func (c *modelCase) awaitEnd(ctx context.Context, meanwhile func(context.Context) error) error {
	for {
		unfinished, err := c.ids(ctx, "SELECT id FROM jobs WHERE "+inModelQueues+" AND processed_at IS NULL AND msg_key = '"+c.key()+"'")
		var running int
		c.locked(func() { running = c.running })
		if err != nil || len(unfinished)+running == 0 {
			return err
		}
		if err := meanwhile(ctx); err != nil {
			return err
		}
		c.awaitPoll(ctx)
	}
}

// describe returns the stored state of the seed's jobs.
func (c *modelCase) describe() (text string) {
	ctx, cancel := context.WithTimeout(c.ctx, time.Minute)
	defer cancel()
	for _, name := range slices.Sorted(maps.Keys(c.jobs)) {
		info, err := c.queues["main"].Get(ctx, c.idOf(name))
		text += fmt.Sprintf("%s: id=%s %v %s snoozes=%d due=%v cause=%q %s %v\n",
			name, info.ID, info.State, info.Final, info.Snoozes, info.Due, info.Cause, strings.ReplaceAll(string(info.Steps), "~", ""), err)
	}
	return text
}
