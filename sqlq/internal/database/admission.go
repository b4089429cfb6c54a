package database

import (
	"context"
	"time"

	"github.com/settlemq/settle/sqlq/internal/admission"
	"github.com/settlemq/settle/sqlq/internal/driver"
)

// This file connects a database to the line of its pool; see package admission.

const (
	// CallTimeout bounds a call that settle initiates, such as a claim.
	CallTimeout = 30 * time.Second
	// PingTimeout bounds a short query, such as a ping or a background check.
	PingTimeout = 5 * time.Second
)

// Line returns the line of db's pool. A driver that has none gets one that only its marked calls enter.
// The result is nil for a single writer, whose connections cost no server anything.
func Line(db *Database) *admission.Line {
	db.lineOnce.Do(func() {
		if pool, ok := db.DB.(interface{ Line() *admission.Line }); ok {
			db.line = pool.Line()
		} else if !db.OneWriter {
			db.line = admission.New(db.Room.most, 0)
		}
	})
	return db.line
}

// Admit is [admission.Line.Enter] for a call on a table of db.
func Admit(ctx context.Context, db *Database, class admission.Class, table string, limit time.Duration) (_ context.Context, leave func()) {
	return Line(db).Enter(ctx, admission.Call{Class: class, Table: table}, limit)
}

// Reachable reports whether the server answers within [PingTimeout], however long other calls wait for
// the pool. Call it after a failure, to distinguish an outage from a slow server or a problem of one
// table. The error cannot show that: a locked table and a frozen server both cause a timeout.
func Reachable(ctx context.Context, db *Database) bool {
	if Line(db).Responsive() {
		return true
	}
	ctx, leave := Admit(ctx, db, admission.Lease, "", PingTimeout)
	defer leave()
	_, err := driver.QueryOne(ctx, db.DB, "SELECT 1", nil, new(int))
	return err == nil || db.OneWriter && EndedWait(db, err) // without a server, only a lock or the pool can delay it
}
