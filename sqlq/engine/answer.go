package engine

import (
	"errors"

	"github.com/settlemq/settle"
)

// Answer classifies a database error by its code. A trigger can raise any code, so a consumer
// trusts the class only until other rows show otherwise.
type Answer uint8

// The classes of errors.
const (
	// Away means that the database is unavailable or the error is transient: a lost connection, a
	// failover, overload, a lock timeout, a deadlock or a serialization failure.
	Away Answer = iota
	// Refused means that the database rejected this row. Unknown codes have this class.
	Refused
	// SetUp means a configuration error that affects every row, such as a missing privilege, table
	// or column, a failed login or a connection limit.
	SetUp
)

// refuses reports whether err is about one row.
func refuses(d Dialect, err error) bool {
	a, reason := d.Answer(err)
	return a == Refused && reason != ""
}

// Refuses reports whether the database rejected one row, so that other rows may still succeed.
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
