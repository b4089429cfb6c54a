package postgres

import (
	"context"
	"slices"
	"strconv"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/settlemq/settle/internal/hook"
	"github.com/settlemq/settle/sqlq/internal/admission"
	"github.com/settlemq/settle/sqlq/internal/driver"
)

// This file sets up sessions so that claims use their index. The server plans a prepared statement
// once, with the statistics of that moment. For a small table it chooses a sequential scan and a
// sort, and keeps that plan after a million rows have arrived. The package's own connections are
// therefore tuned: they disable such plans. On other connections each claim and poll disables them for
// its transaction. A handler's transaction gets the usual settings.
//
// Tuned connections also fix the isolation level and synchronous_commit. A batch then needs no
// BEGIN and COMMIT, because the server runs everything before a Sync in one transaction; see
// "Pipelining" in its manual.
//
// JIT is disabled too. Before PostgreSQL 18, a disabled but unavoidable step, such as sorting a few
// candidates, has a huge estimated cost, so the statement would be compiled on every run.

const (
	defaultPlanner = "SELECT set_config('enable_seqscan', 'on', true), set_config('enable_bitmapscan', 'on', true), set_config('enable_sort', 'on', true)"
	claimPlanner   = "SELECT set_config('enable_seqscan', 'off', true), set_config('enable_bitmapscan', 'off', true), set_config('enable_sort', 'off', true), set_config('jit', 'off', true)"
	// settlePlanner is the part of claimPlanner that a settlement needs. It leaves bitmap scans on,
	// because triggers need them to use a GIN index.
	settlePlanner = "SELECT set_config('enable_seqscan', 'off', true), set_config('jit', 'off', true)"
	// tunedKey is the CustomData key that marks a tuned connection. fixedKey is present while the
	// transaction defaults are known, that is, until a handler uses the connection. Its value says
	// whether commits wait for the disk.
	tunedKey = "settle.steady"
	fixedKey = "settle.fixed"
	// keepDurable pins synchronous_commit for the session unless it is off, so that a later reload
	// of the server's configuration cannot turn it off.
	keepDurable = "SELECT set_config('synchronous_commit', current_setting('synchronous_commit'), false) WHERE current_setting('synchronous_commit') <> 'off'"
	// saveIsolation records the default level that tuning replaces. defaultIsolation selects that level on any session.
	saveIsolation    = "SELECT set_config('settle.isolation', current_setting('default_transaction_isolation'), false)"
	defaultIsolation = "SELECT coalesce(nullif(current_setting('settle.isolation', true), ''), current_setting('default_transaction_isolation'))"
)

// tuneSession tunes a new connection of the package's own pool. It skips connections through a
// pooler, whose sessions other clients may share.
func tuneSession(ctx context.Context, c *pgx.Conn) error {
	own, err := isDirect(ctx, c)
	if err != nil || !own {
		return err
	}
	results, err := c.PgConn().Exec(ctx, "SET enable_seqscan = off; SET enable_bitmapscan = off; SET enable_sort = off; SET jit = off; "+
		saveIsolation+"; SET default_transaction_isolation = 'read committed'; "+keepDurable).ReadAll()
	if err != nil {
		return err
	}
	known := c.PgConn().CustomData()
	known[tunedKey] = true
	known[fixedKey] = len(results[len(results)-1].Rows) > 0
	return nil
}

// isDirect reports whether c is connected to the server itself, and not to a pooler.
func isDirect(ctx context.Context, c *pgx.Conn) (bool, error) {
	var backend uint32
	err := c.QueryRow(ctx, "SELECT pg_backend_pid()", pgx.QueryExecModeSimpleProtocol).Scan(&backend)
	return backend == c.PgConn().PID(), err
}

// plannerSteps returns the planner settings that must precede steps, if c is not tuned.
func plannerSteps(ctx context.Context, c *pgx.Conn, steps []driver.Step) []driver.Step {
	switch {
	case c.PgConn().CustomData()[tunedKey] != nil:
	case hook.IsSQLPoll(ctx), slices.ContainsFunc(steps, func(s driver.Step) bool { return s.Walk }):
		return []driver.Step{{SQL: claimPlanner}}
	case slices.ContainsFunc(steps, func(s driver.Step) bool { return s.ByID }):
		return []driver.Step{{SQL: settlePlanner}}
	}
	return nil
}

// swapPlanner gives the settings of claimPlanner the four values in $1 until the transaction ends, and returns
// their previous values. OFFSET keeps the subquery, which reads them before they change.
const swapPlanner = `SELECT old, concat(
	set_config('enable_seqscan', split_part($1, ' ', 1), true), set_config('enable_bitmapscan', split_part($1, ' ', 2), true),
	set_config('enable_sort', split_part($1, ' ', 3), true), set_config('jit', split_part($1, ' ', 4), true))
FROM (SELECT concat_ws(' ', current_setting('enable_seqscan'), current_setting('enable_bitmapscan'),
	current_setting('enable_sort'), current_setting('jit')) AS old OFFSET 0) AS settings`

// ForceIndexes implements schema.IndexForcer with the settings of a claim.
func (dialect) ForceIndexes(ctx context.Context, tx driver.Execer) (restore func() error, err error) {
	var old string
	_, err = driver.QueryOne(ctx, tx, swapPlanner, []any{"off off off off"}, &old, new(string))
	return func() error {
		_, err := tx.Exec(ctx, swapPlanner, old)
		return err
	}, err
}

// LimitsLockWaits tells the engine that the pool applies lockSteps.
func (dialect) LimitsLockWaits() {}

// lockSteps returns the step that sets the lock timeout of the call under ctx, if it has one. The setting
// ends with the transaction, so it is safe on a wrapped pool and behind a pooler.
func lockSteps(ctx context.Context) []driver.Step {
	timeout := admission.CallOf(ctx).LockTimeout
	if timeout == 0 {
		return nil
	}
	return []driver.Step{dialect{}.LockTimeoutStep(timeout)}
}

// LockTimeoutStep returns the step that limits the lock waits of the rest of a transaction.
func (dialect) LockTimeoutStep(timeout time.Duration) driver.Step {
	millis := strconv.FormatInt(max(timeout.Milliseconds(), 1), 10)
	return driver.Step{SQL: "SELECT set_config('lock_timeout', $1, true)", Args: []any{millis}}
}

// HandlerSettings implements schema.Dialect.
func (dialect) HandlerSettings() []driver.Step {
	return []driver.Step{{SQL: defaultPlanner + ", " + saveRole}}
}

// setConformingStrings turns standard_conforming_strings on. pgx relies on it, and a role may have
// turned it off.
func setConformingStrings(ctx context.Context, c *pgx.Conn) error {
	if c.PgConn().ParameterStatus("standard_conforming_strings") != "off" {
		return nil
	}
	return c.PgConn().Exec(ctx, "SET standard_conforming_strings = on").Close()
}
