package sqltest

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// OtherProcess returns the database as another process sees it. It shares db's connections, but not
// its in-process notifications.
func OtherProcess(db *engine.Database) *engine.Database {
	shared := &engine.Shared{}
	if db.OneWriter {
		shared.Gate = engine.NewGate()
	}
	return &engine.Database{
		Dialect: db.Dialect, DB: db.DB, Durable: db.Durable, OneWriter: db.OneWriter, Room: db.Room, Poll: db.Poll,
		Shared: func(context.Context) (*engine.Shared, error) { return shared, nil },
	}
}

// findByBody returns the listed message that has the given body.
func findByBody(t testing.TB, q *engine.Queue, body string) sqlq.Info {
	t.Helper()
	page, _, err := q.List(t.Context(), sqlq.ListQuery{})
	require.NoError(t, err)
	for _, m := range page {
		if string(m.Message.Body) == body {
			return m
		}
	}
	t.Fatalf("no message %q among %v", body, page)
	return sqlq.Info{}
}

// Messages tests reading, listing, cancelling and changing individual messages in each form.
func Messages(t *testing.T, fresh func(testing.TB) *engine.Database, forms ...sqlq.Form) {
	standard := sqlq.Standard("jobs", "main")
	standard.Priority = "priority"
	kept := standard
	kept.ProcessedAt = "processed_at"
	for _, f := range forms {
		name := fmt.Sprintf("%T", f)[len("sqlq."):]
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			t.Run("shown", func(t *testing.T) { reportsEachState(t, fresh(t), In(kept, f)) })
			t.Run("cancelled while it waits", func(t *testing.T) { cancelWaiting(t, fresh(t), In(standard, f)) })
			t.Run("cancelled while it waits, and kept", func(t *testing.T) { cancelWaiting(t, fresh(t), In(kept, f)) })
			t.Run("changed", func(t *testing.T) { reschedulesAndSetsPriority(t, fresh(t), In(standard, f)) })
			t.Run("in a transaction", func(t *testing.T) { changesInTransaction(t, fresh(t), In(standard, f)) })
			if _, locked := f.(sqlq.RowLock); locked {
				t.Run("cancelled in work", func(t *testing.T) { cancelLocked(t, fresh(t), In(standard, f)) })
				t.Run("cancelled in vain", func(t *testing.T) { cancelTimesOut(t, fresh(t), In(standard, f), 1) })
			} else {
				t.Run("cancelled in work", func(t *testing.T) { cancelInFlight(t, fresh(t), In(standard, f), false) })
				t.Run("cancelled in work, and kept", func(t *testing.T) { cancelInFlight(t, fresh(t), In(kept, f), true) })
			}
			t.Run("a handler hears of it", func(t *testing.T) { cancelEndsHandlerContext(t, fresh(t), In(standard, f)) })
			t.Run("cancelled in bulk", func(t *testing.T) { cancelMany(t, fresh(t), In(standard, f)) })
		})
	}
	t.Run("pages", func(t *testing.T) { listsInPages(t, fresh(t)) })
	line := sqlq.Standard("jobs", "main")
	line.FIFO = true
	line.Form = sqlq.Lease{}
	t.Run("a handler hears of it in a line", func(t *testing.T) { cancelEndsHandlerContext(t, fresh(t), line) })
	t.Run("cancelled in vain in a line", func(t *testing.T) { cancelTimesOut(t, fresh(t), line, 2) })
	t.Run("cancelled in vain with one attempt", func(t *testing.T) { cancelTimesOut(t, fresh(t), line, 1) })
	t.Run("cancelled after its claim was lost", func(t *testing.T) { cancelLostClaim(t, fresh(t), line) })
	t.Run("lines", func(t *testing.T) { cancelInFIFO(t, fresh(t)) })
	t.Run("statements of the user's", func(t *testing.T) { cancelRunsCustomDrop(t, fresh(t)) })
}

