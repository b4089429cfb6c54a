package database

import (
	"context"

	"github.com/settlemq/settle/internal/hook"
	"github.com/settlemq/settle/sqlq/internal/admission"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/replay"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// ReadTable calls read with a slot of the given class, to read a table's layout or to check it. Queues of
// the table that do so concurrently and for the same purpose share the results of identical queries.
// A queue first tries whether those suffice, which needs no slot, so read may be called twice.
func ReadTable(ctx context.Context, db *Database, t *schema.Table, purpose string, class admission.Class, read func(context.Context, driver.DB) error) error {
	admitted := func(ctx context.Context) error {
		ctx, leave := Admit(ctx, db, class, t.Name, 0) // taken earlier, it would keep the queues from overlapping
		defer leave()
		return read(hook.SQLOnce(ctx), SharedQueries(db))
	}
	if db.SessionsVary { // tenants get different results
		return admitted(ctx)
	}
	return db.opening.Do(ctx, [3]string{purpose, t.Schema, t.Name}, func(ctx context.Context) error {
		if class == admission.Start { // its checks take a connection in any case
			return admitted(ctx)
		}
		waiting := Line(db).As(ctx, admission.Call{Class: class, Table: t.Name})
		if sufficed, err := replay.Only(waiting, func(ctx context.Context) error { return read(ctx, SharedQueries(db)) }); sufficed {
			return err
		}
		return admitted(ctx)
	})
}

// SharedQueries returns the pool of db, with queries that take part in [ReadTable].
func SharedQueries(db *Database) driver.DB { return sharedQueries{db.DB} }

type sharedQueries struct{ driver.DB }

func (db sharedQueries) Query(ctx context.Context, sql string, args ...any) (driver.Rows, error) {
	return replay.Query(ctx, sql, args, func() (replay.Rows, error) { return db.DB.Query(ctx, sql, args...) })
}
