package settle

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/util/ctxtime"
)

// TestChaos runs the runtime against a faulty broker and faulty handlers. The runtime must follow
// the contract in source.go, settle every message exactly once, and report each delivery once.
//
// Each round derives its broker, options and faults from a seed, and uses a fake clock. Rounds run
// for 3 s from seed 0, or for a minute from a random seed with SETTLE_TEST_ALL=1. SETTLE_CHAOS_SEED
// sets the seed of the first round. Goroutine scheduling is not deterministic, so reproducing a
// failure can take several tries.
func TestChaos(t *testing.T) {
	var first uint64
	most := 3 * time.Second
	if services.All() {
		first = rand.Uint64N(1_000_000_000)
		most = time.Minute
	}
	if text := os.Getenv("SETTLE_CHAOS_SEED"); text != "" {
		var err error
		first, err = strconv.ParseUint(text, 10, 64)
		require.NoError(t, err, "SETTLE_CHAOS_SEED")
	}
	rounds := 0
	for begin := time.Now(); time.Since(begin) < most && !t.Failed(); rounds++ {
		seed := first + uint64(rounds)
		synctest.Test(t, func(t *testing.T) { newChaosRound(seed).play(t) })
	}
	t.Logf("%d rounds, from seed %d", rounds, first)
}

// chaosRound is one broker and one set of options, used by one or more calls of Run.
type chaosRound struct {
	*model
	seed    uint64
	rng     *rand.Rand // used by play; the model has a separate generator
	options Options
	batch   bool
	inLane  map[string]int // running handlers per lane; guarded by the model's mu
}

func newChaosRound(seed uint64) *chaosRound {
	rng := rand.New(rand.NewPCG(seed, 1))
	r := &chaosRound{seed: seed, rng: rng, inLane: map[string]int{}}
	r.options = Options{
		Workers:     1 + rng.IntN(6),
		Prefetch:    oneOf(rng, 0, 8, 20),
		MaxAttempts: oneOf(rng, 0, 3, 30),
		DeadLetter:  "dead",
		Timeout:     oneOf(rng, 0, 50*time.Millisecond),
	}
	if r.batch = rng.IntN(2) == 0; r.batch {
		r.options.BatchSize = 1 + rng.IntN(6)
		r.options.BatchWait = oneOf(rng, 0, 20*time.Millisecond)
	}
	r.model = &model{
		traits: Traits{
			Receivers: 1 + rng.IntN(3), Settlers: 1 + rng.IntN(3),
			MaxReceive: oneOf(rng, 0, 1, 2, 5), MaxSettle: oneOf(rng, 0, 1, 3),
			Prefetch: oneOf(rng, 0, 0, 4, 9), MaxHeld: oneOf(rng, 0, 1, 3), Whole: rng.IntN(3) == 0,
			Delay: DelayPlace(rng.IntN(3)), LongestDelay: oneOf(rng, 0, 0, 300*time.Millisecond),
		},
		maxAttempts: r.options.MaxAttempts,
		losses:      oneOf(rng, 0, 0.003, 0.02),
		rng:         rand.New(rand.NewPCG(seed, 2)),
		total:       100 + rng.IntN(200),
		ended:       map[string]Action{},
		delivered:   map[*Delivery]*deliveryRecord{},
	}
	for i := range r.total {
		r.ready = append(r.ready, &modelMessage{id: strconv.Itoa(i)})
	}
	if rng.IntN(2) == 0 && !r.traits.Whole {
		r.options.Lane = func(d *Delivery) string {
			if lanePanics(d) && !r.faultsOff.Load() {
				panic("a lane that panics")
			}
			return laneOf(d)
		}
	}
	return r
}

func oneOf[T any](rng *rand.Rand, values ...T) T { return values[rng.IntN(len(values))] }

func laneOf(d *Delivery) string { return d.ID[len(d.ID)-1:] }

