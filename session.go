package settle

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle/internal/outage"
)

const (
	defaultMax     = 512              // deliveries in one Receive or Settle
	settleTimeout  = 30 * time.Second // of one Settle call
	closeTimeout   = 10 * time.Second // of Stop, of Close, and of waiting for a source's calls to return
	minStage       = 256              // decided deliveries that may wait for a settler
	receiveBackoff = 100 * time.Millisecond
	settleBackoff  = 50 * time.Millisecond
	maxBackoff     = 5 * time.Second
)

// session is the runtime's side of one open Consumer: its receivers, its
// settlers and its holds. A delivery points to the session it came from and can
// be settled by no other.
//
// Order of locks: keeping before that of the intake; no other is taken under another.
type session struct {
	sub      *Subscription
	consumer Consumer
	traits   Traits
	epoch    time.Time

	// ctx is the parent of handlers' contexts: it ends when the session is
	// lost or the drain deadline passes. settling is that of Settle calls: it ends when
	// the session is lost or closes.
	ctx        *sessionContext
	cancel     context.CancelCauseFunc
	receiving  context.Context
	stopIntake context.CancelFunc
	settling   *sessionContext
	stopSettle context.CancelCauseFunc

	admission atomic.Pointer[admission] // nil without Runtime.Control

	started bool // of the goroutine that serves the session, as is retired
	retired bool

	stage  stage
	holds  holds
	parked holds // deliveries whose settlement the server refuses

	keeping sync.Mutex // guards what follows, and work.kept; held over setExcess
	kept    [keptParked + 1]int
	left    bool // the next session's intake is no matter of ours

	closedIntake atomic.Bool             // no more receives
	over         atomic.Bool             // lost: nothing can be settled any more
	closing      atomic.Bool             // a settlement that fails is not tried again
	noParking    atomic.Bool             // a settlement that is refused is not tried again: its delivery is given back
	pending      atomic.Int64            // received and not resolved
	waiting      atomic.Int64            // of them, held or parked
	resolved     chan struct{}           // a token when all that is pending waits, or nothing is
	starving     outage.Memory           // of all receivers
	trouble      atomic.Pointer[trouble] // why; nil: deliveries come, or there are none
	stuck        atomic.Pointer[trouble] // why handlers cannot begin; nil: they can
	// failing is of the settlements of each action: a dead letter that cannot be sent is one event, however many
	// others are acknowledged meanwhile.
	failing [len(actionWords)]outage.Memory

	receivers, settlers sync.WaitGroup
	room                reservation   // of the receivers
	ended               chan struct{} // closed when a session that outlived a pause has ended
	spares              spares
	idling              *time.Timer // runs while there is no delivery

	lostOnce sync.Once
	lost     chan struct{} // closed when the session is lost or failed
	lostErr  error         // why; read after lost is closed
}

func newSession(sub *Subscription, c Consumer) *session {
	t := c.Traits()
	t.Receivers, t.Settlers = max(t.Receivers, 1), max(t.Settlers, 1)
	if t.MaxReceive <= 0 {
		t.MaxReceive = defaultMax
	}
	if t.MaxSettle <= 0 {
		t.MaxSettle = defaultMax
	}
	if t.Prefetch <= 0 || t.Prefetch > sub.reg.Prefetch {
		t.Prefetch = sub.reg.Prefetch
	}
	if t.MaxHeld <= 0 {
		t.MaxHeld = t.Prefetch
	}
	if t.Whole && t.Delay == DelayInProcess {
		t.Delay = NoDelay // a group settles at once or not at all
	}
	if t.Whole && sub.batch != nil {
		t.MaxReceive = min(t.MaxReceive, sub.reg.Batch) // a group is one batch
	}
	sub.knowEvents(t.Events)
	s := &session{sub: sub, consumer: c, traits: t, epoch: time.Now(), lost: make(chan struct{}), resolved: make(chan struct{}, 1)}
	s.ctx, s.cancel = newSessionContext(s.epoch)
	s.receiving, s.stopIntake = context.WithCancel(context.Background())
	if sub.gate != nil {
		s.admitUntil(context.Background())
	}
	s.settling, s.stopSettle = newSessionContext(s.epoch)
	s.stage.init(max(2*t.Prefetch, minStage))
	s.stage.spare, s.stage.begin = t.Settlers, func() { s.settlers.Go(s.settle) }
	if sub.lanes.key == nil { // a lane waits for its settlement
		s.stage.gather = t.Gather
	}
	s.idling = time.AfterFunc(idleAfter, s.idle)
	s.holds.epoch, s.holds.due = s.epoch, s.unhold
	s.parked.epoch, s.parked.due = s.epoch, s.unpark
	return s
}

