package settle

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"time"

	"github.com/settlemq/settle/internal/hook"
)

// This file reports a source's notices and all settlements to the observers and the log.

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
	switch {
	case errors.As(n.Err, new(*ConfigError)) && n.Kind != NoticeWeakened:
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
	if n.Kind == NoticeSuspect {
		attrs = append(attrs, slog.String("hint", "the message may be healthy; it is dead-lettered only if the crashes continue while it runs"))
	}
	text := cmp.Or(noticeMessages[n.Kind], n.Kind.String())
	if errors.Is(n.Err, ErrNoDeadLetter) {
		text = "message kept: no dead-letter queue"
	}
	sub.logger.LogAttrs(ctx, level, text, attrs...)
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

// retryObserverAmong returns the app's observer, or nil.
func retryObserverAmong(observers []Observer) hook.RetryObserver[*Delivery] {
	for _, o := range observers {
		if retries, ok := o.(hook.RetryObserver[*Delivery]); ok {
			return retries
		}
	}
	return nil
}

// observeRetry reports the verdict of d to the app if it is a retry. delay is how long d waits, if that
// is longer than the verdict's Delay.
func (sub *Subscription) observeRetry(d *Delivery, delay time.Duration) {
	if v := &d.state.verdict; sub.retries != nil && v.Action == ActionRetry {
		sub.retries.Retrying(d.observerContext(), d, v.Cause, max(v.Delay, delay))
	}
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
		sub.observer.Settled(ctx, Settled{Source: sub.name, Delivery: d, Verdict: v, Duration: d.state.duration, Err: err, Discarded: d.discards()})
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
	case v.Action == ActionDeadLetter && sub.reg.NoDeadLetter:
		level = slog.LevelWarn
		text = "message dropped: no dead-letter queue"
		hint = "NoDeadLetter is set; on RabbitMQ, the queue's dead-letter exchange still gets the message"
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
		if p, ok := errors.AsType[*PanicError](v.Cause); ok {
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
	return errors.Is(cause, ErrNoOutcome) || errors.Is(cause, ErrNoEvent) || errors.As(cause, new(*PanicError))
}
