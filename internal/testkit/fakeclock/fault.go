package fakeclock

import "time"

// A FaultKind is what a fault does to connections while it lasts.
type FaultKind string

// The kinds of fault.
const (
	NoFault FaultKind = "no fault"
	// Stall holds all traffic, and then delivers it, even if the client has given up.
	Stall FaultKind = "stall"
	// SlowCommits is a stall of only the replies to commits.
	SlowCommits FaultKind = "slow commits"
	// Reset closes the open connections, and refuses new ones.
	Reset FaultKind = "reset"
	// LostCommits closes a connection after its commit has succeeded, and drops the reply.
	LostCommits FaultKind = "lost commits"
	// Silence drops the traffic of the open connections, while new ones work. Their sessions keep their
	// locks until the fault ends and closes them, as a TCP keepalive would.
	Silence FaultKind = "silence"
	// Slow delays every round trip, as Fault.Slowness describes. A login counts as one.
	Slow FaultKind = "slow server"
	// LostNotifications drops the notifications for a listening connection, which stays open.
	LostNotifications FaultKind = "lost notifications"
	// LostListener closes the listening connections, and each connection that runs LISTEN.
	LostListener FaultKind = "lost listener"
)

// A Fault disturbs connections between two times of a [Clock]. The zero value disturbs nothing.
type Fault struct {
	Kind        FaultKind
	From, Until time.Duration
	Slowness    *Slowness // for the kind Slow
}

// Is reports whether the fault is of the given kind, and in effect at the given time.
func (f Fault) Is(kind FaultKind, at time.Duration) bool {
	return f.Kind == kind && f.Overlaps(at, at)
}

// Overlaps reports whether the fault is in effect at any time from one time to another.
func (f Fault) Overlaps(from, to time.Duration) bool {
	return f.Kind != NoFault && f.From <= to && from < f.Until
}
