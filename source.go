package settle

import (
	"context"
	"fmt"
	"log/slog"
	"time"
)

// Source is a place deliveries come from: a queue, a subscription, a table.
// Handlers are registered on one with [Runtime.Handle]. This file is for those
// who write sources; the suite in settletest holds one to every rule below.
type Source interface {
	// Name tells the source from others in logs and errors, such as
	// `rabbit: queue "orders"`.
	Name() string

	// Place is the same in parts, for labels of metrics. It does not change.
	Place() Place

	// Check returns what Open would refuse whatever the server says: a [*ConfigError], or several joined. It does no I/O. The runtime
	// calls it for all sources before it opens the first.
	Check(r Registration) error

	// Open starts one session for the registration. It refuses with a
	// [*ConfigError] what it cannot keep: that is final at Run's start, unless
	// MayPass is set, and tried again with growing pauses once a session was
	// open. Any other error names the source, says that the server is away and is tried again.
	// Everything it started is gone when it returns an error. It
	// returns promptly when ctx ends; ctx is not the session's.
	//
	// The runtime opens the next session of a registration when the last is closed; or when that is stopped, for a pause that
	// ended before its handlers did. It may open the same source for several registrations.
	Open(ctx context.Context, r Registration) (Consumer, error)
}

// Consumer is one open session. When it is lost the runtime closes it and opens
// another; a delivery belongs to the session that received it, for ever.
//
// Receive, Settle and Stop may be called at the same time; Close comes after
// every Receive and Settle has returned.
//
// Every answer of the server, to any call, is one of three. One place of a source
// decides which, and the error says it:
//
//   - Refused, a [*RefusedError]: the server answered about one message. A code that
//     the source does not know is this.
//   - Set-up, a [*ConfigError]: the answer would be the same for every message, such as
//     a missing right or table. Fix says what to do.
//   - Away, any other error: there was no answer, or one that says nothing about a
//     message, as of a server that starts, is read-only or overloaded, or of a deadlock.
//
// What is refused for one message never changes what becomes of another.
type Consumer interface {
	// Traits says what this session can do. It does not change.
	Traits() Traits

	// Receive waits for deliveries, fills buf from the start and returns how
	// many it wrote: at least one, unless it returns an error or ctx ends.
	// len(buf) is what the runtime can take now; a source that claims takes no
	// more than that. It is called by up to Traits.Receivers goroutines at
	// once. When ctx ends it returns at once what it has, possibly with
	// ctx.Err(); a delivery it returns in no buffer is given back at no cost
	// in attempts. Other calls may go on then, and more may follow. A count above zero may come with an error.
	//
	// Errors: one that wraps [ErrSessionLost] ends the session and the runtime
	// opens another, as does a [*ConfigError]; after any other the runtime
	// calls Receive again, with backoff, on the same session. A source that returns such errors tells [NoticeReceiving]
	// whenever it has looked and there was nothing, or the outage would seem to last until the next delivery.
	//
	// A message that the server refuses to hand out is no error of Receive. The source
	// steps over it, tells of it by a [NoticeRefused] with its ID and a [*RefusedError],
	// and tries it again with pauses that grow.
	Receive(ctx context.Context, buf []*Delivery) (int, error)

	// Settle makes each verdict true and sets each Err: nil if the database
	// committed or the broker was told. It is called by up to Traits.Settlers
	// goroutines at once, and never twice at once for one delivery.
	//
	// After these errors a delivery is over, and the runtime asks no more for it:
	//
	//   - [ErrLeaseLost] or [ErrSessionLost]: it is not this session's any more, and nothing
	//     was settled. The source has to know that: a statement that touched no row may
	//     have been refused.
	//   - [ErrCancelled]: somebody has taken the message out of its queue while it was in work. It is
	//     told as a drop, whatever the verdict was.
	//   - a [*RefusedError] with PutOff: the source cannot keep the message unsettled, so it
	//     gave it back, at no cost in attempts. It comes again after a pause that grows each time.
	//   - one that [Permanent] marks: it is left to the broker.
	//
	// After any other the delivery stays with the session, and the runtime asks again
	// later: with the same verdict, or with ActionRelease at the end. Pauses grow to seconds,
	// and to minutes for what is refused, which keeps no other message waiting.
	//
	// A verdict that is refused for what goes beside it is made with less: as much of a
	// Cause as fits, or none.
	//
	// Settle does not wait for what may never come, such as a blocked connection: it
	// sets an error and is asked again. It does not keep batch. ctx carries the deadline
	// of this call and outlives Run's.
	Settle(ctx context.Context, batch []Settlement)

	// Stop ends intake: no delivery is claimed or taken from the broker any
	// more, those that Receive never returned are given back, and Receive
	// returns. Deliveries in work still settle. It is called at most once, and
	// not on a lost session.
	Stop(ctx context.Context) error

	// Close ends the session and leaves nothing behind. What is unsettled is
	// the broker's again. It returns by ctx's end at the latest.
	Close(ctx context.Context) error
}

