package settle

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle/internal/hook"
	"github.com/settlemq/settle/internal/util/outage"
)

// This file has the session, which wraps one Consumer. It starts its extra goroutines on demand and
// ends them when it is idle, because in a process with many queues most are idle at any time.

const (
	defaultMaxPerCall = 512              // deliveries per Receive or Settle
	settleTimeout     = 30 * time.Second // for one Settle call
	closeTimeout      = 10 * time.Second // for Stop, for Close, and for other calls to return
	minSettleQueue    = 256              // decided deliveries that may wait for a settler
	receiveBackoff    = 100 * time.Millisecond
	settleBackoff     = 50 * time.Millisecond
	maxBackoff        = 5 * time.Second
)

// session is the runtime's side of one open Consumer: its receivers, settlers and holds.
// Subscription.run owns it from Open until it is closed by a drain, a pause or a loss. A delivery
// points to the session that received it, and no other session can settle it.
type session struct {
	sub      *Subscription
	consumer Consumer
	traits   Traits
	epoch    time.Time
	sizer    *receiveSizer // may be nil

	// ctx is the parent of the handlers' contexts. It ends when the session is lost or closed, or
	// the drain deadline passes. receiveCtx ends when receiving stops. settleCtx is the parent for
	// Settle calls, and ends when the session is lost or closed.
	ctx           *sessionContext
	cancel        context.CancelCauseFunc
	receiveCtx    context.Context
	cancelReceive context.CancelFunc
	settleCtx     *sessionContext
	cancelSettle  context.CancelCauseFunc

	admission atomic.Pointer[admission] // nil without Runtime.Control or MaxCrashes

	// started and stopped belong to the goroutine of Subscription.run.
	started bool
	stopped bool

	settleQueue settleQueue
	holds       holdQueue
	parked      holdQueue // deliveries whose settlement the server rejects

	// waitMu guards waitCounts, detached and the wait field of each delivery. It is locked before
	// intake.mu.
	waitMu     sync.Mutex
	waitCounts [waitParked + 1]int
	detached   bool // see detachFromIntake

	receiveStopped    atomic.Bool
	isLost            atomic.Bool                    // nothing can be settled any more
	closing           atomic.Bool                    // a failed settlement is not retried
	noParking         atomic.Bool                    // a rejected settlement becomes a release
	pending           atomic.Int64                   // deliveries received and not yet resolved
	waiting           atomic.Int64                   // pending deliveries that are held or parked
	progress          chan struct{}                  // signalled when pending drops to waiting
	receiveOutage     outage.Memory                  // shared by all receivers
	crashCountOutage  outage.Memory                  // failing calls of Traits.StoreCrashes
	receiveFailure    atomic.Pointer[sessionFailure] // why receiving fails, or nil
	dependencyFailure atomic.Pointer[sessionFailure] // why handlers cannot start, or nil
	// settleOutages tracks failing settlements per action. Failing dead letters are then one
	// outage, however many acks succeed meanwhile.
	settleOutages [len(actionWords)]outage.Memory

	receivers, settlers sync.WaitGroup
	reserved            reservation   // the intake capacity that the receivers have reserved
	ended               chan struct{} // closed when an old session has ended; see pauseSession
	extra               extraReceivers
	idleTimer           *time.Timer // calls stopIdleGoroutines

	lostOnce sync.Once
	lost     chan struct{} // closed when isLost is set
	lostErr  error         // valid once lost is closed
}

