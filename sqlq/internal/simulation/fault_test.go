package simulation

import (
	"fmt"
	"time"
)

// A faultKind is what a fault does to connections while it lasts.
type faultKind string

const (
	noFault faultKind = "no fault"
	// stall holds all traffic, and then delivers it, even if the client has given up.
	stall faultKind = "stall"
	// slowCommits is a stall of only the replies to commits.
	slowCommits faultKind = "slow commits"
	// reset closes the open connections, and refuses new ones.
	reset faultKind = "reset"
	// lostCommits closes a connection after its commit has succeeded, and drops the reply.
	lostCommits faultKind = "lost commits"
	// silence drops the traffic of the open connections, while new ones work. Their sessions keep their
	// locks until the fault ends and closes them, as a TCP keepalive would.
	silence faultKind = "silence"
)

// A fault disturbs the connections of one or both processes. The zero value disturbs nothing.
type fault struct {
	kind        faultKind
	processes   [2]bool
	from, until time.Duration
}

// of returns the fault as one process experiences it.
func (f fault) of(process int) fault {
	if !f.processes[process] {
		return fault{}
	}
	return f
}

// is reports whether the fault is of the given kind, and in effect at the given time.
func (f fault) is(kind faultKind, at time.Duration) bool {
	return f.kind == kind && f.overlaps(at, at)
}

// overlaps reports whether the fault is in effect at any time from one time to another.
func (f fault) overlaps(from, to time.Duration) bool {
	return f.kind != noFault && f.from <= to && from < f.until
}

func (f fault) String() string {
	if f.kind == noFault {
		return string(noFault)
	}
	return fmt.Sprintf("%s from %v until %v for processes %v", f.kind, f.from, f.until, f.processes)
}
