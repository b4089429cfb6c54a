package settle

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"runtime/debug"
	"sync"
	"time"

	"github.com/settlemq/settle/internal/panics"
)

// This file reports a source's notices and all settlements to the observers and the log. It also
// recovers from panics in user code: in a handler, in the methods of a cause, or in an Observer.
// They must neither end the process nor be blamed on another message.

// Observer receives the runtime's events. Its methods are called concurrently on the runtime's
// goroutines. They must be fast, must not block, and must not call the runtime. A nil Observer has
// no overhead.
type Observer interface {
	// Received is called before the handler. It returns ctx or a context derived from it, which is
	// passed to the handler and later to Settled. In a batch, [Delivery.Context] returns it.
	Received(ctx context.Context, d *Delivery) context.Context
	// Settled is called once for each delivery, when its settlement has succeeded or finally
	// failed.
	Settled(ctx context.Context, s Settled)
	// Noticed is called for all other events.
	Noticed(n Notice)
}

// IdleObserver is an [Observer] that can be inactive. Run calls Idle once at start. If it returns
// true, the observer is never called.
type IdleObserver interface {
	Observer
	Idle() bool
}

// Settled describes how one delivery ended. It can be reported long after the handler returned, for
// example after a delay that was held in memory. Received is not called for a delivery that did not
// reach the handler.
type Settled struct {
	Source   string
	Delivery *Delivery
	Verdict  Verdict       // the settlement that was requested
	Duration time.Duration // the handler's run time; zero if it was not called
	Err      error         // why the settlement failed, or nil
}

// NoticeKind is the type of event that a [Notice] reports.
type NoticeKind uint8

// The kinds of notice.
const (
	// NoticeOpened reports a new session. Delay is the time since the previous session ended.
	NoticeOpened NoticeKind = iota + 1
	// NoticeLost reports that a session ended with Err.
	NoticeLost
	// NoticeReopening reports that opening failed with Err and will be retried.
	NoticeReopening
	// NoticeFailed reports that the server rejects the source's configuration. Err names the fix.
	// Opening is retried unless Runtime.FailFast is set.
	NoticeFailed
	// NoticeReceiveFailed reports that a receive failed with Err while the session stays open.
	NoticeReceiveFailed
	// NoticeSettleFailed reports that a settlement failed with Err and will be retried.
	NoticeSettleFailed
	// NoticeBlocked reports that the broker is blocking publishers.
	NoticeBlocked
	// NoticeUnblocked reports that the broker accepts messages again.
	NoticeUnblocked
	// NoticeLeaseLost reports that this consumer lost its lease on Delivery.
	NoticeLeaseLost
	// NoticeDelayTooLong reports that the queue cannot apply the Delay requested for Delivery.
	NoticeDelayTooLong
	// NoticeHoldsFull reports that receiving is paused because the limit on held deliveries is
	// reached. If only one partition is paused, Err names it.
	NoticeHoldsFull
	// NoticeHoldsLost reports that in-process delays ended early because their session ended.
	NoticeHoldsLost
	// NoticeWeakened reports that the backend provides a weaker guarantee than requested. Err has
	// the details.
	NoticeWeakened
	// NoticeDrained reports that receiving has stopped and all deliveries are settled or released.
	NoticeDrained
	// NoticeRefused reports that the server rejects messages, at most once per reason and minute.
	// Err is a *RefusedError, Delivery or ID identifies one message, and Count is the total so far.
	NoticeRefused
	// NoticePaused reports a pause by Subscription.Pause, by Runtime.Control or, if Err is set, by
	// Options.Breaker.
	NoticePaused
	// NoticeParkedFull reports that Options.MaxParked is reached. Further rejected deliveries count
	// as held.
	NoticeParkedFull
	// NoticeCancelled reports that Delivery was cancelled while in flight.
	NoticeCancelled
	// NoticeReceiving reports that an open session recovered from NoticeReceiveFailed or
	// NoticeFailed. Delay is the length of the outage.
	NoticeReceiving
	// NoticeRemoved reports that Subscription.Remove has drained the subscription. It is its last notice.
	NoticeRemoved
	// NoticeSuspect reports that the handler is about to get a Delivery that at least two crashes have
	// interrupted. See [Options].MaxCrashes.
	NoticeSuspect
)

