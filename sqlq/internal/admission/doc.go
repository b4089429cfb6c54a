// Package admission decides which call gets the next connection of a pool, and for how long. There is one
// [Line] per pool, with a slot for each connection.
//
// policy.go has the order of the calls. It does no I/O, has no timer and reads no clock. line.go makes
// callers wait for it, statement.go connects it to a driver, and limit.go has the time limits.
// contributing/architecture.md states the rules in one table.
package admission
