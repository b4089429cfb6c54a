package postgres

import (
	"context"
	"errors"
	"strings"

	"github.com/jackc/pgx/v5"

	"github.com/settlemq/settle/sqlq/engine"
)

// This file is about handlers that go on as another role in their transaction, such as one whose rows are a tenant's. That role may have no
// business with the queue, so the settlement runs as the role that the session had before.

const (
	// noteRole is part of the SELECT that makes a transaction what a handler expects, and ownRole goes back to what that has noted.
	noteRole = "set_config('settle.role', current_setting('role'), true)"
	ownRole  = "SELECT set_config('role', own, false) FROM current_setting('settle.role', true) AS own WHERE own NOT IN ('', current_setting('role'))"
	// sentKey and a statement are where a connection has that it knows the statement.
	sentKey = "settle.sent "
)

// asOurselves has do send a statement, the first after a handler, and head in front of it. The server looks for a table, and whether the role may see its
// schema, when it prepares a statement, and the driver prepares what is new to a connection before it sends anything: then the role goes ahead.
func (t *tx) asOurselves(ctx context.Context, first string, do func(head []engine.Step) error) error {
	handled := t.handled
	t.handled = false
	if !handled || strings.HasPrefix(first, "ROLLBACK") { // which takes the role back as well
		return do(nil)
	}
	head := []engine.Step{{SQL: ownRole}}
	connection, key := t.c.native.PgConn().CustomData(), sentKey+first
	if connection[key] == nil {
		if err := together(ctx, t.c.native, head); err != nil {
			return err
		}
		head = nil
	}
	err := do(head)
	if err == nil {
		connection[key] = true
	} else {
		delete(connection, key) // the driver may have forgotten the statement
	}
	return err
}

// behind are the rows of a statement that was sent together with others.
type behind struct {
	rows
	sent pgx.BatchResults
}

func (b behind) Close() error { return errors.Join(b.rows.Close(), b.sent.Close()) }

// queryBehind sends a query, and head in front of it.
func queryBehind(ctx context.Context, c *pgx.Conn, head []engine.Step, sql string, args []any) (engine.Rows, error) {
	var b pgx.Batch
	queue(&b, head)
	b.Queue(sql, args...)
	sent := c.SendBatch(ctx, &b)
	err := read(sent, head, 0)
	if err == nil {
		var r pgx.Rows
		if r, err = sent.Query(); err == nil {
			return behind{rows{r}, sent}, nil
		}
	}
	return nil, errors.Join(err, sent.Close())
}
