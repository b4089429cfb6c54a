package database

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/internal/dberr"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file exposes the classes of package dberr, and builds the errors of failed inserts.

// The errors that the engine adds to those of a driver.
var (
	ErrForeign   = dberr.ErrForeign
	ErrWaited    = dberr.ErrWaited
	ErrTxAborted = dberr.ErrTxAborted
)

// Classify returns the class of an error of db.
func Classify(db *Database, err error) dberr.Class { return dberr.Classify(db.Dialect, err) }

// Answered reports whether err is the database's response to a statement, and so may concern one of
// its rows whatever the error code. It is false for a lost connection and for a server that is
// starting or stopping.
func (db *Database) Answered(err error) bool { return Classify(db, err).Answered }

// Unavailable reports whether a statement that failed with err may succeed later without any change:
// after a lost connection, a failover, a timeout or a connection limit. It is false for wrong settings,
// such as a TLS mismatch, and for the application's own errors, such as that of a pool's hook.
func (db *Database) Unavailable(err error) bool { return Classify(db, err).Unavailable() }

// Refuses reports whether the database rejected one row, so that other rows may still succeed.
func (db *Database) Refuses(err error) bool { return Classify(db, err).RejectsRow }

// RepeatsInParts reports whether a statement for several rows, which has failed with err, is to be repeated for each.
// A rejection does not say which row caused it. Returning it would fail valid rows permanently, so the rows are
// repeated even after ctx has ended.
func RepeatsInParts(ctx context.Context, db *Database, err error) bool {
	class := Classify(db, err)
	return class.Undone() && (ctx.Err() == nil || class.RejectsRow)
}

// EndedWait reports whether err is a timeout, a cancellation or a deadlock.
func EndedWait(db *Database, err error) bool {
	class := Classify(db, err)
	return class.Waited || class.Locked || class.Conflict || class.ExceededTimeLimit() || errors.Is(err, context.DeadlineExceeded)
}

// PublishError returns the error to report for a message whose insert failed with err. The result
// is marked with [settle.Permanent] only if err is known to be about the row. Servers use unknown
// and generic codes during failovers, and a permanent error would dead-letter a good message.
func (db *Database) PublishError(err error) error {
	if Classify(db, err).InvalidRow() {
		return settle.Permanent(err)
	}
	return err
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