// start begins intake and settlement, once.
func (s *session) start() {
	if s.started {
		return
	}
	s.started = true
	s.sub.begin(s.traits.Prefetch)
	s.announce()
	if s.sub.limiter == nil && s.sub.lanes.key == nil { // each would bring as many as may come at once, and in its own time
		s.spares.off = s.traits.Receivers - 1
	}
	s.receivers.Go(func() { s.receive(s.receiving) })
}

// waitResolved waits until every delivery is resolved and reports whether that
// came before ctx ended.
func (s *session) waitResolved(ctx context.Context) bool {
	return s.waitPending(ctx, func() bool { return s.pending.Load() == 0 })
}

// waitHandled is waitResolved for all that is not held or parked.
func (s *session) waitHandled(ctx context.Context) bool {
	return s.waitPending(ctx, func() bool { return s.pending.Load() <= s.waiting.Load() })
}

// waitLast is waitHandled, or ends with the session.
func (s *session) waitLast(ctx context.Context) bool {
	return s.waitPending(ctx, func() bool { return s.over.Load() || s.pending.Load() <= s.waiting.Load() })
}

func (s *session) waitPending(ctx context.Context, done func() bool) bool {
	lost := s.lost
	for !done() {
		select {
		case <-s.resolved:
		case <-lost: // nothing that is held can be settled any more
			lost = nil
			s.dropHolds(time.Time{})
			s.endParking()
		case <-ctx.Done():
			return done()
		}
	}
	return true
}

// inGrace waits for the short while after the drain deadline until every
// delivery is resolved and, unless it is nil, ended is closed.
func (s *session) inGrace(ended <-chan struct{}) bool {
	ctx, cancel := context.WithTimeout(context.Background(), cutGrace)
	defer cancel()
	return s.waitResolved(ctx) && (ended == nil || within(ctx, ended))
}

// endIntake lets receivers return. Whoever calls it waits for them.
func (s *session) endIntake() {
	s.closedIntake.Store(true)
	s.stopIntake()
	s.sub.intake.wake()
}

// lose marks the session as lost, once: handlers' contexts end, and nothing of it settles any more.
func (s *session) lose(err error) {
	s.lostOnce.Do(func() {
		s.lostErr = err
		s.over.Store(true)
		close(s.lost)
		cause := because(ErrSessionLost, err)
		s.cancel(cause)
		s.stopSettle(cause)
		s.endIntake()
	})
}

// abandon ends a lost session: what is held or waits to be settled is resolved
// with its error, and the consumer closes. Handlers that have not ended are
// resolved as they do.
func (s *session) abandon() error {
	s.waitReceivers()
	s.dropHolds(time.Time{})
	s.endParking()
	return s.close()
}

// close ends settlement and the consumer: what still waits for a settler is
// settled if that goes at once.
func (s *session) close() error {
	s.closing.Store(true)
	for _, d := range s.holds.close() {
		s.release(d)
	}
	for _, d := range s.parked.close() {
		s.giveUp(d)
	}
	s.leaveIntake()
	s.stage.close()
	if !returned(&s.settlers, cutGrace) {
		s.stopSettle(ErrSessionLost) // what has not settled by now is given up
		s.waitFor(&s.settlers, "Settle")
	}
	s.stopSettle(nil)
	s.idling.Stop()
	err := s.ask("Close", s.consumer.Close)
	s.cancel(ErrSessionLost)
	return err
}

// ask calls Stop or Close.
func (s *session) ask(name string, call func(context.Context) error) error {
	var asked sync.WaitGroup
	result := make(chan error, 1)
	asked.Go(func() {
		ctx, cancel := context.WithTimeout(context.Background(), closeTimeout)
		defer cancel()
		result <- call(ctx)
	})
	s.waitFor(&asked, name)
	select {
	case err := <-result:
		return err
	default:
		return fmt.Errorf("%s did not return in time", name)
	}
}

// waitReceivers waits for the receivers to end. Those that do not keep no room from the next session.
func (s *session) waitReceivers() {
	if !s.waitFor(&s.receivers, "Receive") {
		s.sub.intake.leave(&s.room)
	}
}

// waitFor waits for a source's calls to return, but not for ever: a source that
// breaks that rule of its contract must not hang the service. It reports whether they have.
func (s *session) waitFor(calls *sync.WaitGroup, name string) bool {
	if returned(calls, closeTimeout+cutGrace) { // one that keeps its deadline is in time
		return true
	}
	s.sub.logger.Error("source call did not return; abandoning it", "call", name)
	return false
}

// returned waits for calls and reports whether that came within the given time.
func returned(calls *sync.WaitGroup, most time.Duration) bool {
	done := make(chan struct{})
	go func() {
		calls.Wait()
		close(done)
	}()
	ctx, cancel := context.WithTimeout(context.Background(), most)
	defer cancel()
	return within(ctx, done)
}

// pause is the wait before try n+1 of something that failed n times.
func pause(base, most time.Duration, n int) time.Duration {
	return Backoff{Base: base, Max: most, Min: base / 2}.Delay(n)
}
