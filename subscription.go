package settle

import (
	"context"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"

	"github.com/settlemq/settle/internal/body"
	"github.com/settlemq/settle/internal/gate"
	"github.com/settlemq/settle/internal/typed"
)

// Subscription is a handler registered on a source, with its workers and its current session. Its
// methods are safe for concurrent use and may be called at any time.
type Subscription struct {
	source  Source
	name    string
	place   Place
	server  Server
	isBatch bool // registered by HandleBatch
	options Options
	routes  typed.Routes // of the handler, before middleware wraps it
	pause   pauseSwitch
	breaker breaker
	done    chan struct{} // closed when the subscription has ended
	limiter *rate.Limiter // nil without Options.Rate

	removal
	rt       *Runtime
	opened   chan struct{} // closed when the first session is open
	unlisted chan struct{} // closed when Remove has completed
	drainErr error         // the result of Remove; set before done is closed

	reg      Registration
	handler  Handler      // nil if batch is set
	batch    BatchHandler // nil if handler is set
	observer Observer
	logger   *slog.Logger
	failFast bool // Runtime.FailFast

	intake intake
	lanes  lanes
	// oldSessions were paused, and the subscription resumed while their handlers still ran. They
	// end in the background. Only the goroutine of run uses the slice.
	oldSessions  []*session
	workers      []*worker
	workerGroup  sync.WaitGroup
	drainExpired atomic.Bool // the drain deadline has passed
	// unfinished counts the deliveries whose handler or settlement the drain cut short.
	unfinished atomic.Int64
	counts     [len(actionWords)]atomic.Int64 // settlements by action; index 0 counts final failures

	rejections rejectionLog
	history    retryHistory

	mu        sync.Mutex // guards the fields below
	logged    map[string]bool
	gate      gate.Gate[*Delivery] // nil without Runtime.Control; set before the first session
	status    Status               // without the counts
	events    map[string]int64     // settlements by custom event name
	session   *session             // the open session, or nil
	upSince   time.Time            // when it became open or paused; zero while it is neither
	downSince time.Time            // when the last outage began; zero if it has never worked
}

// newSubscription stores the arguments of a Handle call until Run calls prepare.
func newSubscription(source Source, handler Handler, batch BatchHandler, o Options) *Subscription {
	sub := &Subscription{source: source, handler: handler, batch: batch, options: o, done: make(chan struct{}), logged: make(map[string]bool)}
	sub.removal = newRemoval()
	sub.opened = make(chan struct{})
	sub.unlisted = make(chan struct{})
	sub.routes = typed.RoutesOf(handler)
	if !isNil(source) {
		// Cached, because a source may compute them.
		sub.name = source.Name()
		sub.place = source.Place()
	}
	if known, ok := source.(ServerSource); ok && !isNil(source) {
		sub.server = known.Server()
	}
	sub.intake.init()
	sub.setState(StateOpening, nil, nil)
	return sub
}

// prepare readies the subscription for its first session.
func (sub *Subscription) prepare(observing []Observer, logger *slog.Logger, failFast bool) error {
	sub.logger = logger.With("source", sub.name)
	sub.failFast = failFast
	sub.observer = combineObservers(observing, sub.logger)
	if sub.options.DeadLetter == "" && body.IsDecoder(sub.handler) {
		sub.logger.Warn("no dead-letter queue: messages with invalid JSON will be dropped", "hint", deadLetterHint)
	}
	var err error
	setting := "Middleware"
	if sub.handler != nil {
		sub.handler, err = chain(sub.handler, sub.options.Middleware)
	} else {
		setting = "BatchMiddleware"
		sub.batch, err = chain(sub.batch, sub.options.BatchMiddleware)
	}
	if err != nil {
		return &ConfigError{Source: sub.name, Setting: setting, Reason: err.Error(), Fix: "always return a handler"}
	}
	sub.reg = sub.options.registration(sub.batch != nil, sub.logger)
	sub.reg.Done = sub.done
	if err := sub.source.Check(sub.reg); err != nil {
		return err
	}
	sub.lanes.key = sub.options.Lane
	sub.intake.lanes = &sub.lanes
	sub.breaker.Breaker = sub.options.Breaker
	sub.limiter = sub.options.Rate.limiter(sub.reg.Batch)
	for range sub.reg.Workers {
		sub.workers = append(sub.workers, &worker{sub: sub, buf: make([]*Delivery, sub.reg.Batch)})
	}
	return nil
}

// run serves s and the sessions that follow it until ctx ends, and then drains. It returns the
// number of unfinished deliveries. If the source fails permanently, run calls stop to shut the
// runtime down, and also returns the error.
func (sub *Subscription) run(ctx context.Context, stop func(), s *session, drain *drainClock) (unfinished int, failed error) {
	for _, w := range sub.workers {
		sub.intake.workers.unstarted = append(sub.intake.workers.unstarted, func() { sub.workerGroup.Go(w.start) })
	}
	shortLived := 0 // consecutive sessions that were lost soon after opening
	for failed == nil && ctx.Err() == nil {
		switch paused, pauseChanged := sub.pause.current(); {
		case paused && s != nil:
			if !sub.pauseSession(ctx, s, pauseChanged, drain) {
				return sub.drain(s, drain), nil
			}
			s = nil
		case paused:
			releaseAll(sub.takePrefetched())
			resumed, cancel := cancelOnClose(ctx, pauseChanged)
			if sub.waitQuiet(resumed) {
				sub.setState(StatePaused, nil, nil)
				sub.pause.markQuiet()
				<-resumed.Done()
			}
			cancel()
		case s == nil:
			s, failed = sub.reopen(ctx, pauseChanged, shortLived)
		default:
			s.start()
			select {
			case <-ctx.Done():
			case <-pauseChanged:
			case <-s.lost:
				shortLived++
				if time.Since(s.epoch) > maxBackoff {
					shortLived = 0
				}
				failed = sub.handleLoss(s)
				s = nil
			}
		}
	}
	if s != nil {
		return sub.drain(s, drain), nil
	}
	if failed != nil {
		sub.notify(Notice{Kind: NoticeFailed, Err: failed}, true)
		failed = fmt.Errorf("%s: %w", sub.name, failed)
		stop()
	}
	// Without a session, only the handlers and old sessions are left to wait for.
	return sub.drainWithoutSession(ctx, drain), failed
}

// markEnded records that the subscription has ended permanently. why is the error that ended it, or
// nil.
func (sub *Subscription) markEnded(why error) {
	sub.breaker.stop()
	if sub.gate != nil {
		sub.gate.Close()
	}
	sub.setState(StateEnded, nil, why)
	sub.pause.end()
	close(sub.done)
}

// handleLoss reports and closes a lost session. It returns an error only if FailFast forbids
// reopening.
func (sub *Subscription) handleLoss(s *session) error {
	sub.setState(StateLost, nil, s.lostErr)
	sub.notify(Notice{Kind: NoticeLost, Err: s.lostErr}, true)
	sub.closeSession(s)
	if sub.failFast && isFatalConfigError(s.lostErr) {
		return s.lostErr
	}
	return nil
}
