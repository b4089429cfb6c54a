package control

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle/internal/chore"
	"github.com/settlemq/settle/internal/ops/symptom"
	"github.com/settlemq/settle/internal/util/outage"
	"github.com/settlemq/settle/sqlq/internal/admission"
	"github.com/settlemq/settle/sqlq/internal/database"
)

const (
	// pollEvery is the interval at which a process reads changes of pauses and limits.
	pollEvery = 500 * time.Millisecond
	// While every poll takes slowPoll or longer, the database is listed as slow.
	slowPoll = time.Second
)

// poller reads the state of all queues of a Control with one query. It runs while there are gates.
type poller struct {
	unreachable atomic.Bool // the last poll failed, and the server does not answer

	mu    sync.Mutex // guards the fields below
	gates []*queueGate
	kick  chan struct{}
	stop  func() // ends the goroutine and waits for it
}

func (p *poller) add(c *Control, g *queueGate) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.gates = append(p.gates, g); len(p.gates) > 1 {
		return
	}
	ctx, cancel := context.WithCancel(context.Background())
	kick := make(chan struct{}, 1)
	var running sync.WaitGroup
	running.Go(func() { p.run(ctx, c, kick, symptom.NewReporter(g.values)) })
	p.kick = kick
	p.stop = func() {
		cancel()
		running.Wait()
	}
}

func (p *poller) remove(g *queueGate) {
	p.mu.Lock()
	p.gates = slices.DeleteFunc(p.gates, func(other *queueGate) bool { return other == g })
	last := len(p.gates) == 0
	stop := p.stop
	p.mu.Unlock()
	if last {
		stop()
	}
}

// wake makes this process apply a change that it has made itself without waiting for the next poll.
func (p *poller) wake() {
	p.mu.Lock()
	defer p.mu.Unlock()
	select {
	case p.kick <- struct{}{}:
	default:
	}
}

func (p *poller) run(ctx context.Context, c *Control, kick <-chan struct{}, slowness *symptom.Reporter) {
	defer slowness.Set()
	chore.Chore{
		Every: pollEvery, Wake: kick, Logger: c.logger,
		Log: chore.Messages{Level: slog.LevelWarn, Failed: "control: reading pauses and limits failed; retrying", Recovered: "control: database recovered"},
	}.Run(ctx, func(ctx context.Context, round *chore.Round) error {
		p.mu.Lock()
		gates := slices.Clone(p.gates)
		p.mu.Unlock()
		if len(gates) == 0 { // the poller is about to be stopped
			round.Last = true
			return nil
		}
		call, end := database.Admit(gates[0].values.AddTo(ctx), c.store.DB, admission.Poll, c.store.Name, callTimeout)
		err := c.poll(call, gates)
		end()
		took := time.Since(round.Began)
		if ctx.Err() != nil {
			return nil
		}
		for _, g := range gates {
			g.report(&g.pollErr, err)
		}
		p.unreachable.Store(err != nil && !database.Reachable(gates[0].values.AddTo(ctx), c.store.DB))
		var slow error
		if took >= slowPoll && !p.unreachable.Load() {
			slow = fmt.Errorf("a short query took %v, including its wait for a connection; check the server's load and locks, and the size of the pool", took.Round(time.Second))
		}
		slowness.Warn(c.store.Source, "The database is slow, so jobs are delayed.", slow)
		round.Pause -= time.Since(round.Began) // a slow poll must not delay the next change further
		return err
	})
}

// poll ends the pauses that have run out, and loads the queues that have changed.
func (c *Control) poll(ctx context.Context, gates []*queueGate) error {
	snap, err := c.store.revisions(ctx)
	if err != nil {
		return err
	}
	var changed []*queueGate
	for _, g := range gates {
		g.mu.Lock()
		var revision int64
		for _, id := range g.state.ids() {
			revision += snap.rows[id].revision
		}
		if revision == g.revision {
			g.member.Pause(g.state.pausedAt(snap.now))
		} else {
			changed = append(changed, g)
		}
		g.mu.Unlock()
	}
	for part := range slices.Chunk(changed, maxIDs) {
		if err := c.load(ctx, part); err != nil {
			return err
		}
	}
	for _, g := range gates {
		g.removeEndedPause(ctx, snap.now)
		if err := g.takePending(ctx, snap); err != nil { // the change raced with the queue's start
			c.pendingCheck.Record(ctx, c.logger, pendingTask, err)
		}
	}
	return nil
}

