package postgres

import (
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/internal/consume"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
)

// This file supports handlers that switch roles in their transaction, for example to a tenant's.
// That role may have no access to the queue, so a settlement or the write of a job's step restores the
// session's earlier role.

const (
	// saveRole is an expression that records the role before a handler runs. restoreRole switches
	// back to it. If the handler had another role, it returns a row that starts with that role.
	saveRole    = "set_config('settle.role', current_setting('role'), true)"
	restoreRole = "SELECT current_setting('role'), set_config('role', own, false) FROM current_setting('settle.role', true) AS own WHERE own NOT IN ('', current_setting('role'))"
	// sentKey plus a statement's text is the CustomData key that marks it as prepared on the connection.
	sentKey = "settle.sent "
)

// SessionRole implements schema.RoleSwitcher. The setting "role" is usually "none", which would select
// another user on a pool with another login.
func (dialect) SessionRole() string { return "SELECT current_user::text" }

// SwitchRole implements schema.RoleSwitcher. With another login, or after SET SESSION AUTHORIZATION, the
// user may not be a member of the role.
func (dialect) SwitchRole() string {
	return `SELECT current_setting('role'), set_config('role', $1::text, true) WHERE current_user::text <> $1::text
		AND pg_has_role(session_user, NULLIF($1::text, 'none')::name, 'MEMBER') IS NOT FALSE`
}

// beginHandlerTx begins a durable transaction for a job's step or an inbox's handler.
func beginHandlerTx[T any](ctx context.Context, on driver.DB, level *database.Isolation, first []driver.Step) (engine.HandlerTx[T], error) {
	save := []driver.Step{{SQL: "SELECT " + saveRole}}
	begun, err := consume.Lend[T](ctx, on, level, isTxEnded, slices.Concat(durable, first, save)...)
	if err == nil {
		begun.Exec.(*tx).commitsAsHandler = true
	}
	return begun, err
}

// scanHandlerRole reads the result of restoreRole.
func (t *tx) scanHandlerRole(found driver.Rows) error {
	if !found.Next() {
		return nil
	}
	return found.Scan(&t.handlerRole, new(string))
}

// resumeHandlerRole returns the steps that switch to the handler's role again for the commit. Before
// PostgreSQL 18, deferred triggers run as the role that commits.
func (t *tx) resumeHandlerRole() []driver.Step {
	if t.handlerRole == "" {
		return nil
	}
	return []driver.Step{{SQL: "SELECT set_config('role', $1, true)", Args: []any{t.handlerRole}}}
}

// withOwnRole calls do to send the first statement after a handler, preceded by the steps in head,
// which restore the role.
//
// The server checks access to a schema when it prepares a statement, and pgx prepares all new
// statements of a batch before it runs any. For a new statement, the role is therefore restored in
// a separate round trip.
func (t *tx) withOwnRole(ctx context.Context, first string, do func(head []driver.Step) error) error {
	handled := t.afterHandler
	t.afterHandler = false
	if !handled || strings.HasPrefix(first, "ROLLBACK") { // a rollback also restores the role
		return do(nil)
	}
	head := []driver.Step{{SQL: restoreRole}}
	if t.commitsAsHandler {
		head[0].Rows = t.scanHandlerRole
	}
	connection := t.c.native.PgConn().CustomData()
	key := sentKey + first
	if connection[key] == nil {
		if err := pipeline(ctx, t.c.native, head); err != nil {
			return err
		}
		head = nil
	}
	err := do(head)
	if err == nil {
		connection[key] = true
	} else {
		delete(connection, key) // pgx may have evicted the statement
	}
	return err
}

// batchRows are the rows of the last query in a batch. Closing them closes the batch.
type batchRows struct {
	rows
	sent pgx.BatchResults
}

func (b batchRows) Close() error { return errors.Join(b.rows.Close(), b.sent.Close()) }

// queryAfter sends the steps in head and then a query, in one round trip.
func queryAfter(ctx context.Context, c *pgx.Conn, head []driver.Step, sql string, args []any) (driver.Rows, error) {
	var b pgx.Batch
	queueSteps(&b, head)
	b.Queue(sql, args...)
	sent := c.SendBatch(ctx, &b)
	err := readResults(sent, head, 0)
	if err == nil {
		var r pgx.Rows
		if r, err = sent.Query(); err == nil {
			return batchRows{rows{r}, sent}, nil
		}
	}
	return nil, errors.Join(err, sent.Close())
}
