package settle

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"reflect"
	"slices"
	"strings"
	"time"
)

// Source is a queue, subscription or table that delivers messages. Register a handler on one with
// [Runtime.Handle]. Implement Source to add a backend. Package settletest has a guide and the
// contract test suite.
type Source interface {
	// Name identifies the source in logs and errors, such as `rabbit: queue "orders"`.
	Name() string

	// Place returns the backend and queue name, for metric labels. It must not change.
	Place() Place

	// Check validates the registration without I/O. It returns a [*ConfigError], or several joined.
	// The runtime checks all sources before it opens the first.
	Check(r Registration) error

	// Open starts one session for the registration.
	//
	// A [*ConfigError] means that the source cannot work with these settings. It fails the start of
	// Run unless Transient is set; after a session has been open, it is retried with backoff. Any
	// other error must name the source, means that the server is unavailable, and is retried.
	//
	// Open must return promptly when ctx ends and leave nothing running after an error. The session
	// outlives ctx.
	//
	// The runtime opens a registration's next session after the previous one has closed. If a pause
	// is resumed while handlers still run, the previous session may only be stopped. One source may
	// be opened for several registrations.
	Open(ctx context.Context, r Registration) (Consumer, error)
}

// Consumer is one open session of a [Source]. When a session is lost, the runtime closes it and
// opens another. Only the session that received a delivery can settle it.
//
// Receive, Settle and Stop may be called concurrently. Close is called after every Receive and
// Settle has returned.
//
// If the broker leases messages, the session must renew the lease of every unsettled delivery until
// Close, also after Stop.
//
// A source classifies each server error as one of three kinds:
//
//   - [*RefusedError]: the server rejected one message. Unknown error codes belong here.
//   - [*ConfigError]: every message would fail, for example because a permission or table is
//     missing.
//   - Any other error: the server is unavailable. It did not answer, or it is starting, read-only,
//     overloaded or reported a deadlock.
//
// The rejection of one message must not affect any other.
type Consumer interface {
	// Traits returns the session's capabilities. They must not change.
	Traits() Traits

	// Receive waits for deliveries, writes them to the start of buf and returns their number. It
	// returns at least one unless it fails or ctx ends, and it may return deliveries together with
	// an error. A source that claims messages must claim at most len(buf). Up to Traits.Receivers
	// calls run concurrently.
	//
	// When ctx ends, Receive returns immediately with the deliveries it has, possibly with
	// ctx.Err(). The session stays usable. A message that Receive never returns must not lose an
	// attempt.
	//
	// An error that wraps [ErrSessionLost], or a [*ConfigError], ends the session. After any other
	// error the runtime calls Receive again with backoff. A source that returns such errors must
	// send [NoticeReceiving] after each empty poll, so that the runtime sees the outage end.
	//
	// If the server will not deliver one message, Receive does not fail. The source skips the
	// message, sends [NoticeRefused] with its ID and a [*RefusedError], and retries it with
	// backoff.
	Receive(ctx context.Context, buf []*Delivery) (int, error)

	// Settle applies each verdict and sets each Err, to nil if the database committed or the broker
	// was notified. A source that commits offsets may set nil before its next commit, so a lost session
	// can undo the verdict; it must bound such verdicts, and commit them in Close. Up to
	// Traits.Settlers calls run concurrently, never two for one delivery.
	//
	// These errors are final for a delivery:
	//
	//   - [ErrLeaseLost] or [ErrSessionLost]: the session no longer owns it. The source must be
	//     certain of that, since a statement that changed no row may have been rejected. After a
	//     connection failure, the broker may or may not have applied the verdict.
	//   - [ErrCancelled]: the message was removed while in flight. It is reported as a drop.
	//   - A [*RefusedError] with PutOff: the source could not keep it unsettled and deferred it
	//     without spending an attempt. The deferral grows each time.
	//   - An error marked with [Permanent]: the delivery is left to the broker.
	//
	// After any other error the session keeps the delivery, and the runtime retries the verdict
	// with backoff, or releases the delivery at shutdown. The backoff grows to seconds. For a
	// rejected message it grows to minutes and blocks no other message.
	//
	// If the server rejects a verdict because of its Cause, Settle applies it with a shorter Cause
	// or none. Settle must not wait indefinitely, for example on a blocked connection, and must not
	// retain batch. ctx has the deadline of this call and outlives the context of Run.
	Settle(ctx context.Context, batch []Settlement)

	// Stop ends receiving. Receive returns, and messages that it has not returned go back to the
	// broker. Deliveries in flight can still be settled. Stop is called at most once, and not
	// after the runtime has learned that the session is lost. A loss can coincide with the call.
	//
	// A source that promises order may keep these messages, and those released after Stop, until
	// Close. It then sets Traits.UntilClose.
	Stop(ctx context.Context) error

	// Close ends the session and frees its resources. Unsettled deliveries go back to the broker.
	// Close must return when ctx ends.
	Close(ctx context.Context) error
}

