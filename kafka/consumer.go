package kafka

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/backend"
)

// consumer is one session of a Subscription: one membership of the group, with its own client. It
// implements settle.Consumer. Three kinds of goroutine share its partitions: the runtime's, which call
// Receive and Settle; the client library's, which assign and revoke (group.go); and its own, which
// fetch (fetch.go), commit (commit.go), watch the log (watch.go), renew waiting records (renew.go) and
// write checkpoints (checkpoints.go).
type consumer struct {
	source          *Subscription
	reg             settle.Registration
	topics          map[string]*topicInfo
	maxUncommitted  int
	client          *kgo.Client
	fallback        *backend.Fallback // nil without Registration.FallbackDeadLetter
	checkpointTopic string            // empty if the session writes no checkpoints

	ctx        context.Context // of the client and the goroutines; ends in Close
	cancel     context.CancelFunc
	goroutines sync.WaitGroup

	commitTurn     chan struct{} // holds a value while a commit runs
	startsPending  bool          // commitStarts has not succeeded yet; commitTurn guards it
	moveTurn       chan struct{} // holds a value while moveWaiting runs
	checkpointTurn chan struct{} // holds a value while checkpoints are written
	checkpointDue  chan struct{} // signalled when a partition has a pending checkpoint
	callbackTurn   chan struct{} // holds a value while OnAssigned or OnRevoked runs
	commitTimer    *time.Timer
	commitNow      chan struct{} // signalled when deliveries wait for a commit
	joined         chan struct{} // signalled after a join or a loss
	deliverable    chan struct{} // signalled when Receive should try again
	hungry         chan struct{} // signalled when a partition needs more records
	quiet          chan struct{} // signalled when a partition that is being revoked may have no running handler
	assigned       chan struct{} // signalled when the watcher has new partitions to check

	mu         sync.Mutex // guards the fields below and the partitions; release it with unlock
	reports    []func()   // logs and notices, which unlock sends
	partitions []*partition
	byID       map[partitionID]*partition
	turn       int   // the index of the partition that Receive tries first
	stopped    bool  // Stop was called
	lost       error // why the session has ended; it wraps settle.ErrSessionLost
	poll       *poll // the running or latest poll

	memory      waitingMemory
	announced   map[partitionID]*partition // reported as assigned, and not yet as revoked
	established bool                       // the group has or had committed offsets
	adopted     map[copyOrigin]bool        // their copies are not strays

	pendingCheckpoints map[partitionID]*pendingCheckpoint // they outlast the assignment

	ledgerLimit    int           // the longest metadata that the broker is assumed to accept
	commitLimit    int           // likewise for a whole request, in bytes
	nextCommit     time.Time     // when commitTimer fires
	throttledUntil time.Time     // only commitNow starts a commit before then
	sinceCommit    int           // settlements since the latest commit began
	contact        time.Time     // when the latest commit that proved the membership was sent
	progressed     chan struct{} // see awaitCommit; nil if nobody waits
	copyOverdue    time.Time     // when Settle last found an overdue copy
	commitFailed   bool          // a failure was reported, and no commit has succeeded since
}

func newConsumer(s *Subscription, r settle.Registration, topics map[string]*topicInfo) *consumer {
	signal := func() chan struct{} { return make(chan struct{}, 1) }
	c := &consumer{
		source: s, reg: r, topics: topics, maxUncommitted: cmp.Or(s.MaxUncommitted, defaultMaxUncommitted),
		commitTurn: signal(), joined: signal(), deliverable: signal(), hungry: signal(), quiet: signal(), assigned: signal(),
		commitTimer: time.NewTimer(0), commitNow: signal(), callbackTurn: signal(),
		moveTurn: signal(), checkpointTurn: signal(), checkpointDue: signal(), pendingCheckpoints: make(map[partitionID]*pendingCheckpoint),
		byID: make(map[partitionID]*partition), ledgerLimit: maxLedger, commitLimit: maxCommitSize,
		announced: make(map[partitionID]*partition), adopted: make(map[copyOrigin]bool),
		memory: waitingMemory{limit: cmp.Or(s.MaxWaitingBytes, defaultMaxWaitingBytes)},
	}
	c.memory.retryTopic = s.RetryTopic
	c.fallback = backend.NewFallback(&c.reg, c.createFallback)
	if limit, ok := s.Broker.client.OptValue(kgo.BrokerMaxWriteBytes).(int32); ok {
		c.commitLimit = min(c.commitLimit, int(limit)/2)
	}
	c.ctx, c.cancel = context.WithCancel(s.Broker.ctx)
	return c
}