var endedPauseTask = outage.Task{
	Name: "removing a pause that has ended", Effect: "the pause applies again if the database's clock is set back", Once: true,
}

// removeEndedPause removes a pause that has run out, so that it does not apply again if the clock is set back.
func (g *queueGate) removeEndedPause(ctx context.Context, dbNow int64) {
	g.mu.Lock()
	removed := g.state.removeEndedPause(dbNow)
	if removed {
		g.reconsider(dbNow)
	}
	g.mu.Unlock()
	if !removed {
		return
	}
	err := g.control.update(ctx, g.member.Queue, func(q *queueState) error {
		q.removeEndedPause(dbNow)
		return nil
	})
	g.control.pauseCheck.Record(ctx, g.control.logger, endedPauseTask, err)
}

// load reads and applies the pause and the limits of each gate. A gate whose row is invalid keeps its
// earlier state, and lists that as a problem.
func (c *Control) load(ctx context.Context, gates []*queueGate) error {
	ids := make([]string, len(gates))
	for i, g := range gates {
		ids[i] = g.queueID
	}
	snap, err := c.store.read(ctx, queuesParent, ids...)
	if err != nil {
		return err
	}
	return c.apply(ctx, snap, gates...)
}

// apply is the part of load that follows the read.
func (c *Control) apply(ctx context.Context, snap snapshot, gates ...*queueGate) error {
	for _, g := range gates {
		err := g.load(ctx, snap)
		switch {
		case isInvalidRow(err):
			g.keepState(snap.now, err)
		case err != nil:
			return err
		}
		g.listInvalidRow(err)
	}
	return nil
}

// listInvalidRow lists the problem of an invalid row, or ends it if err is nil.
func (g *queueGate) listInvalidRow(err error) {
	problem := fmt.Sprintf("The pause and limits of queue %q cannot be read. A running process keeps the earlier ones, and a new one pauses the queue.", g.member.Queue)
	g.invalidRow.Result(g.control.store.Source, problem, err)
	select {
	case <-g.stopped: // a poll may outlast Close
		g.invalidRow.Set()
	default:
	}
}

// load applies the queue's row of a snapshot, and the rows of its former names.
func (g *queueGate) load(ctx context.Context, snap snapshot) error {
	g.mu.Lock()
	assumed := g.state
	g.mu.Unlock()
	state, revision, err := g.control.effective(ctx, snap, g.queueID, assumed)
	if err == nil {
		g.configure(revision, state, snap.now)
	}
	return err
}

// unreadRevision makes every poll load a queue, because a manual correction keeps the row's revision.
const unreadRevision = -1

// keepState applies the earlier state of a queue whose row is invalid. If there is none, it pauses the
// queue, because the row may have held a pause or a limit.
func (g *queueGate) keepState(dbNow int64, invalid error) {
	g.mu.Lock()
	known := g.revision == unreadRevision
	g.revision = unreadRevision
	g.member.Pause(!g.loaded || g.state.pausedAt(dbNow))
	g.mu.Unlock()
	if !known {
		g.member.Logger.Error("control: the queue's pause and limits are unreadable", "error", invalid, "hint", "correct or delete the row")
	}
}

func (g *queueGate) configure(revision int64, state queueState, dbNow int64) {
	rules := newRules(state.limits())
	g.mu.Lock()
	defer g.mu.Unlock()
	g.revision = revision
	g.loaded = true
	g.state = state
	g.rules = rules
	g.member.Pause(state.pausedAt(dbNow))
	for k, s := range g.scopes {
		if limit := rules.of(k); limit != s.limit {
			s.limit = limit
			s.tokens = 0
			s.synced = false
			g.syncNow(s)
		}
	}
	g.reconsider(dbNow)
}

// reconsider applies the pauses of keys, and decides again on the waiting passes. The caller holds mu.
func (g *queueGate) reconsider(dbNow int64) {
	g.setKeyPauses(g.state.keyPausesAt(dbNow))
	for _, p := range g.waiting {
		p.addWaiter(-1)
		p.findNeeds()
		p.addWaiter(1)
	}
	g.dispatch(time.Now())
}