// Registration holds the options of one Handle call, with defaults applied. A source must implement
// them or return a [*ConfigError].
type Registration struct {
	Workers         int           // concurrent handlers; at least 1
	Prefetch        int           // maximum deliveries in flight; at least 1
	DefaultPrefetch bool          // Prefetch is the default, so the source may adjust it
	MaxAttempts     int           // the highest attempt limit of any message; 0 if some have none
	JobAttempts     int           // the highest job.MaxAttempts of the handler's router at the start; 0 means none
	DeadLetter      string        // the dead-letter queue; empty means none
	NoDeadLetter    bool          // the program chose [NoDeadLetter]; DeadLetter is then empty
	Batch           int           // maximum batch size; 1 for a Handler
	BatchWait       time.Duration // how long a batch waits to fill
	Timeout         time.Duration // the handler timeout; 0 means none
	JobTimeout      time.Duration // the longest job.Timeout of the handler's router at the start; 0 means none
	MaxParked       int           // maximum parked deliveries, in addition to Prefetch
	Backoff         Backoff       // Options.Backoff, which the runtime applies; zero if it is unset
	MaxCrashes      int           // the crash limit; 0 means none; see Traits.StoreCrashes
	Lanes           bool          // Options.Lane is set, so the handlers rely on the order of delivery

	// FallbackDeadLetter names the queue for dead letters that have no other destination; see
	// [FallbackDeadLetterSource]. The session creates it when it settles the first of them. It is set only in
	// Open, and never together with DeadLetter or NoDeadLetter.
	FallbackDeadLetter string
	// FallbackExists is set with FallbackDeadLetter. The session calls it when it has found or created that
	// queue, so that tools show the dead letters. It does not block.
	FallbackExists func()

	// Done is closed when the subscription has ended permanently. A pause or a reconnect does not close
	// it. It is nil outside a [Runtime].
	Done <-chan struct{}

	// Logger is never nil.
	Logger *slog.Logger
	// Notify reports a notice to the runtime. It does not block, and any goroutine may call it
	// until Close returns. Errors that Settle returns need no notice. Some kinds have an effect:
	//
	//   - [NoticeLeaseLost] and [NoticeCancelled] cancel the context of the delivery's handler.
	//   - [NoticeLost] ends the session. Send it when the session is lost, because no Receive runs
	//     while the prefetch is full.
	//   - [NoticeFailed] marks an open session as unable to deliver because of the server's
	//     configuration, until a delivery or NoticeReceiving follows.
	//   - [NoticeRefused] may be sent freely. The runtime forwards each Reason at most once a
	//     minute, with a count.
	//   - [NoticeReceiving] may be sent freely. It is forwarded only after [NoticeReceiveFailed] or
	//     NoticeFailed.
	//
	// With a Delivery, NoticeReceiveFailed, NoticeFailed and NoticeReceiving describe a dependency
	// that handlers wait for before they start, such as another server. These are not logged, and
	// only NoticeReceiving clears the failure.
	Notify func(Notice)

	// Withdraw takes back a delivery whose handler has not started, for example because its partition
	// moves to another consumer. If it returns true, the delivery never reaches the handler, and the
	// source may give the message away immediately. The runtime still passes the delivery to Settle
	// later, and the source must then ignore its verdict. To keep the order of messages, withdraw the
	// newest delivery first.
	//
	// Withdraw does not block and calls no other code. It is nil outside a [Runtime].
	Withdraw func(*Delivery) bool

	// AttemptLimit returns the attempt limit of a delivery: its own, its job type's or Options.MaxAttempts.
	// known is false if the handler's router lacks the type. It does not block. It is nil outside a [Runtime].
	AttemptLimit func(*Delivery) (limit int, known bool)
}