// reportsEachState creates a message in each state, and checks what Get and List report.
func reportsEachState(t *testing.T, db *engine.Database, table sqlq.Table) {
	q := Create(t, db, table)
	r := settle.Registration{MaxAttempts: 2, DeadLetter: "main.dead"}
	publish := func(body string, delay time.Duration) {
		t.Helper()
		require.NoError(t, q.Publish(t.Context(), settle.Message{
			ID: "id of " + body, Body: []byte(body), Key: "k", Priority: 3, Delay: delay, Headers: settle.Headers{"a": "b"}, Unique: settle.Unique{Key: body},
		}))
	}
	c := Open(t, q, r)
	publish("dead", 0)
	require.NoError(t, Settle(c, Receive(t, c, 1)[0], settle.Verdict{Action: settle.ActionDeadLetter, Cause: errors.New("it is broken")}))
	publish("done", 0)
	require.NoError(t, Settle(c, Receive(t, c, 1)[0], Ack))
	publish("work", 0)
	work := Receive(t, c, 1)[0]
	publish("later", time.Hour)
	publish("ready", 0)

	states := map[string]sqlq.State{"dead": sqlq.StateDead, "done": sqlq.StateCompleted, "work": sqlq.StateInFlight, "later": sqlq.StateDelayed, "ready": sqlq.StateReady}
	if !Leased(table) {
		states["work"] = sqlq.StateReady
	}
	ids := make(map[string]string)
	for _, s := range []sqlq.State{sqlq.StateReady, sqlq.StateDelayed, sqlq.StateInFlight, sqlq.StateCompleted, sqlq.StateDead} {
		selection := sqlq.ListQuery{State: s}
		if s == sqlq.StateDead {
			selection.DeadLetter = r.DeadLetter
		}
		page, next, err := q.List(t.Context(), selection)
		if s == sqlq.StateInFlight && !Leased(table) {
			assert.ErrorContains(t, err, "only a Lease")
			continue
		}
		require.NoError(t, err)
		assert.Empty(t, next)
		for _, m := range page {
			body := string(m.Message.Body)
			assert.Equal(t, states[body], m.State, body)
			assert.Equal(t, s, m.State, body)
			ids[body] = m.ID
		}
	}
	require.Len(t, ids, len(states))
	for body, id := range ids {
		m, err := q.Get(t.Context(), id)
		require.NoError(t, err)
		assert.Equal(t, id, m.ID)
		assert.Equal(t, settle.Message{ID: "id of " + body, Body: []byte(body), Key: "k", Priority: 3, Headers: settle.Headers{"a": "b"}}, m.Message)
		_, locked := table.Form.(sqlq.RowLock)
		assert.Equal(t, body == "dead" || !locked && (body == "done" || body == "work"), m.Attempts == 1, "%s: %d", body, m.Attempts)
		assert.WithinDuration(t, time.Now(), m.Published, time.Minute)
		want := states[body]
		group := "main"
		due := time.Now()
		switch body {
		case "dead":
			want = sqlq.StateElsewhere
			group = "main.dead"
			assert.Equal(t, "it is broken", m.Cause)
		case "later":
			due = due.Add(time.Hour)
		}
		assert.Equal(t, want, m.State, body)
		assert.Equal(t, group, m.Group)
		assert.WithinDuration(t, due, m.Due, time.Minute)
		assert.Equal(t, body == "done", !m.Processed.IsZero())
		assert.Equal(t, want == sqlq.StateInFlight, !m.LeasedUntil.IsZero())
	}
	m, err := q.GetUnique(t.Context(), "later")
	require.NoError(t, err)
	assert.Equal(t, ids["later"], m.ID)
	_, err = q.GetUnique(t.Context(), "done")
	assert.ErrorIs(t, err, sqlq.ErrNotFound, "a processed message should release its key")
	for _, id := range []string{"0", "987654321", "x", "", "\x00", "'"} {
		_, err := q.Get(t.Context(), id)
		assert.ErrorIs(t, err, sqlq.ErrNotFound, "%q", id)
	}
	for _, body := range []string{"dead", "done"} {
		assert.ErrorIs(t, q.Cancel(t.Context(), ids[body]), sqlq.ErrNotFound, body)
		assert.ErrorIs(t, q.Reschedule(t.Context(), ids[body], 0), sqlq.ErrNotFound, body)
		assert.ErrorIs(t, q.SetPriority(t.Context(), ids[body], 1), sqlq.ErrNotFound, body)
	}
	require.NoError(t, Settle(c, work, Ack))
}

func reschedulesAndSetsPriority(t *testing.T, db *engine.Database, table sqlq.Table) {
	db.Poll = 10 * time.Millisecond
	q := Create(t, db, table)
	elsewhere := engine.NewQueue(OtherProcess(db), table)
	c := Open(t, q, settle.Registration{})
	Publish(t, q, "before") // so that claims have a floor
	require.NoError(t, Settle(c, Receive(t, c, 1)[0], Ack))
	for _, by := range []*engine.Queue{q, elsewhere} {
		require.NoError(t, q.Publish(t.Context(), settle.Message{Body: []byte("a"), Delay: time.Hour}, settle.Message{Body: []byte("b"), Delay: time.Hour}))
		a := findByBody(t, q, "a")
		b := findByBody(t, q, "b")
		RequireNoDelivery(t, c, "a delayed message was delivered early")
		require.NoError(t, by.SetPriority(t.Context(), b.ID, 7))
		require.NoError(t, by.Reschedule(t.Context(), a.ID, 2*time.Hour))
		assert.WithinDuration(t, time.Now().Add(2*time.Hour), findByBody(t, q, "a").Due, time.Minute)
		require.NoError(t, db.Transact(t.Context(), db.DB, func(ex engine.Execer) error { // make both due together
			return errors.Join(by.RescheduleIn(t.Context(), ex, a.ID, 0), by.RescheduleIn(t.Context(), ex, b.ID, 0))
		}))
		d := Receive(t, c, 1)[0]
		assert.Equal(t, "b", string(d.Body), "b has the higher priority")
		if Leased(table) {
			assert.ErrorIs(t, by.Reschedule(t.Context(), d.ID, 0), sqlq.ErrInFlight)
			assert.ErrorIs(t, by.SetPriority(t.Context(), d.ID, 0), sqlq.ErrInFlight)
		}
		require.NoError(t, Settle(c, d, Ack))
		require.NoError(t, Settle(c, Receive(t, c, 1)[0], Ack))
	}
	Publish(t, q, "x")
	x := findByBody(t, q, "x")
	assert.ErrorContains(t, q.Reschedule(t.Context(), x.ID, -1), "negative")
	require.NoError(t, q.Publish(t.Context(), settle.Message{Body: []byte("e"), Expires: time.Hour}))
	e := findByBody(t, q, "e")
	assert.True(t, settle.IsPermanent(q.Reschedule(t.Context(), e.ID, 2*time.Hour)), "the message would expire before it is due")
	assert.Equal(t, e.Due, findByBody(t, q, "e").Due)
	require.NoError(t, q.Reschedule(t.Context(), e.ID, time.Minute))
	table.Priority = ""
	table.RetryAfter = ""
	bare := engine.NewQueue(db, table)
	assert.ErrorContains(t, bare.Reschedule(t.Context(), x.ID, 0), "RetryAfter")
	assert.ErrorContains(t, bare.SetPriority(t.Context(), x.ID, 0), "Priority")
}

