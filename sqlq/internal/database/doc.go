// Package database owns what all users of one SQL database share: the connection pool and its
// admission, transactions, group commit, merged and primary reads, table bindings and wake-ups.
//
// The engine exports [Database], [Shared], [Room] and [GroupCommit] through aliases, so their methods
// are public API. Add a function instead of a method.
//
// The package knows no queue. Consumers receive its wake-ups through [Attach].
//
// The package uses these terms:
//
//   - The line is the queue of calls that wait for a connection of the pool; see package admission. A
//     call is marked if its context names its class in that line.
//   - A lane is the running and waiting transactions of one key in a [GroupCommit].
package database
