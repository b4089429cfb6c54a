package engine

import (
	"errors"

	"github.com/settlemq/settle"
)

// Answer is whom an error of the database is about, as far as its code tells. What a user's
// trigger raises may have any code, so that a session believes the code only if no
// neighbour shows otherwise.
type Answer uint8

// The answers.
const (
	// Away: there was no answer, or it says nothing about a row: starting, failing over, read-only,
	// overloaded, a lock wait, a deadlock, a serialization failure. The same may go well later.
	Away Answer = iota
	// Refused: the database answered about this row. Codes that nobody knows are this.
	Refused
	// SetUp: the answer is the same for every row: a right, a login, a limit of connections, a missing table or column.
	SetUp
)

// refuses reports whether err is about one row.
func refuses(d Dialect, err error) bool {
	a, reason := d.Answer(err)
	return a == Refused && reason != ""
}

// Refuses reports whether err is an answer of the database about one row, so that other rows
// may go though this one does not.
func (db *Database) Refuses(err error) bool {
	return settle.IsRefused(err) || refuses(db.Dialect, err) && !errors.Is(err, errOver)
}

// RowErrors is an optional interface of a [Dialect]. Without it, every error that the dialect
// classifies as [Refused] makes a publish fail permanently.
type RowErrors interface {
	// AboutRow reports whether err is known to be caused by the values of a row, such as a
	// constraint violation. It returns false for unknown error codes.
	AboutRow(err error) bool
}

// PublishError returns the error to report for a message whose insert failed with err. The result
// is marked with [settle.Permanent] only if err is known to be about the row. Servers use unknown
// and generic codes during failovers, and a permanent error would dead-letter a good message.
func (db *Database) PublishError(err error) error {
	if !db.Refuses(err) {
		return err
	}
	if d, ok := db.Dialect.(RowErrors); ok && !settle.IsRefused(err) && !d.AboutRow(err) {
		return err
	}
	return settle.Permanent(err)
}

// mayPass returns what to do about an answer that is about the set-up and may pass by itself, such as a limit of connections; nil for any other.
func (db *Database) mayPass(source string, err error) error {
	var config *settle.ConfigError
	if errors.As(db.Dialect.Explain(source, err), &config) && config.MayPass {
		return config
	}
	return nil
}
