package sqltest

import (
	"context"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// This file holds the tests of configuration errors and warnings that all databases share.

// InvalidTableCase is a table description that Open must reject.
type InvalidTableCase struct {
	SetupSQL string            // optional
	Change   func(*sqlq.Table) // makes a valid description invalid
	Setting  string            // the setting that the error must name
	Message  string            // a part of the error's text
}

// Check applies the case to a valid table, expects Open to fail, and returns the invalid queue.
func (c InvalidTableCase) Check(t *testing.T, db *engine.Database, table sqlq.Table) *engine.Queue {
	t.Helper()
	if c.SetupSQL != "" {
		Exec(t, db, c.SetupSQL)
	}
	c.Change(&table)
	q := engine.NewQueue(db, table)
	err := OpenError(t, q, settle.Registration{})
	assert.Equal(t, c.Setting, err.Setting, "%v", err)
	assert.ErrorContains(t, err, c.Message)
	return q
}

// CheckInvalidDeadTable creates the tables jobs and dead with the given columns, and expects Open
// to reject dead as a dead-letter table. If deadColumns is empty, that table is not created.
func CheckInvalidDeadTable(t *testing.T, q *engine.Queue, jobsColumns, deadColumns, message string) {
	t.Helper()
	Exec(t, q.Database(), "CREATE TABLE jobs "+jobsColumns)
	if deadColumns != "" {
		Exec(t, q.Database(), "CREATE TABLE dead "+deadColumns)
	}
	err := OpenError(t, q, settle.Registration{MaxAttempts: 1, DeadLetter: "dead"})
	assert.Equal(t, "DeadLetter", err.Setting)
	assert.ErrorContains(t, err, message)
}

// CheckPoolTooSmall takes a queue whose pool has 8 connections. With locks, which hold a connection
// per worker, Open must reject 8 workers and accept 6. With leases it must accept leaseWorkers.
func CheckPoolTooSmall(t *testing.T, q *engine.Queue, leaseWorkers int, message string) {
	t.Helper()
	if Leased(q.Table()) {
		Open(t, q, settle.Registration{Workers: leaseWorkers})
		return
	}
	err := OpenError(t, q, settle.Registration{Workers: 8})
	assert.Equal(t, "Workers", err.Setting)
	assert.ErrorContains(t, err, message)
	Open(t, q, settle.Registration{Workers: 6})
}

// CheckInvalidCustomClaim expects a custom claim statement to fail, and to lock nothing, if it
// returns too many rows or too few columns. The table own must have two claimable rows. claim
// updates both and ends in "RETURNING "; columns is a valid list to follow it.
func CheckInvalidCustomClaim(t *testing.T, db *engine.Database, table sqlq.Table, claim, columns string) {
	t.Helper()
	const unlocked = "SELECT count(*) FROM own WHERE lock IS NULL"
	table.Statements.Claim = claim + columns
	c := Open(t, engine.NewQueue(db, table), settle.Registration{})
	_, err := c.Receive(t.Context(), make([]*settle.Delivery, 1))
	require.ErrorContains(t, err, ":limit was 1")
	assert.Equal(t, 2, One[int](t, db, unlocked))

	table.Statements.Claim = claim + "id, body"
	err = OpenError(t, engine.NewQueue(db, table), settle.Registration{})
	require.ErrorContains(t, err, "returns 2 columns, expected 5")
	assert.Equal(t, 2, One[int](t, db, unlocked))
}

// CheckClaimIndexWarning expects no startup warning until the index jobs_claim is dropped.
func CheckClaimIndexWarning(t *testing.T, q *engine.Queue) {
	t.Helper()
	assert.Empty(t, OpenWarnings(t, q, settle.Options{}))
	Exec(t, q.Database(), "DROP INDEX jobs_claim")
	assert.NotEmpty(t, OpenWarnings(t, q, settle.Options{}), "a missing index must be reported")
}

// CheckServerAddress expects a queue and its publish middleware to report the server want. open
// returns a queue with the given middleware. The middleware ends the publish, so nothing is dialled.
func CheckServerAddress(t *testing.T, want settle.Server, open func(settle.PublishMiddleware) *engine.Queue) {
	t.Helper()
	var seen settle.Server
	q := open(func(settle.PublishFunc) settle.PublishFunc {
		return func(ctx context.Context, _ settle.Place, _ []settle.Message) error {
			seen = settle.ServerFrom(ctx)
			return nil
		}
	})
	assert.Equal(t, want, q.Server())
	require.NoError(t, q.Publish(t.Context(), settle.Message{}))
	assert.Equal(t, want, seen)
}
