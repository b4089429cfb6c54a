// Package admission decides which call gets the next connection of a pool, and for how long. There is one
// [Line] per pool, with a slot for each connection.
//
// policy.go has the order of the calls. It does no I/O, has no timer and reads no clock. line.go makes
// callers wait for it, statement.go connects it to a driver, and limit.go has the time limits.
// contributing/architecture.md summarizes the rules in one table.
//
// The package uses these terms:
//
//   - The line is the queue of all calls that wait for a connection of one pool.
//   - A lane is a group of background calls that normally run one at a time. Polls have one lane, and
//     all chores share another.
//   - A turn is a call's admission to a slot, or that of a class in the rotation that keeps classes
//     from starving.
//   - A mark is the context value that carries a call's class, its line and its slot to the driver.
package admission
