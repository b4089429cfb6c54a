package settle

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
)

// This file is what a subscription hears from its source and tells the observer
// and the log.

// ear hears what a source has to tell of one session: it is the Notify of one Open.
type ear struct {
	sub *Subscription

	mu      sync.Mutex // guards what follows
	session *session   // nil while Open has not returned
	lost    error      // told before there was a session
}

func (e *ear) attach(s *session) {
	e.mu.Lock()
	e.session = s
	lost := e.lost
	e.mu.Unlock()
	if lost != nil {
		s.lose(lost)
	}
}

func (e *ear) notify(n Notice) {
	switch {
	case n.Kind == NoticeLost:
		e.loseSession(because(ErrSessionLost, n.Err))
		return // the runtime tells of it
	case n.Kind == NoticeLeaseLost && n.Delivery != nil:
		n.Err = because(ErrLeaseLost, n.Err)
		n.Delivery.endContext(n.Err)
	case n.Kind == NoticeCancelled && n.Delivery != nil:
		n.Err = because(ErrCancelled, n.Err)
		if e.sub.batch == nil || e.sub.reg.Batch == 1 { // the context of a batch is that of the others, too
			n.Delivery.endContext(n.Err)
		}
		e.sub.notify(n, false) // the log has a line when it has ended
		return
	case n.Delivery != nil && (n.Kind == NoticeFailed || n.Kind == NoticeReceiveFailed || n.Kind == NoticeReceiving):
		if s := e.heardBy(); s != nil {
			s.sticks(n)
		}
		return // who tells has a log of its own
	case n.Kind == NoticeReceiving:
		if s := e.heardBy(); s != nil {
			s.receivesWell(s.starving.Ends())
		}
		return
	case n.Kind == NoticeFailed && n.Err != nil:
		if s := e.heardBy(); s != nil {
			s.ails(n.Err)
		}
		e.sub.refusedSetUp(n, n.Err.Error())
		return
	case n.Kind == NoticeRefused:
		e.sub.refused(n)
		return
	}
	e.sub.notify(n, true)
}

// heardBy returns the session; nil if it is not open yet.
func (e *ear) heardBy() *session {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.session
}

func (e *ear) loseSession(err error) {
	e.mu.Lock()
	s := e.session
	if s == nil {
		e.lost = err
	}
	e.mu.Unlock()
	if s != nil {
		s.lose(err)
	}
}

// because returns err as one that is of the given kind.
func because(kind, err error) error {
	switch {
	case err == nil:
		return kind
	case errors.Is(err, kind):
		return err
	default:
		return fmt.Errorf("%w: %w", kind, err)
	}
}