var noticeWords = [...]string{
	NoticeOpened: "opened", NoticeLost: "lost", NoticeReopening: "reopening", NoticeFailed: "failed",
	NoticeReceiveFailed: "receive failed", NoticeSettleFailed: "settle failed",
	NoticeBlocked: "blocked", NoticeUnblocked: "unblocked", NoticeLeaseLost: "lease lost",
	NoticeDelayTooLong: "delay too long", NoticeHoldsFull: "holds full", NoticeHoldsLost: "holds lost",
	NoticeWeakened: "weakened", NoticeDrained: "drained",
	NoticeRefused: "refused", NoticePaused: "paused", NoticeParkedFull: "parked full",
	NoticeCancelled: "cancelled", NoticeReceiving: "receives go well again", NoticeRemoved: "removed",
	NoticeSuspect: "suspect",
}

func (k NoticeKind) String() string {
	if int(k) < len(noticeWords) && noticeWords[k] != "" {
		return noticeWords[k]
	}
	return fmt.Sprintf("notice %d", uint8(k))
}

// Notice is an event reported by a source or by the runtime.
type Notice struct {
	Kind     NoticeKind
	Source   string // set by the runtime, as is Place
	Place    Place
	Delivery *Delivery // the affected delivery, or nil
	ID       string    // the affected message, if there is no Delivery
	Count    int       // the number of occurrences; 0 means one
	Delay    time.Duration
	Err      error
	Server   Server // set by the runtime
}

// noticeSink receives the notices of one session, as the Registration.Notify of its Open call. It
// keeps a loss that is reported before Open returns.
type noticeSink struct {
	sub *Subscription

	mu        sync.Mutex // guards the fields below
	session   *session   // nil until Open returns
	earlyLoss error      // a loss reported before attach
}

func (e *noticeSink) attach(s *session) {
	e.mu.Lock()
	e.session = s
	lost := e.earlyLoss
	e.mu.Unlock()
	if lost != nil {
		s.lose(lost)
	}
}

func (e *noticeSink) notify(n Notice) {
	switch {
	case n.Kind == NoticeLost:
		e.loseSession(wrapAs(ErrSessionLost, n.Err))
		return // handleLoss reports it
	case n.Kind == NoticeLeaseLost && n.Delivery != nil:
		n.Err = wrapAs(ErrLeaseLost, n.Err)
		n.Delivery.endContext(n.Err)
	case n.Kind == NoticeCancelled && n.Delivery != nil:
		n.Err = wrapAs(ErrCancelled, n.Err)
		if e.sub.batch == nil || e.sub.reg.Batch == 1 { // do not cancel the rest of a batch
			n.Delivery.endContext(n.Err)
		}
		e.sub.notify(n, false) // observeSettled logs it later
		return
	case n.Delivery != nil && (n.Kind == NoticeFailed || n.Kind == NoticeReceiveFailed || n.Kind == NoticeReceiving):
		if s := e.currentSession(); s != nil {
			s.noteDependency(n)
		}
		return // the sender logs it
	case n.Kind == NoticeReceiving:
		if s := e.currentSession(); s != nil {
			s.endReceiveOutage(s.receiveOutage.Ends())
		}
		return
	case n.Kind == NoticeFailed && n.Err != nil:
		if s := e.currentSession(); s != nil {
			s.beginReceiveOutage(n.Err)
		}
		e.sub.reportConfigError(n, n.Err.Error())
		return
	case n.Kind == NoticeRefused:
		e.sub.watch.NoteError(n.Err)
		e.sub.reportRejection(n)
		return
	}
	e.sub.notify(n, true)
}

// currentSession returns the session, or nil if Open has not returned.
func (e *noticeSink) currentSession() *session {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.session
}

func (e *noticeSink) loseSession(err error) {
	e.mu.Lock()
	s := e.session
	if s == nil {
		e.earlyLoss = err
	}
	e.mu.Unlock()
	if s != nil {
		s.lose(err)
	}
}

// wrapAs returns an error that matches both kind and err. err may be nil.
func wrapAs(kind, err error) error {
	switch {
	case err == nil:
		return kind
	case errors.Is(err, kind):
		return err
	default:
		return fmt.Errorf("%w: %w", kind, err)
	}
}

