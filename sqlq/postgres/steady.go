package postgres

import (
	"context"
	"slices"

	"github.com/jackc/pgx/v5"

	"github.com/settlemq/settle/sqlq/engine"
)

// This file keeps the server to the index that claims need. It plans a prepared
// statement once, and by what it believes of the table then: while that is small, or was when it last
// looked, it reads and sorts all of it, and goes on so when a million rows have come. So
// connections of our own have the ways off that do without an index; on others each claim says so. A handler's
// transaction is set as usual.
//
// They also have fixed what a transaction of ours would set: the isolation, and whether a commit waits for the disk. So what goes together
// needs no transaction block there: the server makes one transaction of what is sent before one Sync, see "Pipelining" in its manual.
//
// What is off and cannot be done without, such as the sort of a few candidates, costs more than anything in the books of a
// server before 18, which would compile such a statement each time it runs it: so jit is off as well.

const (
	unsteady = "SELECT set_config('enable_seqscan', 'on', true), set_config('enable_bitmapscan', 'on', true), set_config('enable_sort', 'on', true)"
	steady   = "SELECT set_config('enable_seqscan', 'off', true), set_config('enable_bitmapscan', 'off', true), set_config('enable_sort', 'off', true), set_config('jit', 'off', true)"
	// byIndex is what a settlement needs of that. Its triggers keep bitmap scans, without which a GIN index is of no use.
	byIndex = "SELECT set_config('enable_seqscan', 'off', true), set_config('jit', 'off', true)"
	// steadyKey is where a connection has that it is one of ours. As long as nobody else has had it in hand, fixedKey is where it has that its
	// transactions are as ours must be, and whether their commits wait for the disk.
	steadyKey = "settle.steady"
	fixedKey  = "settle.fixed"
	// keepDurable has a session's commits go on as they are, whatever the server is told later, if they wait for the disk.
	keepDurable = "SELECT set_config('synchronous_commit', current_setting('synchronous_commit'), false) WHERE current_setting('synchronous_commit') <> 'off'"
)

// setSteady sets up a connection of our own. One that something between us and the server
// hands to others as well it leaves alone.
func setSteady(ctx context.Context, c *pgx.Conn) error {
	own, err := direct(ctx, c)
	if err != nil || !own {
		return err
	}
	results, err := c.PgConn().Exec(ctx, "SET enable_seqscan = off; SET enable_bitmapscan = off; SET enable_sort = off; SET jit = off; "+
		"SET default_transaction_isolation = 'read committed'; "+keepDurable).ReadAll()
	if err != nil {
		return err
	}
	known := c.PgConn().CustomData()
	known[steadyKey], known[fixedKey] = true, len(results[len(results)-1].Rows) > 0
	return nil
}

// direct reports whether the server itself is at the other end of a connection.
func direct(ctx context.Context, c *pgx.Conn) (bool, error) {
	var backend uint32
	err := c.QueryRow(ctx, "SELECT pg_backend_pid()", pgx.QueryExecModeSimpleProtocol).Scan(&backend)
	return backend == c.PgConn().PID(), err
}

// steadied are the steps that go before others in their transaction on a connection.
func steadied(c *pgx.Conn, steps []engine.Step) []engine.Step {
	switch {
	case c.PgConn().CustomData()[steadyKey] != nil:
	case slices.ContainsFunc(steps, func(s engine.Step) bool { return s.Walk }):
		return []engine.Step{{SQL: steady}}
	case slices.ContainsFunc(steps, func(s engine.Step) bool { return s.ByID }):
		return []engine.Step{{SQL: byIndex}}
	}
	return nil
}

// HandlerSettings implements engine.Dialect.
func (dialect) HandlerSettings() []engine.Step {
	return []engine.Step{{SQL: unsteady + ", " + noteRole}}
}

// plainStrings has a backslash in a text be one, which a role may have switched off and the driver relies on.
func plainStrings(ctx context.Context, c *pgx.Conn) error {
	if c.PgConn().ParameterStatus("standard_conforming_strings") != "off" {
		return nil
	}
	return c.PgConn().Exec(ctx, "SET standard_conforming_strings = on").Close()
}
