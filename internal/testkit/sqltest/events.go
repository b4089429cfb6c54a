package sqltest

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// This file tests custom events, which are defined in Table.Events.

// TxHandler is a transactional handler for any driver. tx is nil if there is no transaction.
type TxHandler func(ctx context.Context, tx engine.Execer, d *settle.Delivery) settle.Outcome

// RegisterTx registers a TxHandler for a table.
type RegisterTx func(rt *settle.Runtime, table sqlq.Table, h TxHandler) *settle.Subscription

// archiving defines the test events. "archived" moves a row to the table archive. The others are
// faulty: "nothing" matches no row, and "stays" leaves the row in the queue.
var archiving = map[string][]string{
	"archived": {
		"INSERT INTO archive (id, reason, pages, label) SELECT id, :reason, :pages, :label FROM jobs WHERE id = :id",
		"DELETE FROM jobs WHERE id = :id",
	},
	"nothing": {"UPDATE jobs SET cause = 'x' WHERE id = :id AND 1 = 0", "DELETE FROM jobs WHERE id = :id"},
	"stays":   {"UPDATE jobs SET cause = 'x' WHERE id = :id"},
}

func withArchive(t *testing.T, db *engine.Database, f sqlq.Form) (sqlq.Table, *engine.Queue) {
	t.Helper()
	Exec(t, db, "CREATE TABLE archive (id BIGINT PRIMARY KEY, reason VARCHAR(20) NOT NULL, pages BIGINT, label VARCHAR(20))")
	table := In(sqlq.Standard("jobs", "main"), f)
	table.Events = archiving
	return table, Create(t, db, table)
}

// Events settles half of the messages with a custom event and acks the others. The database
// rejects the event of one row, which must not affect the rest, and must succeed once the conflict
// is removed. If register is nil, a batch handler is used instead of a transactional one.
func Events(t *testing.T, db *engine.Database, f sqlq.Form, register RegisterTx) {
	t.Helper()
	table, q := withArchive(t, db, f)
	Exec(t, db, "CREATE TABLE ledger (line VARCHAR(20) NOT NULL)")
	const rows, odd = 40, 8
	Publish(t, q, make([]string, rows)...)
	Exec(t, db, fmt.Sprintf("INSERT INTO archive VALUES (%d, 'in the way', 0, '')", odd))
	handler := func(ctx context.Context, tx engine.Execer, d *settle.Delivery) settle.Outcome {
		if tx != nil {
			if _, err := tx.Exec(ctx, "INSERT INTO ledger VALUES ('"+d.ID+"')"); err != nil {
				return settle.Retry(err)
			}
		}
		if id, _ := strconv.Atoi(d.ID); id%2 == 0 {
			return settle.Event("archived", settle.Args{"reason": "r" + d.ID, "pages": id, "label": id}) // a number where text is stored
		}
		return settle.Ack()
	}
	var b SettlementLog
	var sub *settle.Subscription
	stop := Serve(t, func(rt *settle.Runtime) {
		rt.Observer = &b
		if register != nil {
			sub = register(rt, table, handler)
			return
		}
		sub = rt.HandleBatch(q, func(ctx context.Context, ds []*settle.Delivery) []settle.Outcome {
			all := make([]settle.Outcome, len(ds))
			for i, d := range ds {
				all[i] = handler(ctx, nil, d)
			}
			return all
		}, settle.Options{Workers: 2, BatchSize: 7, MaxAttempts: 5, DeadLetter: "main.dead"})
	})
	b.wait(t, db, 1, "SELECT count(*) FROM jobs")
	require.Eventually(t, func() bool { return b.Rejection(odd) != nil }, Deadline, time.Millisecond, "the rejected row was not reported")
	assert.Contains(t, b.Rejection(odd).Error(), "archived of row 8")
	assert.Equal(t, 1, One[int](t, db, "SELECT count(*) FROM jobs WHERE queue = 'main' AND id = 8"))
	assert.Zero(t, One[int](t, db, "SELECT count(*) FROM ledger WHERE line = '8'"), "the handler's write should be rolled back with the event")
	Exec(t, db, "DELETE FROM archive WHERE reason = 'in the way'")
	b.wait(t, db, 0, "SELECT count(*) FROM jobs")
	require.Eventually(t, func() bool { c := sub.Status().Counts; return c.Ack+c.Events["archived"] == rows }, Deadline, time.Millisecond)
	require.NoError(t, stop())

	assert.Equal(t, rows/2, One[int](t, db, "SELECT count(*) FROM archive WHERE reason = concat('r', id) AND pages = id AND label = concat('', id)"))
	assert.Equal(t, map[string]int64{"archived": rows / 2, "nothing": 0, "stays": 0}, sub.Status().Counts.Events)
	assert.Empty(t, b.OtherErrors())
	if register != nil {
		assert.Equal(t, rows, One[int](t, db, "SELECT count(*) FROM ledger"))
		assert.Equal(t, rows, One[int](t, db, "SELECT count(DISTINCT line) FROM ledger"))
	}
}