// play runs up to five runtimes on the broker in turn. The last one runs until every message has
// left the broker.
func (r *chaosRound) play(t *testing.T) {
	for run := 1; ; run++ {
		last := run == 5 || r.seed%2 == 0
		r.runOnce(last)
		time.Sleep(10 * time.Minute) // let the stuck handlers finish
		if last || len(r.violations()) > 0 {
			break
		}
	}
	broken := r.violations()
	if len(broken) == 0 {
		return
	}
	t.Errorf("try again: SETTLE_CHAOS_SEED=%d go test -race -run TestChaos .", r.seed)
	t.Errorf("traits %+v, options %+v, batch %v", r.traits, r.options, r.batch)
	for _, rule := range broken {
		t.Error(rule)
	}
}

func (r *chaosRound) violations() []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.broken
}

func (r *chaosRound) runOnce(last bool) {
	rt := &Runtime{
		Logger: discard, Observer: r.model, StartTimeout: time.Hour,
		DrainTimeout: oneOf(r.rng, time.Millisecond, 100*time.Millisecond, 3*time.Second),
	}
	if r.batch {
		rt.HandleBatch(r, r.handleBatch, r.options)
	} else {
		rt.Handle(r, r.handle, r.options)
	}
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	result := make(chan error, 1)
	go func() { result <- rt.Run(ctx) }()
	faulty := time.Duration(r.rng.IntN(2000)) * time.Millisecond
	if r.seed%2 == 0 {
		faulty *= 10 // this round has only one Run
	}
	time.Sleep(faulty)
	if last {
		r.faultsOff.Store(true)
		r.waitUntilAllEnded()
	}
	begin := time.Now()
	cancel()
	select {
	case <-result: // a DrainError is expected with stuck handlers
	case <-time.After(time.Hour):
		r.lockAndViolate("Run does not return")
	}
	if took := time.Since(begin); took > rt.DrainTimeout+4*time.Second {
		r.lockAndViolate("a drain of %v took %v", rt.DrainTimeout, took)
	}
	r.checkEnds()
}

func (r *chaosRound) lockAndViolate(format string, args ...any) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.violate(format, args...)
}

// waitUntilAllEnded waits until every message has left the broker. A message whose settlement
// failed permanently is redelivered only after its session ends, so that session is dropped.
func (r *chaosRound) waitUntilAllEnded() {
	for begin := time.Now(); ; time.Sleep(time.Second) {
		r.mu.Lock()
		left := r.total - len(r.ended)
		broken := len(r.broken) > 0
		if s := r.open; s != nil {
			for _, h := range s.out {
				if h.final {
					s.lose()
					break
				}
			}
		}
		stalled := time.Since(begin) > 3*time.Hour // longer than any hold
		if left > 0 && stalled {
			r.violate("no progress: %d of %d messages are left, %d of them ready", left, r.total, len(r.ready))
		}
		r.mu.Unlock()
		if left == 0 || broken || stalled {
			return
		}
	}
}

// handle is the Handler. It records its outcome for the model to check.
func (r *chaosRound) handle(ctx context.Context, d *Delivery) (o Outcome) {
	o = Outcome{kind: outcomePanic} // unless decide returns
	defer func() { r.recordOutcome(o, d) }()
	o = r.decide(ctx, d)
	return o
}

// handleBatch is the BatchHandler. Some batches fail as a whole.
func (r *chaosRound) handleBatch(ctx context.Context, ds []*Delivery) (all []Outcome) {
	defer func() {
		if len(all) < len(ds) {
			r.recordOutcome(Outcome{kind: outcomePanic}, ds...)
		}
	}()
	if len(ds) > r.options.BatchSize {
		r.lockAndViolate("a batch of %d, BatchSize is %d", len(ds), r.options.BatchSize)
	}
	for _, d := range ds {
		_ = d.Context().Err()
		all = append(all, r.handle(ctx, d))
	}
	if !r.faultsOff.Load() {
		switch ds[0].ID[0] {
		case '3':
			all = nil
			runtime.Goexit()
		case '4':
			all = nil
		}
	}
	return all
}

func (r *chaosRound) recordOutcome(o Outcome, ds ...*Delivery) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, d := range ds {
		if h := r.delivered[d]; h != nil { // nil if the handler outlived its Run
			h.outcome = o
			h.outcomeAt = time.Now()
		}
	}
}