// Traits are the capabilities of a session. The zero value describes a source with one receiver and
// one settler that counts attempts and leaves delays to the runtime.
//
// Three independent traits describe the order of messages:
//
//	Trait       The source declares that         The runtime then
//	----------  -------------------------------  ------------------------------------------
//	Ordered     an immediate retry keeps its     adds no delay to the retry that opens a
//	            position in the queue            Breaker
//	Sequential  it delivers in order, to one     with one worker, lets a message wait for a
//	            consumer at a time               shared limit instead of deferring it
//	UntilClose  its unsettled messages reach no  ends in-process delays early on a pause,
//	            other consumer before Close      and closes the session
//
// For example, a FIFO queue table is Ordered. A RabbitMQ queue with a single active consumer is
// Sequential and UntilClose. A Shared subscription on Pulsar is only UntilClose.
type Traits struct {
	// Concurrency and batching.

	// Receivers and Settlers limit concurrent calls of Receive and Settle. Zero means 1.
	Receivers, Settlers int
	// MaxReceive and MaxSettle limit the deliveries per call. Zero means 512.
	MaxReceive, MaxSettle int
	// Gather batches settlements for a source whose Settle is too fast for batches to form. While
	// deliveries finish less than 1 ms apart on average, the next call waits for this many, or for
	// 5 ms. Keep it well below the broker's prefetch. It is ignored with Options.Lane. Zero
	// disables it.
	Gather int
	// Prefetch lowers the registration's limit on deliveries in flight. A source that claims only
	// for idle workers sets it to Workers times Batch. Zero keeps the limit.
	Prefetch int

	// Transactions.

	// Whole sends the deliveries of one Receive to one worker and to one Settle call, as the rows
	// of one transaction require.
	Whole bool
	// Transactional means that Settle ends the handler's transaction: an ack or an event commits it.
	// A permit of a shared concurrency limit is then held until the delivery is settled.
	Transactional bool
	// BlocksWriters means that a delivery holds its database's write lock from Receive until Settle.
	// It then never waits for a shared limit, but is deferred.
	BlocksWriters bool

	// Delays.

	// Delay selects where a RetryAfter or a Snooze waits.
	Delay DelayPlace
	// LongestDelay is the shortest delay that is too long for one step. The runtime splits such a delay,
	// so the source must store Verdict.Due. For DelayInProcess it includes the time since the delivery was
	// received. Zero means no limit.
	LongestDelay time.Duration
	// LongHolds means that retries may wait in the process for hours: their attempt counts survive a
	// restart, and thousands of them do not stop the queue. Without it, a source with DelayInProcess
	// rejects the default Backoff of [JobOptions].
	LongHolds bool
	// Paces means that a source with NoDelay still accepts a Verdict.Delay and hides the message
	// from its own consumers for that time. The runtime uses it to delay a message without holding
	// a connection or a lock.
	Paces bool
	// Snoozes means that Settle accepts [ActionSnooze]. Otherwise the runtime holds a snoozed
	// delivery in memory and then requests ActionRelease.
	Snoozes bool
	// MaxHeld is how many deliveries may wait in the process before they reduce the prefetch. Zero
	// means the prefetch.
	MaxHeld int
	// Held, if set, is called for each delivery whose handler has returned and whose settlement is
	// postponed. It must not block.
	Held func(*Delivery)

	// Order and stopping.

	// Ordered is defined in the table above. A delayed retry may lose its position. With Snoozes, a
	// deferred message must keep its position too, unless Sequential is set.
	Ordered bool
	// Sequential is defined in the table above. The order may be per queue or per key.
	Sequential bool
	// UntilClose is defined in the table above. See also [Consumer].Stop.
	UntilClose bool
	// KeepsPosition means that the messages ordered behind a delayed one wait for it. An Ordered source
	// without it has the runtime hold a message in memory during the delay after a panic.
	KeepsPosition bool
	// Stranded, if set, returns prefetched messages that must be handled before Close, because the
	// broker would otherwise drop or reorder messages. The runtime calls it after Stop,
	// whenever no delivery is in flight, and handles what it returns before it calls Close. It stops
	// asking when Stranded returns none, while the Breaker is open, and after half of the DrainTimeout.
	// Each delivery must be a new one, also for a message that was released before.
	Stranded func(ctx context.Context) []*Delivery

	// Other capabilities.

	// AttemptUnknown means that Delivery.Attempt is always 0. Such a source must reject
	// MaxAttempts.
	AttemptUnknown bool
	// ServerDeadLetters, if set, reports whether the server may keep a message that is dead-lettered with
	// Registration.NoDeadLetter. Otherwise such a message counts as a drop. It must not block.
	ServerDeadLetters func() bool
	// Events lists the session's custom events by name, see [Event]. Each function validates an
	// event's arguments and must be safe for concurrent use. If Events is nil, the session never
	// gets an ActionEvent.
	Events map[string]func(Args) error
	// Exclude, if set, replaces the set of messages that Receive skips, because their keys have
	// reached a shared limit. Skipped messages stay in the queue, and other messages overtake them.
	// When a value leaves the set, a waiting Receive must look for its messages promptly.
	//
	// Exclude is an optimization: Receive may still return an excluded message. It must not block, may
	// be called until Close returns or shortly after, and requires Snoozes.
	Exclude func([]Exclusion)
	// StoreCrashes is required for Registration.MaxCrashes. It durably stores n as the Delivery.Crashes
	// that the message has if d is never settled. Workers call it concurrently, also during Settle and
	// Close, but only if d.Crashes is positive: with d.Crashes+1 before the handler, and with 0 before
	// a handled delivery is held for a delay. If this process has outlived an earlier run of the message,
	// the first n is d.Crashes. After an error, d is deferred. After a [*RefusedError], its handler runs
	// anyway.
	//
	// With MaxCrashes, the source must also follow these rules:
	//
	//   - If a delivery ends unsettled, the next has the same Attempt, and a Crashes of at least 1.
	//     Only StoreCrashes raises the count above 2.
	//   - A release or a deferral restores d.Crashes, and any other verdict resets the count. If
	//     StoreCrashes has stored more than 2, the verdict is durable when Settle returns.
	//   - In an Ordered source, a deferred message keeps its position.
	StoreCrashes func(ctx context.Context, d *Delivery, n int) error
}

