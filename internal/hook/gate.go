package hook

import (
	"context"
	"log/slog"
	"time"

	"github.com/settlemq/settle/internal/ops/symptom"
)

// This file is the interface between the runtime and package sqlq/control, which pauses and
// limits subscriptions across processes. It is internal so that it can change. The type parameter D
// is always *settle.Delivery, which this package cannot import.

// GateMember describes a subscription to the control that it joins. Its functions do not block.
type GateMember[D any] struct {
	// Queue is the name that pauses and limits are stored under.
	Queue string
	// Former is the name without a schema, under which a pause or a limit may also be stored. IsSpelling
	// reports whether a name is the former name of another spelling of the same queue. Both are zero if the
	// program chose the name.
	Former     string
	IsSpelling func(name string) bool
	// Workers is the most concurrent handler calls, and Batch the most messages in each.
	Workers, Batch int
	Logger         *slog.Logger
	// Pause applies or lifts the shared pause.
	Pause func(paused bool)
	// Throttle bounds the deliveries in flight, in addition to the prefetch. NoThrottle lifts the bound.
	Throttle func(n int)
	// Revoke cancels the context of a handler whose permit has expired.
	Revoke func(D)

	// Subscription is the *settle.Subscription, for reports.
	Subscription any
	// Runtime is its *settle.Runtime, whose other queues may have similar names.
	Runtime any
	// Watch finds the symptoms of the subscription.
	Watch *symptom.Queue
	// Load returns the number of workers that have a delivery, and whether the breaker is not closed.
	Load func() (busy int, breaker bool)
}

// Settled is the final result of a delivery.
type Settled struct {
	Type     string
	Action   uint8 // a settle.Action
	Failed   bool  // the settlement failed
	Duration time.Duration
	Policy   *JobPolicy // nil unless a router had the delivery
}

// NoThrottle is the argument of Member.Throttle for no bound.
const NoThrottle = -1

// GateSession describes the open session of a member.
type GateSession struct {
	// Exclude replaces the set of keys that the source skips. It is nil if the source cannot skip.
	Exclude func([]Exclusion)
	// Ordered means that deferring a message would break a promised order.
	Ordered bool
	// Impatient means that a delivery must not wait, because it may keep the gate from writing.
	Impatient bool
}

// Exclusion is settle.Exclusion.
type Exclusion struct {
	Header string
	Values []string
}

// Gate admits the deliveries of one subscription. It is safe for concurrent use.
type Gate[D any] interface {
	// Use announces a new session.
	Use(GateSession)
	// Pass returns the pass of one worker.
	Pass() Pass[D]
	Status() GateStatus
	// Count adds a delivery to the next report.
	Count(Settled)
	// SharedDepth returns the backlog that another process has recorded within maxAge.
	SharedDepth(ctx context.Context, maxAge time.Duration) (GateReading, bool)
	// Close returns the unused permits.
	Close()
}

// GateReading is settle.DepthReading.
type GateReading struct {
	symptom.Counts
	Taken, Counted time.Time
}

// Pass holds the permits of one worker. It is not safe for concurrent use.
type Pass[D any] interface {
	// Acquire decides on each delivery of batch, waiting for permits if necessary. The result is
	// valid until the next call. Deliveries that still wait when ctx ends are Abandoned. received is
	// when the oldest of them arrived.
	Acquire(ctx context.Context, batch []D, received time.Time) []Decision
	// Holds reports whether the last Acquire took a concurrency permit, and whether its lease has
	// expired since.
	Holds() (permit, lost bool)
	// Release returns the permits of the last Acquire.
	Release()
}

// Decision is the result for one delivery.
type Decision struct {
	Kind  DecisionKind
	Delay time.Duration // for Deferred; zero keeps the message's position
}

// DecisionKind is the type of a Decision.
type DecisionKind uint8

// The kinds of Decision.
const (
	Admitted DecisionKind = iota
	Deferred
	Abandoned
)

// GateStatus is the state of a gate.
type GateStatus struct {
	// Limited reports that a limit is delaying deliveries.
	Limited bool
	// TooManyKeys reports that more keys are at their limit than the source can skip.
	TooManyKeys bool
	// Err is why a limited queue cannot get permits, and Since when that began.
	Err   error
	Since time.Time
}