// combineObservers guards each observer against panics and returns them as one, or nil if there are
// none.
func combineObservers(all []Observer, logger *slog.Logger) Observer {
	each := make(multiObserver, len(all))
	for i, o := range all {
		each[i] = newGuardedObserver(o, logger)
	}
	switch len(each) {
	case 0:
		return nil
	case 1:
		return each[0]
	default:
		return each
	}
}

// multiObserver calls observers in order. Each Received gets the context that the previous one
// returned.
type multiObserver []Observer

func (all multiObserver) Received(ctx context.Context, d *Delivery) context.Context {
	for _, o := range all {
		if made := o.Received(ctx, d); made != nil { // nil after a panic
			ctx = made
		}
	}
	return ctx
}

func (all multiObserver) Settled(ctx context.Context, s Settled) {
	for _, o := range all {
		o.Settled(ctx, s)
	}
}

func (all multiObserver) Noticed(n Notice) {
	for _, o := range all {
		o.Noticed(n)
	}
}

// maxOnceKeys limits the size of Subscription.logged.
const maxOnceKeys = 100

// onceKey returns the key of a notice that is logged once per subscription, or "" if it is logged
// every time. Observers get every notice.
func onceKey(n Notice) string {
	switch {
	case n.Err != nil && (n.Kind == NoticeWeakened || n.Kind == NoticeHoldsFull): // every new session repeats it
		return n.Err.Error()
	case n.Kind == NoticeDelayTooLong, n.Kind == NoticeHoldsFull:
		return n.Kind.String()
	default:
		return ""
	}
}

var noticeLevels = map[NoticeKind]slog.Level{
	NoticeOpened: slog.LevelInfo, NoticeUnblocked: slog.LevelInfo, NoticeDrained: slog.LevelInfo,
	NoticeReceiving: slog.LevelInfo, NoticeRemoved: slog.LevelInfo,
	NoticeFailed: slog.LevelError, NoticeRefused: slog.LevelError,
}

// noticeMessages are the log messages of the kinds whose String is not clear by itself.
var noticeMessages = map[NoticeKind]string{
	NoticeOpened:       "session opened",
	NoticeLost:         "session lost",
	NoticeReopening:    "reopening after an error",
	NoticeFailed:       "source failed: invalid configuration",
	NoticeBlocked:      "broker blocked",
	NoticeUnblocked:    "broker unblocked",
	NoticeDelayTooLong: "retry delay too long",
	NoticeHoldsFull:    "receiving paused: too many held messages",
	NoticeHoldsLost:    "retry delays ended early",
	NoticeWeakened:     "guarantee weakened",
	NoticeDrained:      "subscription drained",
	NoticeRefused:      "server rejected a message",
	NoticePaused:       "subscription paused",
	NoticeParkedFull:   "too many parked messages",
	NoticeReceiving:    "receiving recovered",
	NoticeRemoved:      "subscription removed",
	NoticeSuspect:      "handling a message suspected of crashing the process",
}

const deadLetterHint = "set Options.DeadLetter, unless the queue has its own dead-letter routing"

// notify passes n to the observer, and logs it if log is set.
func (sub *Subscription) notify(n Notice, log bool) {
	n.Source = sub.name
	n.Place = sub.place
	n.Server = sub.server
	if sub.observer != nil {
		sub.observer.Noticed(n)
	}
	if !log {
		return
	}
	if key := onceKey(n); key != "" && !sub.firstTime(key) {
		return
	}
	level, ok := noticeLevels[n.Kind]
	var config *ConfigError
	switch {
	case errors.As(n.Err, &config) && n.Kind != NoticeWeakened:
		level = slog.LevelError // an operator must act
	case !ok:
		level = slog.LevelWarn
	}
	ctx := context.Background()
	attrs := make([]slog.Attr, 0, 5)
	switch {
	case n.Delivery != nil:
		ctx = n.Delivery.observerContext()
		attrs = n.Delivery.appendLogAttrs(attrs)
	case n.ID != "":
		attrs = append(attrs, slog.String("id", n.ID))
	}
	if n.Count > 0 {
		attrs = append(attrs, slog.Int("count", n.Count))
	}
	switch {
	case n.Delay > 0 && (n.Kind == NoticeOpened || n.Kind == NoticeReceiving):
		attrs = append(attrs, slog.Duration("away", n.Delay))
	case n.Delay > 0:
		attrs = append(attrs, slog.Duration("delay", n.Delay))
	}
	if n.Err != nil {
		attrs = append(attrs, slog.Any("error", n.Err))
	}
	sub.logger.LogAttrs(ctx, level, cmp.Or(noticeMessages[n.Kind], n.Kind.String()), attrs...)
}