// Registration is what one Handle call asked for, defaults filled in. The
// source puts it on the broker or refuses it.
type Registration struct {
	Workers         int           // handlers that run at once; at least 1
	Prefetch        int           // deliveries in this process at once; at least 1
	DefaultPrefetch bool          // nobody chose the Prefetch: a source may take fewer where a crash costs each of them an attempt
	MaxAttempts     int           // the cap; 0: none
	DeadLetter      string        // where dead letters go; empty: nowhere
	Batch           int           // the most deliveries a handler takes at once; 1 for a Handler
	BatchWait       time.Duration // how long a batch waits to fill
	Timeout         time.Duration // of a handler; 0: none
	MaxParked       int           // deliveries kept unsettled, beside Prefetch and holds, because the server refuses them

	// Done is closed when the subscription has ended permanently. A pause or a reconnect does not close
	// it. It is nil outside a [Runtime].
	Done <-chan struct{}

	// Logger is never nil.
	Logger *slog.Logger
	// Notify takes what the source has to tell. It does not block and may be
	// called by any goroutine, Close included, until Close returns.
	// [NoticeLeaseLost] and [NoticeCancelled] end the context of the delivery's handler. A source may tell
	// [NoticeRefused] as often as it likes: the runtime passes each Reason on once a minute
	// at most, with a count. So it may [NoticeReceiving], which is passed on after a
	// [NoticeReceiveFailed] or [NoticeFailed] alone. What Settle returns it tells by itself. [NoticeLost]
	// ends the session, as a Receive that returns its Err does: while the
	// prefetch is full no Receive is under way that could tell. [NoticeFailed] says that an open session hands out nothing, for how the
	// server is set up, until a delivery or NoticeReceiving comes: so a source keeps handlers from work that it could not settle. With a
	// Delivery these three are about what handlers wait for before they begin, such as another server: then the log has nothing, and NoticeReceiving alone ends it.
	Notify func(Notice)
}

