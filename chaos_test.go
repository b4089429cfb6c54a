package settle

import (
	"context"
	"math/rand/v2"
	"os"
	"runtime"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/ctxtime"
	"github.com/settlemq/settle/internal/services"
)

// TestChaos runs the runtime against a faulty broker and faulty handlers. The runtime must follow
// the contract in source.go, settle every message exactly once, and report each delivery once.
//
// Each round derives its broker, options and faults from a seed, and uses a fake clock. Rounds run
// for 3 s, or for a minute with SETTLE_TEST_ALL=1. SETTLE_CHAOS_SEED sets the seed of the first
// round. Goroutine scheduling is not deterministic, so reproducing a failure can take several
// tries.
func TestChaos(t *testing.T) {
	first := rand.Uint64N(1_000_000_000)
	if text := os.Getenv("SETTLE_CHAOS_SEED"); text != "" {
		var err error
		first, err = strconv.ParseUint(text, 10, 64)
		require.NoError(t, err, "SETTLE_CHAOS_SEED")
	}
	most := 3 * time.Second
	if services.All() {
		most = time.Minute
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
