// Package admin reads and changes the rows of a queue table outside of publishing and consuming.
// Package engine forwards its public methods to a [Queue].
//
//   - messages.go, lookup.go and unique_holds.go find messages and held unique keys.
//   - message_changes.go changes one message, and cancel.go asks its consumer to cancel it.
//   - jobs*.go implement the job browser.
//   - dead_letters*.go list, redrive and delete dead letters.
//   - depth.go counts rows, and retention*.go delete old ones.
//
// The package may import settle, sqlq, deadletter, driver, schema and consume. It must not import
// engine.
//
// The package uses "mark" for two things. In jobs_marks.go, it is what a row's columns show: that the
// row is live, that it is a dead letter, or neither. Elsewhere it is the prefix of the Cause column
// that identifies a FIFO row which waits for a retry; see package schema.
package admin
