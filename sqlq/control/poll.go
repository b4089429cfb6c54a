package control

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/settlemq/settle/internal/outage"
)

// pollEvery is the interval at which a process reads changes of pauses and limits.
const pollEvery = 500 * time.Millisecond

// poller reads the state of all queues of a Control with one query. It runs while there are gates.
type poller struct {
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
	running.Go(func() { p.run(ctx, c, kick) })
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

func (p *poller) run(ctx context.Context, c *Control, kick <-chan struct{}) {
	ticker := time.NewTicker(pollEvery)
	defer ticker.Stop()
	var failing outage.Memory
	for {
		select {
		case <-ticker.C:
		case <-kick:
		case <-ctx.Done():
			return
		}
		p.mu.Lock()
		gates := slices.Clone(p.gates)
		p.mu.Unlock()
		if len(gates) == 0 { // the poller is about to be stopped
			continue
		}
		call, cancel := context.WithTimeout(gates[0].values.AddTo(ctx), callTimeout)
		err := c.poll(call, gates)
		cancel()
		if ctx.Err() != nil {
			return
		}
		if err != nil && failing.Begins() {
			c.logger.Warn("control: reading pauses and limits failed; retrying", "error", err)
		}
		if err == nil {
			if after := failing.Ends(); after > 0 {
				c.logger.Info("control: database recovered", "after", after)
			}
		}
		for _, g := range gates {
			g.report(&g.pollErr, err)
		}
	}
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
	return nil
}

// load reads and applies the pause and the limits of each gate.
func (c *Control) load(ctx context.Context, gates []*queueGate) error {
	ids := make([]string, len(gates))
	for i, g := range gates {
		ids[i] = digest(g.member.Queue)
	}
	snap, err := c.store.read(ctx, queuesParent, ids...)
	if err != nil {
		return err
	}
	for i, g := range gates {
		state := queueState{Name: text(g.member.Queue)}
		r := snap.rows[ids[i]]
		if err := c.store.decode(ids[i], r, &state); err != nil {
			return err
		}
		g.mu.Lock()
		state.addFormer(g.state.Former...) // the older release may have dropped them
		g.mu.Unlock()
		usageID, revision, err := c.inherit(ctx, &state)
		if err != nil {
			return err
		}
		g.configure(r.revision+revision, usageID, state, snap.now)
	}
	return nil
}

func (g *queueGate) configure(revision int64, usageID string, state queueState, dbNow int64) {
	rules := newRules(state.limits())
	g.mu.Lock()
	defer g.mu.Unlock()
	moved := usageID != g.queueID
	g.revision = revision
	g.queueID = usageID
	g.state = state
	g.rules = rules
	g.member.Pause(state.pausedAt(dbNow))
	for k, s := range g.scopes {
		if limit := rules.of(k); limit != s.limit || moved {
			s.limit = limit
			s.tokens = 0
			s.synced = false
			g.syncNow(s)
		}
	}
	for _, p := range g.waiting {
		p.addWaiter(-1)
		p.findNeeds()
		p.addWaiter(1)
	}
	g.dispatch(time.Now())
}
