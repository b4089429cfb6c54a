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
)

// Subscription is a handler registered on a source, with its workers and its current session. Its
// methods are safe for concurrent use and may be called at any time.
type Subscription struct {
	source  Source
	name    string
	place   Place
	server  Server
	isBatch bool // by HandleBatch
	options Options
	valve   valve
	breaker breaker
	done    chan struct{} // closed when the subscription has ended
	limiter *rate.Limiter // nil: Options.Rate is none

	reg      Registration
	handler  Handler      // one of handler
	batch    BatchHandler // and batch is nil
	observer Observer
	logger   *slog.Logger
	failFast bool // Runtime.FailFast

	intake  intake
	lanes   lanes
	former  []*session // that were resumed while their handlers ran, and end beside the next; run's own
	crew    []*worker
	workers sync.WaitGroup
	cut     atomic.Bool // the drain deadline has passed
	// unfinished counts the deliveries that were given back because their
	// handler or their settlement had not ended.
	unfinished atomic.Int64
	counts     [len(actionWords)]atomic.Int64 // of settlements, by action; at 0 those that failed for good

	refusals refusals
	recall   recall

	mu      sync.Mutex // guards what follows
	logged  map[string]bool
	gate    gate.Gate[*Delivery] // nil without Runtime.Control; set before the first session
	current Status               // but for its counts
	events  map[string]int64     // settlements by events of one's own
	session *session             // the one that is open; nil: none
	works   time.Time            // since when it is open or paused; zero: it is not
	away    time.Time            // since when it was not, the last time; zero: it never worked
}

// newSubscription keeps what a Handle call was given until Run prepares it.
func newSubscription(source Source, handler Handler, batch BatchHandler, o Options) *Subscription {
	sub := &Subscription{source: source, handler: handler, batch: batch, options: o, done: make(chan struct{}), logged: make(map[string]bool)}
	if !isNil(source) {
		sub.name, sub.place = source.Name(), source.Place() // once: they may be made at each call
	}
	if known, ok := source.(ServerSource); ok && !isNil(source) {
		sub.server = known.Server()
	}
	sub.intake.init()
	sub.comes(StateOpening, nil, nil)
	return sub
}

// prepare readies the subscription for its first session.
func (sub *Subscription) prepare(observing []Observer, logger *slog.Logger, failFast bool) error {
	sub.logger, sub.failFast = logger.With("source", sub.name), failFast
	sub.observer = guarded(observing, sub.logger)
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
	sub.lanes.key, sub.intake.lanes = sub.options.Lane, &sub.lanes
	sub.breaker.Breaker, sub.limiter = sub.options.Breaker, sub.options.Rate.limiter(sub.reg.Batch)
	for range sub.reg.Workers {
		sub.crew = append(sub.crew, &worker{sub: sub, into: make([]*Delivery, sub.reg.Batch)})
	}
	return nil
}

// run serves the first session and those that follow it until ctx ends, then
// drains. It returns how many deliveries were unfinished, and the error that ended the source for good: then it stops all others first.
func (sub *Subscription) run(ctx context.Context, stop func(), s *session, drain *drainClock) (unfinished int, failed error) {
	defer func() { sub.over(failed) }()
	for _, w := range sub.crew {
		sub.intake.workers.off = append(sub.intake.workers.off, func() { sub.workers.Go(w.begin) })
	}
	short := 0 // sessions that were lost as soon as they opened, one after the other
	for failed == nil && ctx.Err() == nil {
		switch shut, turned := sub.valve.look(); {
		case shut && s != nil:
			if !sub.rest(ctx, s, turned, drain) {
				return sub.drain(s, drain), nil
			}
			s = nil
		case shut:
			giveBack(sub.setAside())
			resumed, cancel := endingWith(ctx, turned)
			if sub.calm(resumed) {
				sub.comes(StatePaused, nil, nil)
				sub.valve.reached()
				<-resumed.Done()
			}
			cancel()
		case s == nil:
			s, failed = sub.reopen(ctx, turned, short)
		default:
			s.start()
			select {
			case <-ctx.Done():
			case <-turned:
			case <-s.lost:
				if short++; time.Since(s.epoch) > maxBackoff {
					short = 0
				}
				failed = sub.lost(s)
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
	// No session: what handlers still have is lost to us already.
	return sub.leave(ctx, drain), failed
}

// over says that nothing of it runs any more, nor will. why is the error that ended it; nil: none did.
func (sub *Subscription) over(why error) {
	sub.breaker.end()
	if sub.gate != nil {
		sub.gate.Close()
	}
	sub.comes(StateEnded, nil, why)
	sub.valve.end()
	close(sub.done)
}

// lost ends a lost session. It returns why the source is given up, by FailFast alone.
func (sub *Subscription) lost(s *session) error {
	sub.comes(StateLost, nil, s.lostErr)
	sub.notify(Notice{Kind: NoticeLost, Err: s.lostErr}, true)
	sub.end(s)
	if sub.failFast && isFinal(s.lostErr) {
		return s.lostErr
	}
	return nil
}
