package database

import (
	"cmp"
	"context"
	"errors"
	"log/slog"

	"github.com/settlemq/settle/internal/util/fallback"
	"github.com/settlemq/settle/internal/util/panics"
)

// This file repeats a failed group of rows in parts. A trigger can raise any error code for one row,
// so the results of other rows are better evidence than the code.

// fallbackReports makes [Database] a [fallback.Database] without an exported field.
type fallbackReports = fallback.Reports

// Operation names work on a group of rows, for the log of its fallbacks.
type Operation struct {
	DB     *Database
	Name   string
	Table  string
	Logger *slog.Logger // the runtime's; nil means that of DB
}

// Failed returns a group of n parts that has failed with err.
func (op Operation) Failed(n int, err error) *fallback.Group {
	return &fallback.Group{
		DB: op.DB, Operation: op.Name, Table: op.Table, Size: n, Err: err,
		Logger:  panics.Logger(cmp.Or(op.Logger, op.DB.Logger, slog.Default())),
		Routine: Contended(op.DB, err),
	}
}

// Contended reports whether concurrent work can have caused err on a healthy database.
func Contended(db *Database, err error) bool {
	class := Classify(db, err)
	return class.Conflict || class.Waited || class.Locked || class.ConnectionLimit || errors.Is(err, context.DeadlineExceeded)
}

// SharedFailure carries a failed group to the callers that have shared its transaction.
type SharedFailure struct{ Group *fallback.Group }

func (f SharedFailure) Error() string { return f.Group.Err.Error() }
func (f SharedFailure) Unwrap() error { return f.Group.Err }

// SharedError prepares the result of a transaction of n calls for [RepeatAlone].
func (op Operation) SharedError(n int, err error) error {
	if err == nil {
		return nil
	}
	return SharedFailure{Group: op.Failed(n, err)}
}

// RepeatAlone runs one call of a shared transaction that has failed with cause.
func RepeatAlone(cause error, alone func() error) (err error) {
	GroupOf(cause).RepeatPart(func() bool {
		err = alone()
		return err == nil
	})
	return err
}

// GroupOf returns the group in a result of [Operation.SharedError], or nil.
func GroupOf(err error) *fallback.Group {
	failure, _ := errors.AsType[SharedFailure](err)
	return failure.Group
}

// MaxAlike is the number of consecutive rows that must fail, with errors that may concern the whole
// database, before the database is blamed.
const MaxAlike = 32

// Apart runs the operation on n rows. If the database rejects it, Apart bisects the rows until only
// the rejected ones fail. try must apply the operation to all rows in [from, to) or to none. Apart
// returns the result for each row. If every part succeeds, it logs the first error.
func (op Operation) Apart(n int, try func(from, to int) error) (errs []error) {
	err := try(0, n)
	if err == nil {
		return make([]error, n)
	}
	op.Failed(n, err).Repeat(func() bool {
		errs = Bisect(op.DB, n, err, try)
		return cmp.Or(errs...) == nil
	})
	return errs
}

// Bisect applies an operation to n rows in ever smaller parts until the rejected rows are isolated.
// whole is the error for all rows together, and try runs the operation on a range. It returns each
// row's result, and stops once the database does not respond.
func Bisect(db *Database, n int, whole error, try func(from, to int) error) []error {
	errs := make([]error, n)
	var gone error // the error for all remaining rows
	alike := 0
	var split func(from, to int, err error)
	part := func(from, to int) bool {
		err := gone
		if err == nil {
			err = try(from, to)
		}
		if err == nil {
			alike = -n
			return true
		}
		split(from, to, err)
		return false
	}
	split = func(from, to int, err error) {
		if gone == nil && !db.Answered(err) {
			gone = err
		}
		if to-from == 1 || gone != nil {
			for i := from; i < to; i++ {
				errs[i] = err
			}
			if alike++; alike >= MaxAlike && !db.Refuses(err) {
				gone = err
			}
			return
		}
		middle := (from + to) / 2
		if part(from, middle) && to-middle > 1 {
			split(middle, to, err) // the bad row is in this half
		} else {
			part(middle, to)
		}
	}
	split(0, n, whole)
	return errs
}