// DelayPlace selects where a message waits for a RetryAfter.
type DelayPlace uint8

// The values of DelayPlace.
const (
	// DelayInProcess makes the runtime hold the delivery unsettled, then request a plain retry.
	DelayInProcess DelayPlace = iota
	// DelayBySource passes the delay to the source in Verdict.Delay.
	DelayBySource
	// NoDelay means that the source cannot delay messages, so they are retried immediately.
	NoDelay
)

// Action is the operation that Settle applies to one delivery.
type Action uint8

// The actions. Every source supports all of them except ActionEvent and ActionSnooze.
const (
	// ActionAck removes a message that was processed.
	ActionAck Action = iota + 1
	// ActionDrop removes an unwanted message.
	ActionDrop
	// ActionRetry redelivers the message as its next attempt, after Verdict.Delay if that is set.
	ActionRetry
	// ActionDeadLetter moves the message to the dead-letter queue. The original is removed only
	// after the copy is stored. With Registration.NoDeadLetter it is a drop. If there is no destination
	// at all, the source keeps the message and fails the settlement with [ErrNoDeadLetter].
	ActionDeadLetter
	// ActionRelease requeues the message without spending an attempt. A source documents the cases
	// in which its broker counts the return anyway.
	ActionRelease
	// ActionEvent settles the message with Verdict.Event, one of the custom Traits.Events.
	ActionEvent
	// ActionSnooze redelivers the message with the same attempt number, after Verdict.Delay if that
	// is set. Unless Verdict.Deferred is set, it adds one to Delivery.Snoozes if the source can store
	// that. Only a session with Traits.Snoozes gets it.
	ActionSnooze
)