// decide waits for a random time, and then returns a random outcome, panics or calls Goexit.
func (r *chaosRound) decide(ctx context.Context, d *Delivery) Outcome {
	r.mu.Lock()
	if r.options.Lane != nil {
		lane := laneOf(d)
		if r.inLane[lane]++; r.inLane[lane] > 1 {
			r.violate("%d concurrent handlers in lane %s", r.inLane[lane], lane)
		}
		defer func() {
			r.mu.Lock()
			r.inLane[lane]--
			r.mu.Unlock()
		}()
	}
	if r.maxAttempts > 0 && d.Attempt > r.maxAttempts {
		r.violate("a handler saw attempt %d of %d", d.Attempt, r.maxAttempts)
	}
	hangs := r.fault(0.01)
	waitRoll := r.model.rng.Float64()
	outcomeRoll := r.model.rng.Float64()
	wait := r.millis(40)
	r.mu.Unlock()

	switch {
	case hangs:
		time.Sleep(20 * time.Second)
	case waitRoll < 0.3:
		time.Sleep(wait) // ignores ctx
	case waitRoll < 0.65:
		ctxtime.Sleep(ctx, wait)
		if ctx.Err() != nil {
			return Retry(context.Cause(ctx))
		}
	}
	switch {
	case r.faultsOff.Load(), outcomeRoll < 0.6:
		return Ack()
	case outcomeRoll < 0.7:
		return Retry(errTest)
	case outcomeRoll < 0.8:
		return RetryAfter(3*wait, errTest)
	case outcomeRoll < 0.83:
		return RetryAfter(time.Hour, errTest)
	case outcomeRoll < 0.86:
		return DeadLetter(errTest)
	case outcomeRoll < 0.89:
		panic("a handler that panics")
	case outcomeRoll < 0.91 && !r.batch: // handleBatch injects Goexit for batches
		runtime.Goexit()
	case outcomeRoll < 0.94:
		return Outcome{}
	}
	return Drop(nil)
}

// model is a randomized broker that follows the contract in source.go and checks that the runtime
// does too. It loses sessions and leases, and fails or delays calls, far more often than a real
// broker would. It records each rule that the runtime violates.
type model struct {
	traits      Traits
	maxAttempts int         // Options.MaxAttempts
	losses      float64     // probability that a call loses the session
	faultsOff   atomic.Bool // set when fault injection ends, so that all messages can finish

	mu        sync.Mutex // guards the fields below, the sessions and the delivery records
	rng       *rand.Rand
	total     int // messages
	sessions  int // opened so far
	ready     []*modelMessage
	ended     map[string]Action             // how each message left the broker
	delivered map[*Delivery]*deliveryRecord // deliveries of the current Run
	open      *modelSession
	broken    []string // descriptions of the violated rules
}

type modelMessage struct {
	id       string
	attempts int
}

// deliveryRecord is the model's state for one delivery.
type deliveryRecord struct {
	message   *modelMessage
	session   *modelSession
	group     int // the Receive call that returned it
	leaseLost bool
	settling  bool
	final     bool // Settle has returned a final result
	outcome   Outcome
	outcomeAt time.Time // when its handler returned, or zero
	received  int       // calls of Observer.Received
	ends      int       // calls of Observer.Settled
}

// modelSession is one open session.
type modelSession struct {
	*model
	registration Registration
	number       int
	lost, closed bool
	stopped      bool
	lossReported bool      // Receive has returned the loss
	noticeSent   time.Time // when a NoticeLost was sent, or zero
	receiving    int
	settling     int
	groups       int
	out          map[*Delivery]*deliveryRecord // unsettled deliveries
	change       chan struct{}                 // closed to wake waiting Receive calls
}

// violate records a rule that the runtime broke. The caller holds mu.
func (m *model) violate(format string, args ...any) {
	if len(m.broken) < 10 {
		m.broken = append(m.broken, fmt.Sprintf(format, args...))
	}
}

// fault reports whether to inject a fault of the given probability. The caller holds mu.
func (m *model) fault(probability float64) bool {
	return !m.faultsOff.Load() && m.rng.Float64() < probability
}

func (m *model) millis(most int) time.Duration {
	return time.Duration(m.rng.IntN(most)) * time.Millisecond
}

func (m *model) Name() string             { return "model" }
func (m *model) Place() Place             { return Place{Broker: "model"} }
func (m *model) Check(Registration) error { return nil }