// signal wakes the goroutine that waits on ch, now or when it next waits.
func signal(ch chan<- struct{}) {
	select {
	case ch <- struct{}{}:
	default:
	}
}

// unlock releases mu, and then sends the reports that were queued under it. Those call user code.
func (c *consumer) unlock() {
	reports := c.reports
	c.reports = nil
	c.mu.Unlock()
	for _, report := range reports {
		report()
	}
}

// notify queues a notice. The caller holds mu.
func (c *consumer) notify(n settle.Notice) {
	c.reports = append(c.reports, func() { c.reg.Notify(n) })
}

// lose ends the session. Only the first call has an effect. The caller holds mu.
func (c *consumer) lose(cause error) {
	if c.lost != nil {
		return
	}
	c.lost = fmt.Errorf("%w: %w", settle.ErrSessionLost, cause)
	c.notify(settle.Notice{Kind: settle.NoticeLost, Err: c.lost})
	signal(c.deliverable)
	signal(c.joined)
	c.wakeCommitWaiters()
}

// capacity returns how many characters of a ledger its entries may reserve. The caller holds mu.
func (c *consumer) capacity() int { return c.ledgerLimit - ledgerHeader }

// Traits implements settle.Consumer.
func (c *consumer) Traits() settle.Traits {
	ordered := c.source.ordered()
	t := settle.Traits{
		Delay: settle.DelayBySource, Snoozes: true,
		Ordered: ordered, KeepsPosition: ordered, Sequential: true, UntilClose: true,
		StoreCrashes: c.storeCrashes,
	}
	if c.deadLetterTopic() != "" || c.source.RetryTopic != "" {
		t.Settlers = 2                                   // one can wait for a copy while the other applies acks
		t.MaxHeld = max(c.reg.Prefetch, c.reg.MaxParked) // unconfirmed copies do not take the capacity of other records
	}
	if !ordered { // a key waits for its settlement
		t.Gather = min(128, c.maxUncommitted/8)
	}
	return t
}

var (
	errStopped       = errors.New("kafka: the consumer is stopped")
	errSessionClosed = fmt.Errorf("%w: the consumer is closed", settle.ErrSessionLost)
)

// Receive implements settle.Consumer.
func (c *consumer) Receive(ctx context.Context, buf []*settle.Delivery) (int, error) {
	for {
		c.mu.Lock()
		n, nextDue, err := c.deliver(buf)
		c.unlock()
		if n > 0 || err != nil {
			return n, err
		}
		var due <-chan time.Time
		if nextDue != math.MaxInt64 {
			// Due times follow the wall clock, which may be set while the timer runs.
			due = time.After(min(time.Until(time.UnixMilli(nextDue)), time.Minute))
		}
		select {
		case <-c.deliverable:
		case <-due:
		case <-ctx.Done():
			return 0, ctx.Err()
		}
	}
}