func newSession(sub *Subscription, c Consumer) *session {
	t := c.Traits()
	t.Receivers = max(t.Receivers, 1)
	t.Settlers = max(t.Settlers, 1)
	if t.MaxReceive <= 0 {
		t.MaxReceive = defaultMaxPerCall
	}
	if t.MaxSettle <= 0 {
		t.MaxSettle = defaultMaxPerCall
	}
	if t.Prefetch <= 0 || t.Prefetch > sub.reg.Prefetch {
		t.Prefetch = sub.reg.Prefetch
	}
	if t.MaxHeld <= 0 {
		t.MaxHeld = t.Prefetch
	}
	if t.Whole && t.Delay == DelayInProcess {
		t.Delay = NoDelay // a group is settled together and cannot wait for one delivery
	}
	if t.Whole && sub.batch != nil {
		t.MaxReceive = min(t.MaxReceive, sub.reg.Batch) // a group is one batch
	}
	sub.registerEvents(t.Events)
	s := &session{sub: sub, consumer: c, traits: t, epoch: time.Now(), lost: make(chan struct{}), progress: make(chan struct{}, 1)}
	s.sizer = newReceiveSizer(&t, &sub.reg)
	s.ctx, s.cancel = newSessionContext(hook.WithDraining(sub.values, &sub.draining), s.epoch)
	s.receiveCtx, s.cancelReceive = context.WithCancel(sub.values)
	if sub.gate != nil || sub.reg.MaxCrashes > 0 {
		s.admitUntil(context.Background())
	}
	s.settleCtx, s.cancelSettle = newSessionContext(sub.values, s.epoch)
	s.settleQueue.init(max(2*t.Prefetch, minSettleQueue))
	s.settleQueue.unstarted = t.Settlers
	s.settleQueue.startSettler = func() { s.settlers.Go(s.runSettler) }
	if sub.lanes.key == nil { // gathering would stall a lane, which waits for its settlement
		s.settleQueue.gather = t.Gather
		s.settleQueue.pause = s.slowServerPause
	}
	s.idleTimer = time.AfterFunc(idleAfter, s.stopIdleGoroutines)
	s.holds.epoch = s.epoch
	s.holds.onDue = s.settleHeld
	s.parked.epoch = s.epoch
	s.parked.onDue = s.unpark
	return s
}

// start starts receiving. Only the first call has an effect.
func (s *session) start() {
	if s.started {
		return
	}
	s.started = true
	s.sub.intake.setClaimRule(claimRuleFor(&s.traits, &s.sub.reg))
	s.sub.applyPrefetch(s.traits.Prefetch)
	s.describeToGate()
	// A rate limit and lanes need a single receiver. Several would each take a full burst, and
	// would return deliveries out of order.
	if s.sub.limiter == nil && s.sub.lanes.key == nil {
		s.extra.available = s.traits.Receivers - 1
	}
	s.receivers.Go(func() { s.receive(s.receiveCtx) })
}

// waitResolved waits until every delivery is resolved. It returns false if ctx ends first.
func (s *session) waitResolved(ctx context.Context) bool {
	return s.waitPending(ctx, func() bool { return s.pending.Load() == 0 })
}

// waitHandled is like waitResolved, but ignores held and parked deliveries.
func (s *session) waitHandled(ctx context.Context) bool {
	return s.waitPending(ctx, func() bool { return s.pending.Load() <= s.waiting.Load() })
}

// waitHandledOrLost is like waitHandled, but also returns true when the session is lost.
func (s *session) waitHandledOrLost(ctx context.Context) bool {
	return s.waitPending(ctx, func() bool { return s.isLost.Load() || s.pending.Load() <= s.waiting.Load() })
}

func (s *session) waitPending(ctx context.Context, done func() bool) bool {
	lost := s.lost
	for !done() {
		select {
		case <-s.progress:
		case <-lost: // held and parked deliveries can no longer be settled
			lost = nil
			s.endHoldsAfter(time.Time{})
			s.endParking()
		case <-ctx.Done():
			return done()
		}
	}
	return true
}

// waitGrace waits up to cancelGrace until every delivery is resolved and, unless it is nil,
// workersDone is closed. It reports whether that happened.
func (s *session) waitGrace(workersDone <-chan struct{}) bool {
	ctx, cancel := context.WithTimeout(context.Background(), cancelGrace)
	defer cancel()
	return s.waitResolved(ctx) && (workersDone == nil || waitDone(ctx, workersDone))
}

// stopReceivers makes the receivers return. It does not wait for them; see waitReceivers.
func (s *session) stopReceivers() {
	s.receiveStopped.Store(true)
	s.cancelReceive()
	s.sub.intake.wake()
}

// lose marks the session as lost, cancels its handlers and stops receiving and settling. Only the
// first call has an effect.
func (s *session) lose(err error) {
	s.lostOnce.Do(func() {
		s.lostErr = err
		s.isLost.Store(true)
		close(s.lost)
		cause := wrapAs(ErrSessionLost, err)
		s.cancel(cause)
		s.cancelSettle(cause)
		s.stopReceivers()
	})
}