func (m *model) Open(_ context.Context, r Registration) (Consumer, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.open != nil {
		m.violate("a second session opened before the first was closed")
	}
	if m.fault(0.2) {
		return nil, errTest
	}
	m.sessions++
	m.open = &modelSession{model: m, registration: r, number: m.sessions, out: map[*Delivery]*deliveryRecord{}, change: make(chan struct{})}
	return m.open, nil
}

func (s *modelSession) Traits() Traits { return s.traits }

// changed wakes all waiting Receive calls. The caller holds mu.
func (s *modelSession) changed() {
	close(s.change)
	s.change = make(chan struct{})
}

// lose marks the session as lost. Half of the time, it also sends a NoticeLost within a few
// milliseconds. The caller holds mu.
func (s *modelSession) lose() {
	if s.lost || s.closed {
		return
	}
	s.lost = true
	if s.rng.IntN(2) == 0 {
		time.AfterFunc(s.millis(3), func() {
			s.mu.Lock()
			closed := s.closed
			s.noticeSent = time.Now()
			s.mu.Unlock()
			if !closed {
				s.registration.Notify(Notice{Kind: NoticeLost, Err: errTest})
			}
		})
	}
	s.requeue()
	s.changed()
}

// requeue makes the session's unsettled messages ready again. The caller holds mu.
func (s *modelSession) requeue() {
	for d, h := range s.out {
		delete(s.out, d)
		s.ready = append(s.ready, h.message)
	}
}

func (s *modelSession) Receive(ctx context.Context, buf []*Delivery) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.receiving++
	defer func() { s.receiving-- }()
	if s.receiving > max(1, s.traits.Receivers) {
		s.violate("%d concurrent Receive calls", s.receiving)
	}
	if s.closed {
		s.violate("a receive on a closed session")
	}
	if len(buf) == 0 {
		s.violate("Receive was called with an empty buffer")
	}
	for {
		if !s.lost && s.fault(s.losses) {
			s.lose()
		}
		switch {
		case s.lost:
			s.lossReported = true
			return 0, fmt.Errorf("cut off: %w", ErrSessionLost)
		case s.fault(0.02):
			return 0, errTest
		case ctx.Err() != nil || s.stopped:
			return 0, ctx.Err()
		case len(s.ready) > 0:
			return s.deliverReady(buf)
		}
		idle := time.Millisecond + s.millis(20) // wake up soon, for another chance of a fault
		if s.faultsOff.Load() {
			idle = time.Hour
		}
		change := s.change
		timer := time.NewTimer(idle)
		s.mu.Unlock()
		select {
		case <-ctx.Done():
		case <-change:
		case <-timer.C:
		}
		timer.Stop()
		s.mu.Lock()
	}
}

// deliverReady delivers a random number of the ready messages. The caller holds mu.
func (s *modelSession) deliverReady(buf []*Delivery) (int, error) {
	n := 1 + s.rng.IntN(min(len(buf), len(s.ready)))
	s.groups++
	for i, message := range s.ready[:n] {
		message.attempts++
		d := &Delivery{ID: message.id, Attempt: message.attempts}
		h := &deliveryRecord{message: message, session: s, group: s.groups}
		s.delivered[d] = h
		s.out[d] = h
		buf[i] = d
	}
	s.ready = s.ready[n:]
	if s.fault(0.05) && !s.traits.Whole {
		d := buf[s.rng.IntN(n)]
		time.AfterFunc(s.millis(20), func() { s.loseLease(d) })
	}
	switch {
	case s.fault(0.02):
		return n, errTest
	case s.fault(0.01):
		s.lose()
		s.lossReported = true
		return n, ErrSessionLost
	}
	return n, nil
}

func (s *modelSession) loseLease(d *Delivery) {
	s.mu.Lock()
	h := s.out[d]
	lost := h != nil && !h.final && !h.settling && !s.closed && !s.lost
	if lost {
		h.leaseLost = true
	}
	s.mu.Unlock()
	if lost {
		s.registration.Notify(Notice{Kind: NoticeLeaseLost, Delivery: d})
	}
}