// appendLogAttrs appends the attributes that identify the message in a log. A message without an ID
// gets its other identifying fields.
func (d *Delivery) appendLogAttrs(attrs []slog.Attr) []slog.Attr {
	attrs = append(attrs, slog.String("id", d.ID), slog.Int("attempt", d.Attempt))
	if d.Crashes > 0 {
		attrs = append(attrs, slog.Int("crashes", d.Crashes))
	}
	if d.Type != "" {
		attrs = append(attrs, slog.String("type", d.Type))
	}
	if d.ID != "" {
		return attrs
	}
	if d.Key != "" {
		attrs = append(attrs, slog.String("key", d.Key))
	}
	if d.CorrelationID != "" {
		attrs = append(attrs, slog.String("correlation_id", d.CorrelationID))
	}
	if !d.Published.IsZero() {
		attrs = append(attrs, slog.Time("published", d.Published))
	}
	return attrs
}

// firstTime records key and reports whether it is new, for messages that are logged once.
func (sub *Subscription) firstTime(key string) bool {
	sub.mu.Lock()
	defer sub.mu.Unlock()
	if sub.logged[key] || len(sub.logged) >= maxOnceKeys {
		return false
	}
	sub.logged[key] = true
	return true
}

// observeSettled reports the final result of a delivery to the observer and the log. The log gets
// the observer's context, so that a slog handler can find the trace.
func (sub *Subscription) observeSettled(d *Delivery, err error) {
	if err == nil && d.state.verdict.Action == ActionAck && sub.observer == nil { // an ack is not logged
		return
	}
	v := d.state.verdict
	ctx := d.state.observerCtx // no longer written, so no lock is needed
	if ctx == nil {
		ctx = context.Background()
	}
	if sub.observer != nil {
		sub.observer.Settled(ctx, Settled{Source: sub.name, Delivery: d, Verdict: v, Duration: d.state.duration, Err: err})
	}
	var level slog.Level
	var text, hint string
	switch {
	case err != nil && v.Action == ActionRelease:
		return // the broker redelivers it either way
	case errors.Is(err, ErrSessionLost), IsRefused(err): // the loss or rejection is logged separately
		level = slog.LevelDebug
		text = "message not settled: it will be redelivered"
	case err != nil:
		level = slog.LevelWarn
		text = "message not settled: it will be redelivered"
	case v.Action == ActionDeadLetter && sub.reg.DeadLetter == "":
		level = slog.LevelWarn
		text = "message dropped: no dead-letter queue"
		hint = deadLetterHint
	case v.Action == ActionDeadLetter:
		level = slog.LevelWarn
		text = "message dead-lettered"
	case v.Action == ActionDrop && errors.Is(v.Cause, ErrCancelled):
		level = slog.LevelInfo
		text = "message cancelled"
	case v.Action == ActionDrop && v.Cause != nil:
		level = slog.LevelInfo
		text = "message dropped"
	case v.Action == ActionRetry && isFault(v.Cause):
		level = slog.LevelWarn
		text = "message retried: handler panicked or returned an invalid outcome"
	case v.Action == ActionRetry && sub.reg.MaxAttempts == 0 && sub.firstTime("no cap"):
		level = slog.LevelWarn
		text = "message retried without an attempt limit"
		hint = "set Options.MaxAttempts, or a poison message may be retried indefinitely"
	case v.Action == ActionRetry:
		level = slog.LevelDebug
		text = "message retried"
	case v.Action == ActionSnooze:
		level = slog.LevelDebug
		text = "message snoozed"
	case v.Action == ActionEvent:
		level = slog.LevelDebug
		text = "message completed by a custom event"
	default:
		return
	}
	if !sub.logger.Enabled(ctx, level) {
		return
	}
	attrs := append(d.appendLogAttrs(make([]slog.Attr, 0, 5)), slog.String("verdict", v.String()))
	if v.Cause != nil {
		attrs = append(attrs, slog.Any("cause", v.Cause))
		var p *PanicError
		if errors.As(v.Cause, &p) {
			attrs = append(attrs, slog.String("stack", string(p.Stack)))
		}
	}
	if err != nil {
		attrs = append(attrs, slog.Any("error", err))
	}
	if hint != "" {
		attrs = append(attrs, slog.String("hint", hint))
	}
	sub.logger.LogAttrs(ctx, level, text, attrs...)
}

