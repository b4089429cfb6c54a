package settle

import (
	"context"
	"fmt"
	"time"
)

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
)

var noticeWords = [...]string{
	NoticeOpened: "opened", NoticeLost: "lost", NoticeReopening: "reopening", NoticeFailed: "failed",
	NoticeReceiveFailed: "receive failed", NoticeSettleFailed: "settle failed",
	NoticeBlocked: "blocked", NoticeUnblocked: "unblocked", NoticeLeaseLost: "lease lost",
	NoticeDelayTooLong: "delay too long", NoticeHoldsFull: "holds full", NoticeHoldsLost: "holds lost",
	NoticeWeakened: "weakened", NoticeDrained: "drained",
	NoticeRefused: "refused", NoticePaused: "paused", NoticeParkedFull: "parked full",
	NoticeCancelled: "cancelled", NoticeReceiving: "receives go well again", NoticeRemoved: "removed",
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