// EventsRollBack checks that an event fails and changes nothing in three cases: its first
// statement matches no row, it leaves the row in the queue, or another consumer has claimed the
// row.
func EventsRollBack(t *testing.T, db *engine.Database, f sqlq.Form) {
	t.Helper()
	_, q := withArchive(t, db, f)
	Publish(t, q, "a", "b", "c")
	c := Open(t, q, settle.Registration{})
	event := func(name string, args settle.Args) settle.Verdict {
		return settle.Verdict{Action: settle.ActionEvent, Event: &settle.NamedEvent{Name: name, Args: args}}
	}
	for _, name := range []string{"nothing", "stays"} {
		err := Settle(c, Receive(t, c, 1)[0], event(name, nil))
		require.True(t, settle.IsRefused(err), "%v", err)
		assert.ErrorContains(t, err, fmt.Sprintf("Events[%q]", name))
	}
	assert.Zero(t, One[int](t, db, "SELECT count(*) FROM jobs WHERE cause = 'x'"), "the event's write should be rolled back")

	if _, locked := f.(sqlq.RowLock); !locked { // a locked row cannot be claimed by another consumer
		d := Receive(t, c, 1)[0]
		Exec(t, db, "UPDATE jobs SET attempt = attempt + 1")
		require.ErrorIs(t, Settle(c, d, event("archived", settle.Args{"reason": "r", "pages": nil, "label": nil})), settle.ErrLeaseLost)
	}
	assert.Zero(t, One[int](t, db, "SELECT count(*) FROM archive"))
	assert.Equal(t, 3, One[int](t, db, "SELECT count(*) FROM jobs"))
}

// EventValidation checks that invalid events fail validation when the queue is opened.
func EventValidation(t *testing.T, db *engine.Database) {
	t.Helper()
	table := sqlq.Standard("jobs", "main")
	Create(t, db, table)
	const remove = "DELETE FROM jobs WHERE id = :id"
	for _, c := range []struct {
		name string
		sql  []string
		says string
	}{
		{"archived", nil, "has no statements"},
		{"archived", []string{"DELETE FROM jobs"}, "does not use :id"},
		{"archived", []string{"DELETE FORM jobs WHERE id = :id"}, "rejected by the database"},
		{"archived", []string{remove, "UPDATE jobs SET nope = 1"}, "rejected by the database"},
		{"archived?", []string{remove}, "invalid name"},
		{"Dead_Letter", []string{remove}, "reserved"},
	} {
		table.Events = map[string][]string{c.name: c.sql}
		e := OpenError(t, engine.NewQueue(db, table), settle.Registration{})
		assert.Equal(t, fmt.Sprintf("Events[%q]", c.name), e.Setting)
		assert.ErrorContains(t, e, c.says)
	}
	table.Events = archiving
	text, err := engine.NewQueue(db, table).SQL(t.Context(), settle.Options{})
	require.NoError(t, err)
	assert.Contains(t, text, "-- event archived\nINSERT INTO archive")
	_, keeps, _ := strings.Cut(text, "-- before an event")
	keeps, _, _ = strings.Cut(keeps, ";")
	assert.True(t, strings.HasSuffix(keeps, db.Dialect.Latest("")), "%q should lock the row", keeps)
}
