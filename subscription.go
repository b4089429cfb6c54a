package settle

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"

	"github.com/settlemq/settle/internal/hook"
	"github.com/settlemq/settle/internal/ops/symptom"
	"github.com/settlemq/settle/internal/util/ctxtime"
	"github.com/settlemq/settle/internal/util/outage"
)

// This file runs a subscription, and opens its sessions: at the start, and after a loss or a pause.

// Subscription is a handler registered on a source, with its workers and its current session. Its
// methods are safe for concurrent use and may be called at any time.
type Subscription struct {
	source  Source
	name    string
	place   Place
	server  Server
	isBatch bool // registered by HandleBatch
	options Options
	routes  hook.Routes // of the handler, before middleware wraps it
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
	retries  hook.RetryObserver[*Delivery] // nil outside an app
	logger   *slog.Logger
	failFast bool           // Runtime.FailFast
	values   hook.RunValues // of Run, for handlers and for calls into the source

	intake intake
	lanes  lanes
	// oldSessions were paused, and the subscription resumed while their handlers still ran. They
	// end in the background. Only the goroutine of run uses the slice.
	oldSessions  []*session
	workers      []*worker
	workerGroup  sync.WaitGroup
	draining     atomic.Bool // the drain has begun
	drainExpired atomic.Bool // the drain deadline has passed
	// unfinished counts the deliveries whose handler or settlement the drain cut short.
	unfinished atomic.Int64
	counts     [len(actionWords)]atomic.Int64 // settlements by action; index 0 counts final failures

	rejections rejectionLog
	history    retryHistory
	lostRuns   lostRuns
	survivals  survivals
	watch      symptom.Queue
	depthDue   time.Time // when watchSymptoms may read the backlog again
	depthCheck outage.Check

	deadLetterErr error // why the default dead-letter queue was left out at the start, or nil

	mu        sync.Mutex // guards options.DeadLetter and the fields below
	logged    map[string]bool
	gate      hook.Gate[*Delivery] // nil without Runtime.Control; set before the first session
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
	sub.routes = hook.RoutesOf(handler)
	if !isNil(source) {
		if replacing, ok := source.(interface{ JobRoutes() hook.Routes }); ok {
			sub.routes = replacing.JobRoutes()
		}
		// Cached, because a source may compute them.
		sub.name = source.Name()
		sub.place = source.Place()
		sub.options.DeadLetter, sub.options.noDeadLetter = o.DeadLetterFor(source)
		sub.options.defaultDeadLetter = o.DeadLetter == ""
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
	sub.retries = retryObserverAmong(observing)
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
	sub.registerJobLimits()
	err = sub.source.Check(sub.reg)
	for sub.leaveOutDefault(err) {
		err = sub.source.Check(sub.reg)
	}
	if err != nil {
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
	sub.survivals.noteLoss(time.Now())
	sub.setState(StateLost, nil, s.lostErr)
	sub.notify(Notice{Kind: NoticeLost, Err: s.lostErr}, true)
	sub.closeSession(s)
	if sub.failFast && isFatalConfigError(s.lostErr) {
		return s.lostErr
	}
	return nil
}

const (
	reopenBackoff    = 100 * time.Millisecond
	maxReopenBackoff = 500 * time.Millisecond // short, so that consuming resumes soon after an outage
	maxConfigBackoff = 10 * time.Second       // after a ConfigError
)

// open opens a session, retrying until ctx ends. At the start, and with FailFast, it returns a
// fatal ConfigError immediately.
func (sub *Subscription) open(ctx context.Context, starting bool) (*session, error) {
	began := time.Now()
	var previous error // the error of the previous attempt
	for failures := 0; ; {
		reg := sub.reg
		sink := &noticeSink{sub: sub}
		reg.Notify = sink.notify
		reg.Withdraw = (*Delivery).withdraw
		reg.AttemptLimit = sub.expectedAttemptLimit
		sub.offerFallback(&reg)
		c, err := openBounded(ctx, sub.source, reg)
		if err == nil {
			s := newSession(sub, c)
			sink.attach(s)
			if err = sub.checkSession(s); err == nil {
				opened := Notice{Kind: NoticeOpened}
				if starting {
					sub.logLeftOutDeadLetter()
				} else {
					opened.Delay = time.Since(began)
				}
				sub.setState(StateOpen, s, nil)
				sub.notify(opened, true)
				return s, nil
			}
			err = errors.Join(err, s.close())
		}
		if starting && sub.leaveOutDefault(err) {
			continue
		}
		if isFatalConfigError(err) && (starting || sub.failFast) {
			return nil, sub.explainJobLimit(err)
		}
		if previous != nil && deadlinePassed(ctx) && err.Error() != previous.Error() { // err may only be the timeout
			err = fmt.Errorf("%w; last attempt: %w", previous, err)
		}
		previous = err
		failures++
		if starting {
			sub.setState(StateOpening, nil, err)
		} else {
			sub.setState(StateLost, nil, err)
		}
		ctxtime.Sleep(ctx, sub.reportOpenFailure(ctx, err, failures, starting))
		if ctx.Err() != nil {
			return nil, fmt.Errorf("opening: %w", err)
		}
	}
}

// deadlinePassed reports whether the deadline of ctx has passed. A dial can time out just before
// ctx.Err() is set.
func deadlinePassed(ctx context.Context) bool {
	deadline, has := ctx.Deadline()
	return has && !time.Now().Before(deadline)
}

// reopen opens the next session. shortLived is the number of consecutive sessions that were lost
// soon after opening. It gives up without an error when ctx ends or pauseChanged is closed, and
// returns an error only with FailFast.
func (sub *Subscription) reopen(ctx context.Context, pauseChanged <-chan struct{}, shortLived int) (*session, error) {
	opening, cancel := cancelOnClose(ctx, pauseChanged)
	defer cancel()
	if shortLived > 0 { // the next session will probably fail too
		ctxtime.Sleep(opening, backoffDelay(reopenBackoff, maxBackoff, shortLived))
	}
	s, err := sub.open(opening, false)
	if opening.Err() != nil {
		return s, nil
	}
	return s, err
}

// reportOpenFailure reports a failed Open and returns the backoff before the next attempt. The loss
// of a session is already logged, so after the start only a ConfigError is logged.
func (sub *Subscription) reportOpenFailure(ctx context.Context, err error, failures int, starting bool) time.Duration {
	if errors.Is(ctx.Err(), context.Canceled) {
		return 0 // after a stop, there is no retry to announce
	}
	var config *ConfigError
	if !errors.As(err, &config) {
		sub.notify(Notice{Kind: NoticeReopening, Err: err}, failures == 1 && starting)
		return backoffDelay(reopenBackoff, maxReopenBackoff, failures)
	}
	sub.reportConfigError(Notice{Kind: NoticeFailed, Err: err}, config.Error())
	return backoffDelay(reopenBackoff, maxConfigBackoff, failures)
}

// reportConfigError reports that the server rejects the source's configuration. Observers get every
// notice. Each reason is logged at most once a minute.
func (sub *Subscription) reportConfigError(n Notice, reason string) {
	_, log := sub.rejections.add(reason, 1)
	sub.notify(n, log)
}

// checkSession returns a ConfigError if the traits of s conflict with the subscription's options.
func (sub *Subscription) checkSession(s *session) error {
	if err := cmp.Or(s.checkMaxCrashes(), sub.checkJobAttempts(s.traits)); err != nil {
		return err
	}
	if !s.traits.Whole || sub.lanes.key == nil || s.traits.MaxReceive == 1 {
		return sub.checkBackoff(s.traits)
	}
	return &ConfigError{
		Source: sub.name, Setting: "Lane",
		Reason: "the source settles a batch as a unit, so two deliveries of one lane in a batch would deadlock",
		Fix:    "remove Lane, or use Handle instead of HandleBatch",
	}
}

// isFatalConfigError reports whether err wraps a ConfigError without Transient.
func isFatalConfigError(err error) bool {
	switch e := err.(type) {
	case nil:
		return false
	case *ConfigError:
		return !e.Transient
	case interface{ Unwrap() error }:
		return isFatalConfigError(e.Unwrap())
	case interface{ Unwrap() []error }:
		return slices.ContainsFunc(e.Unwrap(), isFatalConfigError)
	default:
		return false
	}
}

// openBounded calls Open, and waits at most closeTimeout longer once ctx has ended, so that a stuck
// source cannot hang the process. A consumer that Open returns after that is closed.
func openBounded(ctx context.Context, source Source, r Registration) (Consumer, error) {
	type opened struct {
		c   Consumer
		err error
	}
	result := make(chan opened, 1)
	go func() {
		c, err := source.Open(ctx, r)
		result <- opened{c, err}
	}()
	select {
	case o := <-result:
		return o.c, o.err
	case <-ctx.Done():
	}
	timer := time.NewTimer(closeTimeout)
	defer timer.Stop()
	select {
	case o := <-result:
		return o.c, o.err
	case <-timer.C:
	}
	go func() {
		if o := <-result; o.err == nil {
			late, cancel := context.WithTimeout(hook.RunValuesOf(ctx), closeTimeout)
			defer cancel()
			_ = o.c.Close(late)
		}
	}()
	return nil, fmt.Errorf("Source.Open did not return: %w", ctx.Err())
}