// abandon closes a lost session. Held, parked and queued deliveries are resolved with the session's
// error. The deliveries of running handlers are resolved when those return.
func (s *session) abandon() error {
	s.noteLostCalls()
	s.waitReceivers()
	s.endHoldsAfter(time.Time{})
	s.endParking()
	return s.close()
}

// close stops the settlers and closes the consumer. Deliveries that are held, parked or queued get
// one more Settle call, which is cancelled after cancelGrace.
func (s *session) close() error {
	s.closing.Store(true)
	for _, d := range s.holds.close() {
		s.settleNow(d)
	}
	for _, d := range s.parked.close() {
		s.releaseRejected(d)
	}
	s.detachFromIntake()
	s.settleQueue.close()
	if !waitTimeout(&s.settlers, cancelGrace) {
		s.cancelSettle(ErrSessionLost)
		s.waitCalls(&s.settlers, "Settle")
	}
	s.cancelSettle(nil)
	s.idleTimer.Stop()
	err := s.callBounded("Close", s.consumer.Close)
	s.cancel(ErrSessionLost)
	return err
}

// callBounded calls Stop or Close with a timeout, and abandons a call that ignores the timeout.
func (s *session) callBounded(name string, call func(context.Context) error) error {
	var running sync.WaitGroup
	result := make(chan error, 1)
	running.Go(func() {
		ctx, cancel := context.WithTimeout(s.sub.values, closeTimeout)
		defer cancel()
		result <- call(ctx)
	})
	s.waitCalls(&running, name)
	select {
	case err := <-result:
		return err
	default:
		return fmt.Errorf("%s did not return in time", name)
	}
}

// waitReceivers waits for the receivers to return. If one is stuck, its reserved capacity is freed
// for the next session.
func (s *session) waitReceivers() {
	if !s.waitCalls(&s.receivers, "Receive") {
		s.sub.intake.abandonReservation(&s.reserved)
	}
}

// waitCalls waits for calls into the source and reports whether they returned. The wait is bounded,
// so that a source that breaks its contract cannot hang the process.
func (s *session) waitCalls(calls *sync.WaitGroup, name string) bool {
	if waitTimeout(calls, closeTimeout+cancelGrace) { // longer than the deadline of the call
		return true
	}
	s.sub.logger.Error("source call did not return; abandoning it", "call", name)
	return false
}

// waitTimeout waits for calls and reports whether they returned within the timeout.
func waitTimeout(calls *sync.WaitGroup, timeout time.Duration) bool {
	done := make(chan struct{})
	go func() {
		calls.Wait()
		close(done)
	}()
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	return waitDone(ctx, done)
}

// backoffDelay returns the jittered exponential backoff after n failures.
func backoffDelay(base, limit time.Duration, n int) time.Duration {
	return Backoff{Base: base, Max: limit, Min: base / 2}.Delay(n)
}

// idleAfter is how long a session must be without deliveries before its settlers and extra
// receivers end.
const idleAfter = 5 * time.Second

// extraReceivers tracks the receivers of a session other than the first.
type extraReceivers struct {
	mu        sync.Mutex           // guards the fields below
	available int                  // how many more may start
	cancels   []context.CancelFunc // one for each running receiver
}

// addReceiver starts another receiver, if the source allows one more.
func (s *session) addReceiver() {
	s.extra.mu.Lock()
	defer s.extra.mu.Unlock()
	if s.extra.available == 0 {
		return
	}
	ctx, end := context.WithCancel(s.receiveCtx)
	s.extra.available--
	s.extra.cancels = append(s.extra.cancels, end)
	s.receivers.Go(func() {
		s.receive(ctx)
		s.extra.mu.Lock()
		defer s.extra.mu.Unlock()
		s.extra.available++
	})
}

// resetIdleTimer is called when the last pending delivery is resolved.
func (s *session) resetIdleTimer() {
	if !s.closing.Load() {
		s.idleTimer.Reset(idleAfter)
	}
}

// stopIdleGoroutines ends the settlers and extra receivers if the session has no deliveries.
func (s *session) stopIdleGoroutines() {
	if s.pending.Load() > 0 {
		return
	}
	s.settleQueue.endIdle()
	s.extra.mu.Lock()
	for _, end := range s.extra.cancels {
		end()
	}
	s.extra.cancels = nil
	s.extra.mu.Unlock()
	s.sub.intake.wake() // an extra receiver may be waiting for capacity that the first has reserved
}
