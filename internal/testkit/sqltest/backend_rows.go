package sqltest

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// This file holds the tests of custom tables that all databases share.

// CheckIDType delivers the only row of the table own once per verdict. Each delivery must have the
// ID text and the typed row ID value. The last verdict must delete the row.
func CheckIDType(t *testing.T, q *engine.Queue, text string, value any, verdicts ...settle.Verdict) {
	t.Helper()
	c := Open(t, q, settle.Registration{})
	for i, v := range verdicts {
		d := Receive(t, c, 1)[0]
		assert.Equal(t, text, d.ID)
		assert.Equal(t, i+1, d.Attempt)
		var row sqlq.Row
		require.True(t, d.As(&row))
		assert.Equal(t, value, row.ID)
		require.NoError(t, Settle(c, d, v))
	}
	assert.Zero(t, One[int](t, q.Database(), "SELECT count(*) FROM own"))
}

// UnusualRow describes how a row with unusual column values must be delivered.
type UnusualRow struct {
	Body              string
	Attempt           int     // of the first delivery
	NextAttempt       int     // after a retry
	Tolerance         float64 // for both attempts: a claim cannot count past the column's maximum
	UnreadableHeaders bool
}

// Check takes a queue with the unusual row (ID 1) and a row "good" (ID 2). It expects both to be
// delivered, retries the unusual row once, and acks both.
func (want UnusualRow) Check(t *testing.T, q settle.Source, r settle.Registration) {
	t.Helper()
	c := Open(t, q, r)
	byID := map[string]*settle.Delivery{}
	for range 2 {
		d := Receive(t, c, 1)[0]
		byID[d.ID] = d
	}
	first := byID["1"]
	good := byID["2"]
	require.NotNil(t, first)
	require.NotNil(t, good)
	assert.Equal(t, want.Body, string(first.Body))
	assert.InDelta(t, want.Attempt, first.Attempt, want.Tolerance)
	assert.Equal(t, want.UnreadableHeaders, first.Headers.Get(sqlq.HeaderUnreadable) != "")
	delete(first.Headers, sqlq.HeaderUnreadable)
	assert.Empty(t, first.Headers)
	assert.Equal(t, "good", string(good.Body))

	require.NoError(t, Settle(c, first, Retry))
	second := Receive(t, c, 1)[0]
	assert.Equal(t, want.Body, string(second.Body))
	assert.InDelta(t, want.NextAttempt, second.Attempt, want.Tolerance)
	assert.GreaterOrEqual(t, second.Attempt, first.Attempt)
	require.NoError(t, Settle(c, second, Ack))
	require.NoError(t, Settle(c, good, Ack))
}

// DeadLetterCustomRow creates the tables jobs and dead with the given columns, inserts a row with
// payload "x" and amount 7, and dead-letters it. The caller checks the table dead.
func DeadLetterCustomRow(t *testing.T, q *engine.Queue, columns string) {
	t.Helper()
	for _, name := range []string{"jobs", "dead"} {
		Exec(t, q.Database(), "CREATE TABLE "+name+" "+columns)
	}
	Exec(t, q.Database(), "INSERT INTO jobs (payload, amount) VALUES ('x', 7)")
	c := Open(t, q, settle.Registration{MaxAttempts: 1, DeadLetter: "dead"})
	require.NoError(t, Settle(c, Receive(t, c, 1)[0], DeadLetter))
}