func (s *modelSession) Settle(ctx context.Context, batch []Settlement) {
	s.mu.Lock()
	s.check(batch)
	var wait time.Duration
	if s.rng.Float64() < 0.3 {
		wait = s.millis(30)
	}
	s.mu.Unlock()
	if wait > 0 {
		ctxtime.Sleep(ctx, wait)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.settling--
	if s.fault(s.losses) {
		s.lose()
	}
	failing := s.fault(0.1)
	for i := range batch {
		b := &batch[i]
		if h := s.delivered[b.Delivery]; h != nil {
			h.settling = false
			b.Err = s.applyVerdict(b, h, failing)
			h.final = b.Err == nil || isOwnershipLost(b.Err) || IsPermanent(b.Err)
		}
	}
	s.changed()
}

// applyVerdict applies one verdict, or injects a failure. The caller holds mu.
func (s *modelSession) applyVerdict(b *Settlement, h *deliveryRecord, failing bool) error {
	message := h.message
	switch {
	case s.lost:
		return fmt.Errorf("cut off: %w", ErrSessionLost)
	case h.leaseLost, s.fault(0.02):
		delete(s.out, b.Delivery)
		s.ready = append(s.ready, message)
		return ErrLeaseLost
	case failing, s.fault(0.05):
		return errTest
	case s.fault(0.005):
		return Permanent(errTest) // the message stays unsettled until the session ends
	}
	delete(s.out, b.Delivery)
	switch action := b.Verdict.Action; action {
	case ActionAck, ActionDrop, ActionDeadLetter:
		if was, twice := s.ended[message.id]; twice {
			s.violate("%s is settled twice: %v, then %v", message.id, was, action)
		}
		s.ended[message.id] = action
	case ActionRelease:
		message.attempts--
		s.ready = append(s.ready, message)
	default:
		s.ready = append(s.ready, message)
	}
	return nil
}

func (s *modelSession) Stop(context.Context) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.stopped {
		s.violate("Stop is called twice")
	}
	// A notice of this very instant may have arrived after the runtime decided to call Stop.
	if s.lossReported || !s.noticeSent.IsZero() && s.noticeSent.Before(time.Now()) {
		s.violate("Stop was called on a session that had reported its loss")
	}
	s.stopped = true
	s.changed()
	return nil
}

func (s *modelSession) Close(context.Context) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.receiving > 0 || s.settling > 0 {
		s.violate("Close is called with %d receives and %d settles under way", s.receiving, s.settling)
	}
	if s.closed {
		s.violate("Close is called twice")
	}
	s.closed = true
	s.requeue()
	s.changed()
	s.open = nil // of the model
	return nil
}

// The methods below check each Settle call and each call of the observer.

// check verifies the arguments of a Settle call against the contract. The caller holds mu.
func (s *modelSession) check(batch []Settlement) {
	s.settling++
	if s.settling > max(1, s.traits.Settlers) {
		s.violate("%d concurrent Settle calls", s.settling)
	}
	if s.closed {
		s.violate("a settle on a closed session")
	}
	if most := s.traits.MaxSettle; most > 0 && !s.traits.Whole && len(batch) > most {
		s.violate("a settle of %d, MaxSettle is %d", len(batch), most)
	}
	inBatch := map[int]int{}
	for i := range batch {
		d := batch[i].Delivery
		h := s.delivered[d]
		switch {
		case h == nil:
			s.violate("%s is settled and was never handed out to this Run", d.ID)
			continue
		case h.session != s:
			s.violate("session %d is asked to settle %s of session %d", s.number, d.ID, h.session.number)
		case h.final:
			s.violate("%s is settled again after a final result", d.ID)
		case h.settling:
			s.violate("%s is in two concurrent Settle calls", d.ID)
		}
		h.settling = true
		inBatch[h.group]++
		s.checkVerdict(d, h, batch[i].Verdict)
	}
	if !s.traits.Whole || s.lost {
		return
	}
	out := map[int]int{}
	for _, h := range s.out {
		if !h.final {
			out[h.group]++
		}
	}
	for group, n := range inBatch {
		if out[group] != n {
			s.violate("of a whole group of %d, %d are settled", out[group], n)
		}
	}
}

