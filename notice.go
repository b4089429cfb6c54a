package settle

import (
	"fmt"
	"sync"
	"time"
)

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
		e.sub.noteLostRun(n.Delivery)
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