// guarded returns one observer for all; nil if there is none.
func guarded(all []Observer, logger *slog.Logger) Observer {
	each := make(observers, len(all))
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

// observers are told one after the other. The context that one returns is the next one's.
type observers []Observer

func (all observers) Received(ctx context.Context, d *Delivery) context.Context {
	for _, o := range all {
		if made := o.Received(ctx, d); made != nil { // nil where it panicked
			ctx = made
		}
	}
	return ctx
}

func (all observers) Settled(ctx context.Context, s Settled) {
	for _, o := range all {
		o.Settled(ctx, s)
	}
}

func (all observers) Noticed(n Notice) {
	for _, o := range all {
		o.Noticed(n)
	}
}

// maxOnce bounds what a subscription remembers to have logged.
const maxOnce = 100

// onceKey returns what a notice is logged once a subscription for, however
// often it is observed; empty: each time.
func onceKey(n Notice) string {
	switch {
	case n.Kind == NoticeDelayTooLong, n.Kind == NoticeHoldsFull:
		return n.Kind.String()
	case n.Kind == NoticeWeakened && n.Err != nil: // each session tells of it anew
		return n.Err.Error()
	default:
		return ""
	}
}

var noticeLevels = map[NoticeKind]slog.Level{
	NoticeOpened: slog.LevelInfo, NoticeUnblocked: slog.LevelInfo, NoticeDrained: slog.LevelInfo,
	NoticeReceiving: slog.LevelInfo,
	NoticeFailed:    slog.LevelError, NoticeRefused: slog.LevelError,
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
}

const deadLetterHint = "set Options.DeadLetter, unless the queue has its own dead-letter routing"

// notify tells the observer of n, and the log if loud says so.
func (sub *Subscription) notify(n Notice, loud bool) {
	n.Source, n.Place, n.Server = sub.name, sub.place, sub.server
	if sub.observer != nil {
		sub.observer.Noticed(n)
	}
	if !loud {
		return
	}
	if key := onceKey(n); key != "" && !sub.first(key) {
		return
	}
	level, ok := noticeLevels[n.Kind]
	var config *ConfigError
	switch {
	case errors.As(n.Err, &config) && n.Kind != NoticeWeakened:
		level = slog.LevelError // somebody has to do something
	case !ok:
		level = slog.LevelWarn
	}
	ctx, attrs := context.Background(), make([]slog.Attr, 0, 5)
	switch {
	case n.Delivery != nil:
		ctx, attrs = n.Delivery.observed(), n.Delivery.identify(attrs)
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

// identify appends what says which message a line is about. One without an ID is told from others by what else it has.
func (d *Delivery) identify(attrs []slog.Attr) []slog.Attr {
	attrs = append(attrs, slog.String("id", d.ID), slog.Int("attempt", d.Attempt))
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

// first reports whether something that is logged once has not been.
func (sub *Subscription) first(key string) bool {
	sub.mu.Lock()
	defer sub.mu.Unlock()
	if sub.logged[key] || len(sub.logged) >= maxOnce {
		return false
	}
	sub.logged[key] = true
	return true
}

// observeSettled tells the observer and the log how a delivery ended. The log gets the context that the observer made, in which a handler
// of slog finds the trace.
func (sub *Subscription) observeSettled(d *Delivery, err error) {
	if err == nil && d.work.verdict.Action == ActionAck && sub.observer == nil { // nobody is told
		return
	}
	v := d.work.verdict
	ctx := d.work.ctx // which nobody changes any more
	if ctx == nil {
		ctx = context.Background()
	}
	if sub.observer != nil {
		sub.observer.Settled(ctx, Settled{Source: sub.name, Delivery: d, Verdict: v, Duration: d.work.took, Err: err})
	}
	var level slog.Level
	var text, hint string
	switch {
	case err != nil && v.Action == ActionRelease:
		return // the broker has it again either way
	case errors.Is(err, ErrSessionLost), IsRefused(err): // which have lines of their own
		level, text = slog.LevelDebug, "message not settled: it will be redelivered"
	case err != nil:
		level, text = slog.LevelWarn, "message not settled: it will be redelivered"
	case v.Action == ActionDeadLetter && sub.reg.DeadLetter == "":
		level, text, hint = slog.LevelWarn, "message dropped: no dead-letter queue", deadLetterHint
	case v.Action == ActionDeadLetter:
		level, text = slog.LevelWarn, "message dead-lettered"
	case v.Action == ActionDrop && errors.Is(v.Cause, ErrCancelled):
		level, text = slog.LevelInfo, "message cancelled"
	case v.Action == ActionDrop && v.Cause != nil:
		level, text = slog.LevelInfo, "message dropped"
	case v.Action == ActionRetry && isFault(v.Cause):
		level, text = slog.LevelWarn, "message retried: handler panicked or returned an invalid outcome"
	case v.Action == ActionRetry && sub.reg.MaxAttempts == 0 && sub.first("no cap"):
		level, text = slog.LevelWarn, "message retried without an attempt limit"
		hint = "set Options.MaxAttempts, or a poison message may be retried indefinitely"
	case v.Action == ActionRetry:
		level, text = slog.LevelDebug, "message retried"
	case v.Action == ActionSnooze:
		level, text = slog.LevelDebug, "message snoozed"
	case v.Action == ActionEvent:
		level, text = slog.LevelDebug, "message completed by a custom event"
	default:
		return
	}
	if !sub.logger.Enabled(ctx, level) {
		return
	}
	attrs := append(d.identify(make([]slog.Attr, 0, 5)), slog.String("verdict", v.String()))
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

// isFault reports whether cause is a mistake in the program: a panic, or an
// outcome that was forgotten or is none.
func isFault(cause error) bool {
	var p *PanicError
	return errors.Is(cause, ErrNoOutcome) || errors.Is(cause, ErrNoEvent) || errors.As(cause, &p)
}