// Traits are what a session can do. The zero value is a source that knows the
// attempt and leaves delays to the runtime, with one receiver and one settler.
type Traits struct {
	// Receivers and Settlers are how many calls of Receive and of Settle may
	// run at once. 0 means 1.
	Receivers, Settlers int
	// MaxReceive and MaxSettle bound what one call is asked for. 0 means 512.
	MaxReceive, MaxSettle int
	// Gather is for a source whose Settle takes too little time for groups to form meanwhile. If the deliveries of one call came less than 1 ms apart on average,
	// the next call comes when so many are decided, or 5 ms later. It should be well below what the broker hands out unsettled. It does not hold with a Lane. 0: none wait.
	Gather int
	// Prefetch bounds the deliveries in work below what the registration asked
	// for; a source that claims for the free workers alone sets it to Workers
	// times Batch. 0: no bound.
	Prefetch int
	// Whole says that what one Receive returned goes to one worker and settles
	// in one Settle call: the rows of one transaction.
	Whole bool
	// Delay says who waits out a RetryAfter.
	Delay DelayPlace
	// LongestDelay is the delay at which, and over which, a message is retried
	// without it. 0: any delay can be kept. If the runtime waits, the time
	// since the delivery was received counts towards it.
	LongestDelay time.Duration
	// Paces says that a source with NoDelay takes a retry with a Verdict.Delay all the same, and keeps the message from its own consumers for
	// that time. The runtime asks for it where a message would come again and again without a pause; what holds a connection or a lock would
	// keep others waiting if the runtime held it.
	Paces bool
	// Ordered says that a message which is retried at once comes before those behind it, and one with a delay may not: a Breaker then asks for
	// no delay of its own.
	Ordered bool
	// MaxHeld is how many deliveries the runtime may hold beside those in work
	// before holds take the place of new deliveries. 0 means the prefetch.
	MaxHeld int
	// Held, if set, is told of each delivery that the runtime holds: its handler has ended, and it is settled later. It does not block.
	Held func(*Delivery)
	// UntilClose says that what the session was given, and has not settled, goes to no other consumer before Close, whatever Stop does. So
	// a pause does not wait for what the runtime holds: it gives that back at once, and closes the session.
	UntilClose bool
	// Stranded, if set, returns prefetched messages that the session cannot give back to the broker
	// without harm, for example because the broker would drop them. The runtime calls it after Stop,
	// whenever no delivery is in flight, and handles what it returns before it calls Close. It stops
	// asking when Stranded returns none, while the Breaker is open, and after half of the DrainTimeout.
	// Each delivery must be a new one, also for a message that was released before.
	Stranded func(ctx context.Context) []*Delivery
	// Events are the events of one's own that this session makes true, by name, see [Event]. Each function says what is
	// wrong with the arguments; it may be called by several goroutines at once. Nil: the source has no such thing, and never gets an
	// ActionEvent.
	Events map[string]func(Args) error
	// AttemptUnknown says that Delivery.Attempt is 0 on this source. A source
	// refuses a cap then.
	AttemptUnknown bool
}

// DelayPlace says who waits out a RetryAfter.
type DelayPlace uint8

// The places a delay can be waited out.
const (
	// DelayInProcess: the runtime holds the delivery unsettled, then asks for a plain retry.
	DelayInProcess DelayPlace = iota
	// DelayBySource: the source is asked for a retry with a delay at once.
	DelayBySource
	// NoDelay: the place cannot wait; the message is retried at once.
	NoDelay
)

// Action is what a settler does with one delivery.
type Action uint8

// The actions. Every source makes all of them true but for ActionEvent.
const (
	// ActionAck ends the message: processed.
	ActionAck Action = iota + 1
	// ActionDrop ends the message: not wanted.
	ActionDrop
	// ActionRetry brings the message back as its next attempt, after
	// Verdict.Delay if the source waits.
	ActionRetry
	// ActionDeadLetter moves the message to the registration's dead letter; the
	// original goes only when the copy is safe. Without a dead letter it is a
	// drop.
	ActionDeadLetter
	// ActionRelease gives the message back as if it had never been received, at
	// no cost in attempts if the broker allows that.
	ActionRelease
	// ActionEvent ends the message by an event of the service's own, Verdict.Event, which is one of Traits.Events.
	ActionEvent
)

var actionWords = [...]string{
	ActionAck: "ack", ActionDrop: "drop", ActionRetry: "retry", ActionDeadLetter: "dead-letter", ActionRelease: "release", ActionEvent: "event",
}

func (a Action) String() string {
	if int(a) < len(actionWords) && actionWords[a] != "" {
		return actionWords[a]
	}
	return fmt.Sprintf("action %d", uint8(a))
}

// Verdict is what the runtime asks of a settler, after the cap and the delay.
type Verdict struct {
	Action Action
	Delay  time.Duration // for ActionRetry if Traits.Delay is DelayBySource
	Cause  error         // why; may be nil
	Event  *NamedEvent   // for ActionEvent; else nil
}

// String returns the verdict as a word for logs and metrics: that of its action, or the name of its event.
func (v Verdict) String() string {
	if v.Event != nil {
		return v.Event.Name
	}
	return v.Action.String()
}

// Settlement is one delivery to settle and, afterwards, how that went.
type Settlement struct {
	Delivery *Delivery
	Verdict  Verdict
	Err      error // set by Settle
}
