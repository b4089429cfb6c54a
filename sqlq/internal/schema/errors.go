package schema

import (
	"errors"
	"fmt"

	"github.com/settlemq/settle"
)

// ConfigError returns a [settle.ConfigError] for the named object.
func ConfigError(source, setting, reason, fix string) *settle.ConfigError {
	return &settle.ConfigError{Source: source, Setting: setting, Reason: reason, Fix: fix}
}

func ConfigErrorFrom(source, setting, reason, fix string, err error) error {
	if _, ok := errors.AsType[*settle.ConfigError](err); ok {
		return err
	}
	c := ConfigError(source, setting, reason, fix)
	c.Err = err
	return c
}

func FirstOf(all ...string) string {
	for _, s := range all {
		if s != "" {
			return s
		}
	}
	return ""
}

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

// KeptOut returns the error for a message whose INSERT succeeded but stored no row.
func KeptOut(table string) error {
	return &settle.RefusedError{Reason: fmt.Sprintf("a trigger, rule or conflict clause of table %q that discards inserts", table), Err: ErrInsertSuppressed}
}

var ErrInsertSuppressed = errors.New("the INSERT succeeded but stored no row")

// Fragility describes what a failed INSERT does to its transaction.
type Fragility uint8

// The levels, from the one that never needs a savepoint to the one that always does.
const (
	Sturdy  Fragility = iota // only the statement is undone
	Brittle                  // the transaction aborts, but only duplicate or oversized index values fail
	Fragile                  // the transaction aborts or keeps partial effects, and any row may fail
)