// deliver fills buf from the partitions in turn. If it has no delivery, it returns when the next one
// is due, in Unix milliseconds. The caller holds mu.
func (c *consumer) deliver(buf []*settle.Delivery) (n int, nextDue int64, err error) {
	nextDue = math.MaxInt64
	switch {
	case c.lost != nil:
		return 0, 0, c.lost
	case c.stopped:
		return 0, 0, errStopped
	}
	allowed := c.maxUncommitted
	for _, p := range c.partitions {
		allowed -= p.uncommitted + p.counts[entryRunning] + p.counts[entryStalled]
	}
	if allowed <= 0 {
		signal(c.commitNow)
		return 0, nextDue, nil
	}
	buf = buf[:min(len(buf), allowed)]
	var maker deliveryMaker
	for range c.partitions {
		c.turn = (c.turn + 1) % len(c.partitions)
		p := c.partitions[c.turn]
		if p.phase != phaseOwned || p.guarded && p.saved == 0 { // a crash before the first commit would go unnoticed
			continue
		}
		if len(p.timers) > 0 {
			p.wakeDue(time.Now().UnixMilli())
		}
		wasStocked := p.stocked()
		busy := c.busyKeys(p)
		var deferred []*entry
		for n < len(buf) {
			e, full := p.take(c.capacity())
			if full {
				c.noteFull(p)
			}
			if e == nil {
				break
			}
			if c.isStray(p, e.record) {
				c.holdStray(p, e)
				continue
			}
			if busy[string(p.orderKey(e))] {
				deferred = append(deferred, e)
				continue
			}
			buf[n] = maker.make(c, p, e, min(len(buf)-n, 1+len(p.ready)+len(p.buffer)))
			n++
		}
		for _, e := range deferred { // each settlement makes Receive try them again
			p.detach(e)
			p.schedule(e)
		}
		if wasStocked && !p.stocked() || p.paused && p.buffered < c.bufferLimit() && !p.restoreBlocked() {
			c.refill(p)
		}
		if len(p.timers) > 0 {
			nextDue = min(nextDue, p.timers[0].due)
		}
		if n == len(buf) {
			break
		}
	}
	return n, nextDue, nil
}

// noteFull records that p has no space for its next record. That is usual while handlers
// are busy, so it is reported immediately only if delays are the cause. The caller holds mu.
func (c *consumer) noteFull(p *partition) {
	if p.fullMark != p.mark {
		p.fullMark = p.mark
		p.fullSince = time.Now()
	}
	switch {
	case p.serial: // the watcher reports a record that blocks it for long
	case p.memoryFull() && p.counts[entryWaiting]+p.counts[entryUnsaved] > 0:
		c.reportFull(p, memoryFullReason)
	case !p.crowded(c.capacity()):
	case c.source.RetryTopic == "" && !c.source.OrderByKey:
		c.reportFull(p, "is paused because its ledger is full of waiting records; set Subscription.RetryTopic, or use shorter delays")
	case p.topic == c.source.RetryTopic && c.source.allowsRanges():
		c.reportFull(p, "is paused because its ledger is full of waiting records; "+c.addPartitionsFix())
	default:
		c.reportFull(p, "is paused because its ledger is full of waiting records; use shorter delays or more partitions")
	}
}

// reportFull reports why p starts no record, at most once a minute. The caller holds mu.
func (c *consumer) reportFull(p *partition, reason string) {
	if time.Since(p.reportedFull) >= time.Minute {
		p.reportedFull = time.Now()
		c.notify(settle.Notice{Kind: settle.NoticeHoldsFull, Err: fmt.Errorf("kafka: %v %s", p.partitionID, reason)})
	}
}

// Stop implements settle.Consumer. The session keeps its partitions until Close, so that no other
// consumer starts on them while handlers run.
func (c *consumer) Stop(context.Context) error {
	c.mu.Lock()
	defer c.unlock()
	c.stopped = true
	signal(c.deliverable)
	return nil
}

// Close implements settle.Consumer. It commits, and then leaves the group.
func (c *consumer) Close(ctx context.Context) error {
	brokerCtx := ctx
	c.mu.Lock()
	if c.lost == nil {
		c.lost = errSessionClosed
	} else { // the coordinator may be unreachable, and the next session is waiting
		var cancel context.CancelFunc
		brokerCtx, cancel = context.WithTimeout(ctx, 2*leavePatience)
		defer cancel()
	}
	c.unlock()
	all := func(*partition) bool { return true }
	c.rescueDeleted(brokerCtx, all)
	c.endGuard(all)
	err := c.commitUntilDone(brokerCtx)
	c.writeLastCheckpoints(brokerCtx)
	c.mu.Lock()
	c.dropAll()
	c.unlock()
	c.announceClose(ctx, err)
	c.leave(brokerCtx)
	c.cancel()
	c.client.Close()
	c.goroutines.Wait()
	c.commitTimer.Stop()
	if err != nil {
		return fmt.Errorf("the last commit failed, so handled records will be redelivered: %w", err)
	}
	return nil
}
