// Package inflight holds the state of claimed rows that several goroutines share: the handler, the
// renewal of leases, the settlement, the checks for cancellation, and Close.
//
// It is a state machine without I/O, timers or goroutines. Each event is a method that takes the
// [Set]'s one mutex, and callers pass the time. Times are relative to any fixed origin.
// contributing/architecture.md has the state diagram.
//
// The type parameter D is the delivery that a row belongs to. S is what the row's settlement keeps
// between its tries; only the holder of a [Turn] can reach it.
//
// A turn is the answer to one request to settle a row. If it is granted, the settlement has the row to
// itself until that try ends.
package inflight