var actionOf = map[outcomeKind]Action{
	outcomeAck: ActionAck, outcomeDrop: ActionDrop, outcomeDeadLetter: ActionDeadLetter, outcomeRetry: ActionRetry,
	outcomeRetryAfter: ActionRetry, outcomePanic: ActionRetry, outcomeNone: ActionRetry,
}

// checkVerdict verifies that a verdict matches the handler's outcome. The caller holds mu.
func (s *modelSession) checkVerdict(d *Delivery, h *deliveryRecord, v Verdict) {
	lastAttempt := s.maxAttempts > 0 && d.Attempt >= s.maxAttempts
	want := actionOf[h.outcome.kind]
	failure := ActionRetry
	if lastAttempt {
		failure = ActionDeadLetter
	}
	if s.stopped && v.Action == failure && errors.Is(v.Cause, ErrTimeout) {
		return // the handler ran past its timeout during the drain
	}
	switch {
	case v.Action == ActionRelease:
	case h.outcomeAt.IsZero():
		past := s.maxAttempts > 0 && d.Attempt > s.maxAttempts && v.Action == ActionDeadLetter
		lane := lanePanics(d) && (v.Action == ActionRetry || lastAttempt)
		if !past && !lane {
			s.violate("%s: %v, and no handler has ended", d.ID, v.Action)
		}
	case want == ActionRetry && lastAttempt:
		if v.Action != ActionDeadLetter {
			s.violate("%s: attempt %d of %d failed: %v", d.ID, d.Attempt, s.maxAttempts, v.Action)
		}
	case v.Action != want:
		s.violate("%s: the handler returned %v, but the verdict is %v", d.ID, h.outcome, v.Action)
	}
	if v.Action != ActionRetry || h.outcome.kind != outcomeRetryAfter || s.traits.LongestDelay > 0 {
		return
	}
	switch waited := time.Since(h.outcomeAt); {
	case s.traits.Delay == DelayBySource && v.Delay != h.outcome.delay:
		s.violate("%s: the handler returned %v, but the verdict's delay is %v", d.ID, h.outcome, v.Delay)
	case s.traits.Delay == DelayInProcess && !s.traits.Whole && waited < h.outcome.delay && !s.stopped:
		s.violate("%s: the handler returned %v, but the retry came after %v", d.ID, h.outcome, waited)
	}
}

// lanePanics reports whether the chaos test's Lane function panics for d.
func lanePanics(d *Delivery) bool { return strings.HasSuffix(d.ID, "9") }

// Received, Settled and Noticed implement Observer.

func (m *model) Received(ctx context.Context, d *Delivery) context.Context {
	m.mu.Lock()
	defer m.mu.Unlock()
	h := m.delivered[d]
	if h == nil {
		m.violate("%s is received after Run has returned", d.ID)
		return ctx
	}
	if h.received++; h.received > 1 {
		m.violate("%s is received twice", d.ID)
	}
	if h.ends > 0 {
		m.violate("%s is received after its end", d.ID)
	}
	return context.WithValue(ctx, contextKey{}, d)
}

func (m *model) Settled(ctx context.Context, s Settled) {
	m.mu.Lock()
	defer m.mu.Unlock()
	h := m.delivered[s.Delivery]
	if h == nil {
		m.violate("%s ends after Run has returned", s.Delivery.ID)
		return
	}
	h.ends++ // verified by checkEnds
	if s.Err == nil && !h.final {
		m.violate("%s is reported as settled, but the broker has not settled it", s.Delivery.ID)
	}
	if h.received > 0 && ctx.Value(contextKey{}) != s.Delivery {
		m.violate("%s: Settled received the context of another delivery", s.Delivery.ID)
	}
}

func (m *model) Noticed(Notice) {}

// checkEnds verifies, after Run has returned, that no session is open and that each delivery was
// reported exactly once. It then forgets the deliveries.
func (m *model) checkEnds() {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.open != nil {
		m.violate("session %d stays open", m.open.number)
		m.open = nil
	}
	for d, h := range m.delivered {
		if h.ends != 1 {
			m.violate("%s of session %d has %d ends (received %d times)", d.ID, h.session.number, h.ends, h.received)
		}
	}
	clear(m.delivered)
}
