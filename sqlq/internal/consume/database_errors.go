package consume

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file classifies errors and finds the bad rows when the database rejects a batch. A trigger
// can raise any error code for one row, so the results of other rows are better evidence than the
// code.

// Answered reports whether err is the database's response to a statement, and so may concern one of
// its rows whatever the error code. It is false for a lost connection and for a server that is
// starting or stopping.
func (db *Database) Answered(err error) bool {
	if settle.IsRefused(err) {
		return true
	}
	_, reason := Classify(db, err)
	return reason != "" && !driver.IsUnsure(err) && !errors.Is(err, ErrTxAborted)
}

// Classify is like the dialect's Answer, and also recognizes statements that were cancelled for
// waiting.
func Classify(db *Database, err error) (schema.Answer, string) {
	if errors.Is(err, ErrWaited) {
		return schema.Away, "a lock held by another session, or a slow trigger or database"
	}
	return db.Dialect.Answer(err)
}

// maxAlike is the number of consecutive rows that must fail, with errors that may concern the whole
// database, before the database is blamed.
const maxAlike = 32

// Apart runs an operation on n rows. If the database rejects it, Apart bisects the rows until only
// the rejected ones fail. try must apply the operation to all rows in [from, to) or to none. Apart
// returns the result for each row.
func (db *Database) Apart(n int, try func(from, to int) error) []error {
	if err := try(0, n); err != nil {
		return db.bisect(n, err, try)
	}
	return make([]error, n)
}

// bisect applies an operation to n rows in ever smaller parts until the rejected rows are isolated.
// whole is the error for all rows together, and try runs the operation on a range. It returns each
// row's result, and stops once the database does not respond.
func (db *Database) bisect(n int, whole error, try func(from, to int) error) []error {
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
			if alike++; alike >= maxAlike && !db.Refuses(err) {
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

// Refuses reports whether the database rejected one row, so that other rows may still succeed.
func (db *Database) Refuses(err error) bool {
	return settle.IsRefused(err) || schema.RejectsRow(db.Dialect, err) && !errors.Is(err, ErrTxAborted)
}

// PublishError returns the error to report for a message whose insert failed with err. The result
// is marked with [settle.Permanent] only if err is known to be about the row. Servers use unknown
// and generic codes during failovers, and a permanent error would dead-letter a good message.
func (db *Database) PublishError(err error) error {
	if !db.Refuses(err) || driver.IsUnsure(err) {
		return err
	}
	if d, ok := db.Dialect.(schema.RowErrors); ok && !settle.IsRefused(err) && !d.AboutRow(err) {
		return err
	}
	return settle.Permanent(err)
}

// sequenceLookupTimeout bounds the wait for a second connection while the caller holds one.
const sequenceLookupTimeout = 2 * time.Second

// InsertError is like [Database.PublishError] for an insert that ran on ex. If a sequence has
// generated a duplicate key, the result names the sequence and is not permanent.
func InsertError(ctx context.Context, db *Database, ex driver.Execer, err error) error {
	d, ok := db.Dialect.(schema.SequenceErrors)
	if !ok {
		return db.PublishError(err)
	}
	if errors.Is(err, ErrTxAborted) {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, sequenceLookupTimeout)
		defer cancel()
		ex = db.DB
	}
	name, fix, failed := d.LaggingSequence(ctx, ex, err)
	switch {
	case failed != nil:
		return fmt.Errorf("%w; cannot check whether a sequence is behind its table: %v", err, failed)
	case name != "":
		return fmt.Errorf("%w: sequence %s is behind its table, as after logical replication or an import; publish again after running: %s", err, name, fix)
	}
	return db.PublishError(err)
}

// transientSetupError returns a hint for a setup error that may be transient, such as a connection
// limit. It returns nil for other errors.
func (db *Database) transientSetupError(source string, err error) error {
	var config *settle.ConfigError
	if errors.As(db.Dialect.Explain(source, err), &config) && config.MayPass {
		return config
	}
	return nil
}

// ErrForeign reports that a leased row could not be written because another session has locked it
// or a related row. A retry may succeed.
var ErrForeign = errors.New("row or a related row is locked by another session")

// ErrWaited reports that a statement was cancelled because it took too long. It most likely waited
// for a lock on a referencing row, or on a row that a trigger writes. Other rows may still succeed.
var ErrWaited = errors.New("statement timed out waiting for a lock or a slow database")
