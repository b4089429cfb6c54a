// Package dberr classifies the errors of database statements. It combines a dialect's knowledge of the
// error codes with the marks that the engine adds, such as that of an uncertain commit.
package dberr

import (
	"errors"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// ErrForeign reports that a leased row could not be written because another session has locked it
// or a related row. A retry may succeed.
var ErrForeign = errors.New("row or a related row is locked by another session")

// ErrWaited reports that a statement was cancelled because it took too long. It most likely waited
// for a lock on a referencing row, or on a row that a trigger writes. Other rows may still succeed.
var ErrWaited = errors.New("statement timed out waiting for a lock or a slow database")

// ErrKeyUncommitted reports that a publish has not waited for the transaction that inserted its unique key.
var ErrKeyUncommitted = errors.New("the unique key belongs to an uncommitted message")

// ErrTxAborted reports that a transaction has ended, so no further row can be settled in it.
var ErrTxAborted = errors.New("the transaction is aborted")

// Class describes an error. A trigger can raise any error code for one row, so the results of other
// rows are better evidence than the class.
type Class struct {
	// Kind says whether the server, the row or the configuration is at fault.
	Kind schema.Answer
	// Reason names the code, constraint or trigger. It is empty if no row can have caused the error.
	Reason string

	// Answered is true for the server's response to a statement, which may concern one of its rows. It
	// is false for a lost connection, and for a server that is starting or stopping.
	Answered bool
	// Uncertain is true if the transaction may have committed.
	Uncertain bool
	// RejectsRow is true if the server rejected one row, so that other rows may still succeed.
	RejectsRow bool

	// Repeatable is true if the transaction did not commit, and may succeed after a short pause.
	Repeatable bool
	// Conflict is true if concurrent transactions caused the error, as in a deadlock.
	Conflict bool
	// ConnectionLimit is true if the server rejected a connection that a retry may get.
	ConnectionLimit bool
	// Waited is true if the statement timed out, most likely while it waited for a lock.
	Waited bool
	// Locked is true if the statement gave up because another session holds a lock, as with NOWAIT.
	Locked bool

	dialect schema.Dialect
	err     error
}

// Classify returns the class of err. For a nil error it returns the zero Class, whose Kind is
// [schema.Away] and for which no predicate holds.
func Classify(d schema.Dialect, err error) Class {
	if err == nil {
		return Class{}
	}
	c := Class{Uncertain: driver.IsUnsure(err), Locked: d.Taken(err) || errors.Is(err, ErrKeyUncommitted), dialect: d, err: err}
	c.Kind, c.Reason = d.Answer(err)
	if errors.Is(err, ErrWaited) {
		c.Kind = schema.Away
		c.Reason = "a lock held by another session, or a slow trigger or database"
	}
	c.Waited = errors.Is(err, ErrWaited) || c.endedByServer()

	if settle.IsRefused(err) {
		c.Answered = true
		c.RejectsRow = true
	} else if c.Reason != "" && !errors.Is(err, ErrTxAborted) {
		c.Answered = !c.Uncertain
		c.RejectsRow = c.Kind == schema.Refused
	}

	if d.Again(err) {
		c.Repeatable = !c.Uncertain
		c.Conflict = c.Answered
		c.ConnectionLimit = c.Kind == schema.SetUp && c.Reason == ""
	}
	return c
}

// endedByServer reports whether the server has confirmed that it ended a statement for waiting.
func (c Class) endedByServer() bool {
	server, ok := c.dialect.(schema.Server)
	return ok && server.Waited(c.err)
}

// ExceededTimeLimit reports whether the statement reached a time limit that Waited does not cover, such as
// MySQL's max_execution_time or SQLite's busy timeout.
func (c Class) ExceededTimeLimit() bool {
	d, ok := c.dialect.(schema.TimeLimitErrors)
	return ok && d.ExceededTimeLimit(c.err)
}

// Undone reports whether the transaction is rolled back, for a reason that a smaller transaction may
// not have.
func (c Class) Undone() bool { return !c.Uncertain && (c.Answered || c.endedByServer()) }

// Transient reports whether the server failed a statement for a temporary reason, such as a deadlock,
// a serialization failure or a lock timeout.
func (c Class) Transient() bool { return c.Kind == schema.Away && c.Reason != "" && !c.Uncertain }

// Misconfigured reports whether the server rejected a statement and may do so for every row, as for a
// missing privilege. A failure to connect does not count.
func (c Class) Misconfigured() bool { return c.Kind == schema.SetUp && c.Answered }

// LoginRejected reports whether the server rejected a new connection for its credentials or settings.
func (c Class) LoginRejected() bool { return c.Kind == schema.SetUp && c.Reason == "" }

// Recurs reports whether the error recurs until the row, the table or a privilege changes.
func (c Class) Recurs() bool { return c.Kind == schema.SetUp || c.RejectsRow }

// InvalidRow reports whether the row is known to be at fault. It is stricter than RejectsRow, because
// servers use unknown and generic codes during failovers.
func (c Class) InvalidRow() bool {
	if !c.RejectsRow || c.Uncertain {
		return false
	}
	return settle.IsRefused(c.err) || c.dialect.AboutRow(c.err)
}