// isFault reports whether cause is a bug in the handler: a panic, or a missing or invalid outcome.
func isFault(cause error) bool {
	var p *PanicError
	return errors.Is(cause, ErrNoOutcome) || errors.Is(cause, ErrNoEvent) || errors.As(cause, &p)
}

// guard runs call and passes a panic to onPanic. If call ends the goroutine with runtime.Goexit,
// onPanic runs and guard does not return.
func guard(call func(), onPanic func(*PanicError)) {
	returned := false
	defer func() {
		if returned {
			return
		}
		v := recover()
		p := &PanicError{Stack: debug.Stack(), Goexit: v == nil}
		defer onPanic(p) // also if a method of v calls Goexit
		if v != nil {
			p.Value = fmt.Sprintf("a value of type %T whose methods panic or call runtime.Goexit", v)
			if safeToFormat(v) {
				p.Value = v
			}
		}
	}()
	call()
	returned = true
}

// maxCauseDepth limits the length of a cause's chain of wrapped errors.
const maxCauseDepth = 1000

// probeCause calls every method of cause that the runtime, a source or a logger may call later:
// Error, and the methods that errors.Is and errors.As use. A panic then counts against the handler.
func probeCause(cause error, depth int) {
	if depth == 0 {
		_ = cause.Error()
	}
	if depth > maxCauseDepth {
		panic(fmt.Sprintf("settle: a cause of type %T wraps more than %d errors", cause, maxCauseDepth))
	}
	if e, ok := cause.(interface{ Is(error) bool }); ok {
		e.Is(ErrNoOutcome)
	}
	if e, ok := cause.(interface{ As(any) bool }); ok {
		var p *PanicError
		e.As(&p)
	}
	switch e := cause.(type) {
	case interface{ Unwrap() error }:
		if below := e.Unwrap(); below != nil {
			probeCause(below, depth+1)
		}
	case interface{ Unwrap() []error }:
		for _, below := range e.Unwrap() {
			if below != nil {
				probeCause(below, depth+1)
			}
		}
	}
}

// safeToFormat reports whether a settler or a logger can call the methods of a panic value.
func safeToFormat(v any) (ok bool) {
	defer func() { _ = recover() }()
	if err, isErr := v.(error); isErr {
		probeCause(err, 0)
	} else {
		_ = fmt.Sprint(v)
	}
	return true
}

// guardedObserver wraps a user's Observer. A panic is logged once per method and does not affect
// any delivery.
type guardedObserver struct {
	Observer
	panics.Watcher
}

func newGuardedObserver(o Observer, logger *slog.Logger) *guardedObserver {
	return &guardedObserver{Observer: o, Watcher: panics.Watcher{Name: "Observer", Logger: logger}}
}

func (o *guardedObserver) Received(ctx context.Context, d *Delivery) context.Context {
	defer o.Caught("Received")
	return o.Observer.Received(ctx, d)
}

func (o *guardedObserver) Settled(ctx context.Context, s Settled) {
	defer o.Caught("Settled")
	o.Observer.Settled(ctx, s)
}

func (o *guardedObserver) Noticed(n Notice) {
	defer o.Caught("Noticed")
	o.Observer.Noticed(n)
}

// idle reports whether the observer is an inactive [IdleObserver]. An observer whose Idle panics
// counts as active.
func (o *guardedObserver) idle() (idle bool) {
	defer o.Caught("Idle")
	asked, ok := o.Observer.(IdleObserver)
	return ok && asked.Idle()
}