func changesInTransaction(t *testing.T, db *engine.Database, table sqlq.Table) {
	q := Create(t, db, table)
	Publish(t, q, "a", "b")
	a := findByBody(t, q, "a")
	b := findByBody(t, q, "b")
	undone := errors.New("undone")
	both := func(ex engine.Execer) {
		require.ErrorIs(t, q.CancelIn(t.Context(), ex, "987654321"), sqlq.ErrNotFound)
		require.NoError(t, q.CancelIn(t.Context(), ex, a.ID), "the transaction should still be usable")
		require.ErrorIs(t, q.CancelIn(t.Context(), ex, a.ID), sqlq.ErrNotFound)
		require.NoError(t, q.SetPriorityIn(t.Context(), ex, b.ID, 5))
		require.NoError(t, q.RescheduleIn(t.Context(), ex, b.ID, time.Hour))
		m, err := q.GetIn(t.Context(), ex, b.ID)
		require.NoError(t, err)
		assert.Equal(t, sqlq.StateDelayed, m.State)
		page, _, err := q.ListIn(t.Context(), ex, sqlq.ListQuery{})
		require.NoError(t, err)
		assert.Len(t, page, 1)
	}
	require.ErrorIs(t, db.Transact(t.Context(), db.DB, func(ex engine.Execer) error {
		both(ex)
		return undone
	}), undone)
	page, _, err := q.List(t.Context(), sqlq.ListQuery{State: sqlq.StateReady})
	require.NoError(t, err)
	assert.Len(t, page, 2, "the rollback should restore both messages")
	require.NoError(t, db.Transact(t.Context(), db.DB, func(ex engine.Execer) error {
		both(ex)
		return nil
	}))
	m, err := q.Get(t.Context(), b.ID)
	require.NoError(t, err)
	assert.Equal(t, 5, m.Message.Priority)
	assert.Error(t, q.CancelIn(t.Context(), nil, b.ID))
}

// listsInPages pages through a queue whose rows are separated by more rows of another queue than
// one call of List scans.
func listsInPages(t *testing.T, db *engine.Database) {
	q := Create(t, db, sqlq.Standard("jobs", "main"))
	other := Create(t, db, sqlq.Standard("jobs", "other"))
	Publish(t, q, "first")
	for range 11 {
		Publish(t, other, make([]string, 1000)...)
	}
	Publish(t, q, make([]string, 250)...)
	Publish(t, q, "last")
	for _, newest := range []bool{false, true} {
		s := sqlq.ListQuery{Newest: newest}
		calls := 0
		var all []sqlq.Info
		for {
			page, next, err := q.List(t.Context(), s)
			require.NoError(t, err)
			assert.LessOrEqual(t, len(page), 100)
			all = append(all, page...)
			s.After = next
			calls++
			if next == "" {
				break
			}
		}
		assert.Len(t, all, 252)
		assert.Less(t, calls, 7)
		first := string(all[0].Message.Body)
		last := string(all[251].Message.Body)
		assert.Equal(t, [2]string{"first", "last"}, map[bool][2]string{false: {first, last}, true: {last, first}}[newest])
	}
	for _, bad := range []sqlq.ListQuery{{Limit: -1}, {Limit: 1001}, {State: sqlq.StateDead}, {State: sqlq.StateReady, DeadLetter: "x"}, {State: sqlq.StateElsewhere}, {After: "x"}} {
		_, _, err := q.List(t.Context(), bad)
		var config *settle.ConfigError
		assert.ErrorAs(t, err, &config, "%+v", bad)
	}
}