var actionWords = [...]string{
	ActionAck: "ack", ActionDrop: "drop", ActionRetry: "retry", ActionDeadLetter: "dead-letter", ActionRelease: "release", ActionEvent: "event",
	ActionSnooze: "snooze",
}

// String returns the action's name in logs and metrics, such as "dead-letter".
func (a Action) String() string {
	if int(a) < len(actionWords) && actionWords[a] != "" {
		return actionWords[a]
	}
	return fmt.Sprintf("action %d", uint8(a))
}

// Verdict is a handler's outcome after the runtime has applied the attempt limit and the delay.
type Verdict struct {
	Action Action
	// Deferred marks an ActionSnooze that the runtime requests for a message that waits for a shared
	// limit. It does not count in Delivery.Snoozes. Observers see it as an ActionRelease with the
	// cause ErrLimited. Options.MaxCrashes and Due defer messages in the same way, with other causes.
	Deferred bool
	Delay    time.Duration // for ActionRetry and ActionSnooze if Traits.Delay is DelayBySource
	Cause    error         // why; may be nil
	Event    *NamedEvent   // for ActionEvent; else nil
	// Due is the end of a delay that exceeds Traits.LongestDelay, and otherwise zero. The source stores it
	// with the message, and returns it in Delivery.Due until the next retry or snooze.
	Due time.Time
}

// String returns the name of the verdict's event or action, for logs and metrics.
func (v Verdict) String() string {
	if v.Event != nil {
		return v.Event.Name
	}
	return v.Action.String()
}

// Settlement is one delivery to settle, with its result.
type Settlement struct {
	Delivery *Delivery
	Verdict  Verdict
	Err      error // set by Settle
}

// Server is the network address of a broker or database, for telemetry. If a client is configured
// with several hosts, it is the first one, so that it does not change on a failover. The zero Server
// means that the address is unknown or that there is no server, as with SQLite.
type Server struct {
	Address string // host name, IP address or path of a Unix socket
	Port    int    // 0 if there is none
}

// ServerSource is a [Source] that knows its server.
type ServerSource interface {
	Source
	// Server returns the configured server without any I/O.
	Server() Server
}

// Server returns the server of the subscription's source, or the zero Server.
func (sub *Subscription) Server() Server { return sub.server }

// Server returns the server that the delivery came from, or the zero Server.
func (d *Delivery) Server() Server {
	if d.state.sess == nil {
		return Server{}
	}
	return d.state.sess.sub.server
}

type serverKey struct{}

// WithServer returns a context that carries s. A [Publisher] passes it to [PublishThrough], so that
// middleware can read the server with [ServerFrom].
func WithServer(ctx context.Context, s Server) context.Context {
	return context.WithValue(ctx, serverKey{}, s)
}

// ServerFrom returns the server that a [PublishMiddleware] is publishing to, or the zero Server.
func ServerFrom(ctx context.Context) Server {
	s, _ := ctx.Value(serverKey{}).(Server)
	return s
}

// DefaultDeadLetterSource is a [Source] that has a default for Options.DeadLetter.
type DefaultDeadLetterSource interface {
	Source
	// DefaultDeadLetter returns the name of the source's own dead-letter queue, [NoDeadLetter], or ""
	// if it has neither. It does no I/O.
	DefaultDeadLetter() string
}

// Depth is the backlog of a source. A field is nil if the server does not report it.
type Depth struct {
	Ready   *int           // messages that could be delivered now
	Delayed *int           // messages that are not due yet
	InWork  *int           // in-flight messages, in any process
	Dead    *int           // dead letters; nil without a dead-letter queue
	Age     *time.Duration // how long the next ready message has been due; 0 if there is none

	// Unsettled is the sum of ready, delayed and in-flight messages. It is set only if the server
	// does not report them separately.
	Unsettled *int
}

// DepthSource is a [Source] that can report its backlog.
type DepthSource interface {
	Source
	// Depth queries the server, at a cost that does not grow with the backlog. deadLetter is
	// Options.DeadLetter and may be empty. Depth must be safe for concurrent use, with or without
	// an open session.
	Depth(ctx context.Context, deadLetter string) (Depth, error)
}

// Depth queries the server for the backlog of the subscription's source. The error is
// [errors.ErrUnsupported] if the source cannot report it. Values that ctx lacks, such as a tenant,
// come from the context of Run.
func (sub *Subscription) Depth(ctx context.Context) (Depth, error) {
	source, ok := sub.source.(DepthSource)
	if !ok {
		return Depth{}, fmt.Errorf("%s: the source does not report its depth: %w", sub.name, errors.ErrUnsupported)
	}
	return source.Depth(sub.rt.values().AddTo(ctx), sub.DeadLetter())
}

// Source returns the source that was passed to Handle.
func (sub *Subscription) Source() Source { return sub.source }

// DeadLetter returns the name of the dead-letter queue, or "" if there is none. Package deadletter lists
// its messages. A queue that the source creates at first use is returned once it is known to exist.
func (sub *Subscription) DeadLetter() string {
	sub.mu.Lock()
	defer sub.mu.Unlock()
	return sub.options.DeadLetter
}

// ControlName returns the name under which package sqlq/control stores the pause and the limits of
// this queue. It is Control if that is set. Otherwise it is Queue, preceded by Schema and a colon,
// or followed by a slash and Subscription. Topics are sorted, and on Pulsar in their shortest
// spelling, as in "orders,shop/eu/refunds/billing".
func (p Place) ControlName() string {
	switch {
	case p.Control != "":
		return p.Control
	case p.Schema != "":
		return schemaEscaper.Replace(p.Schema) + ":" + p.Queue
	case p.Broker == "pulsar", p.Broker == "kafka":
		p.Queue = shortTopics(p.Queue)
	}
	return p.spelledName()
}

var schemaEscaper = strings.NewReplacer("%", "%25", ":", "%3A", "/", "%2F")

// spelledName returns the former control name, which stored rows may have. It has no schema and keeps the
// spelling of topics.
func (p Place) spelledName() string {
	if p.Subscription != "" {
		return p.Queue + "/" + p.Subscription
	}
	return p.Queue
}

// isSpelling reports whether name is a spelledName of p's Pulsar subscription.
func (p Place) isSpelling(name string) bool {
	topics, ok := strings.CutSuffix(name, "/"+p.Subscription)
	return ok && p.Broker == "pulsar" && shortTopics(topics) == shortTopics(p.Queue)
}

// shortTopics normalizes a comma-separated list of topics, or a Pulsar topic pattern.
func shortTopics(list string) string {
	topics := []string{list}
	if !strings.ContainsAny(list, "{[(") { // in a pattern, a comma separates nothing
		topics = strings.Split(list, ",")
	}
	for i, topic := range topics {
		topics[i] = strings.TrimPrefix(strings.TrimPrefix(topic, "persistent://"), "public/default/")
	}
	slices.Sort(topics)
	return strings.Join(slices.Compact(topics), ",")
}

// warnOfSharedNames logs each default control name that several sources have. Only the program
// knows whether they are one queue, or queues of different servers or tenants.
func warnOfSharedNames(subs []*Subscription, logger *slog.Logger) {
	first := make(map[string]Source)
	warned := make(map[string]bool)
	for _, sub := range subs {
		switch name := sub.place.ControlName(); {
		case first[name] == nil:
			first[name] = sub.source
		case sub.place.Control == "" && !warned[name] && reflect.ValueOf(sub.source).Comparable() && sub.source != first[name]:
			warned[name] = true
			logger.Warn("several sources have the same control name", "source", sub.name, "name", name,
				"hint", "if they are different queues, set ControlName on each; pauses, limits and the web UI cannot tell them apart")
		}
	}
}
