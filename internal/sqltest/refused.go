package sqltest

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// This file is what is promised if the database refuses to have a row claimed.

// Watch counts the deliveries of handlers by id, and keeps what the runtime told of rows that are refused.
type Watch struct {
	mu      sync.Mutex // guards what follows
	handled map[string]int
	refused map[string]*settle.RefusedError
	lost    []error // why sessions ended, and settlements did
}

// Received implements settle.Observer.
func (w *Watch) Received(ctx context.Context, _ *settle.Delivery) context.Context { return ctx }

// Settled implements settle.Observer.
func (w *Watch) Settled(_ context.Context, s settle.Settled) {
	if s.Err != nil {
		w.lose(s.Err)
	}
}

// Noticed implements settle.Observer.
func (w *Watch) Noticed(n settle.Notice) {
	w.See(n)
	if n.Kind == settle.NoticeLost || n.Kind == settle.NoticeReopening {
		w.lose(n.Err)
	}
}

func (w *Watch) lose(err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.lost = append(w.lost, err)
}

// Lost returns why sessions ended, and why settlements failed for good.
func (w *Watch) Lost() []error {
	w.mu.Lock()
	defer w.mu.Unlock()
	return slices.Clone(w.lost)
}

// See is a Notify that keeps refusals.
func (w *Watch) See(n settle.Notice) {
	if n.Kind != settle.NoticeRefused {
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.refused == nil {
		w.refused = make(map[string]*settle.RefusedError)
	}
	id := n.ID
	if n.Delivery != nil {
		id = n.Delivery.ID
	}
	why := &settle.RefusedError{}
	errors.As(n.Err, &why)
	w.refused[id] = why
}

// Refused returns what was told of a row; nil: nothing.
func (w *Watch) Refused(id any) *settle.RefusedError {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.refused[fmt.Sprint(id)]
}

// Named are the ids that were told.
func (w *Watch) Named() (ids []string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for id := range w.refused {
		ids = append(ids, id)
	}
	return ids
}

// Handle counts a delivery.
func (w *Watch) Handle(d *settle.Delivery) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.handled == nil {
		w.handled = make(map[string]int)
	}
	w.handled[d.ID]++
}

// Handled returns how often each row was handled.
func (w *Watch) Handled() map[string]int {
	w.mu.Lock()
	defer w.mu.Unlock()
	all := make(map[string]int, len(w.handled))
	for id, n := range w.handled {
		all[id] = n
	}
	return all
}

// heard is a queue whose sessions tell a Watch what they tell the runtime.
type heard struct {
	settle.Source
	w *Watch
}

func (h heard) Open(ctx context.Context, r settle.Registration) (settle.Consumer, error) {
	notify := r.Notify
	r.Notify = func(n settle.Notice) {
		h.w.See(n)
		notify(n)
	}
	return h.Source.Open(ctx, r)
}

// ServeAcked runs a handler that acknowledges all rows, until the returned function is called or the test ends.
func ServeAcked(t testing.TB, q settle.Source, workers int) (w *Watch, stop func() error) {
	t.Helper()
	w = &Watch{}
	stop = Serve(t, func(rt *settle.Runtime) {
		rt.Observer = w
		rt.Handle(heard{q, w}, func(_ context.Context, d *settle.Delivery) settle.Outcome {
			w.Handle(d)
			return settle.Ack()
		}, settle.Options{Workers: workers, MaxAttempts: 50, DeadLetter: "main.dead"})
	})
	return w, stop
}

// Obstacle keeps the database from taking the claims of some rows of the standard table jobs, which has a hundred.
type Obstacle struct {
	Name   string
	Make   []string // statements
	Cure   []string
	Reason string  // is part of what is told
	IDs    []int64 // of the rows that are refused
}

// Stands checks what is promised if an obstacle stands: the other rows are handled once and are gone; each that is refused is named
// with the reason, is not dead, and is handled once when the obstacle is gone.
func (o *Obstacle) Stands(t *testing.T, db *engine.Database, q *engine.Queue, workers int) {
	const rows = 100
	bodies := make([]string, rows)
	for i := range bodies {
		bodies[i] = fmt.Sprint(i)
	}
	Publish(t, q, bodies...)
	o.StandsIn(t, db, q, workers, rows)
}

// StandsIn is Stands for a queue that has its rows.
func (o *Obstacle) StandsIn(t *testing.T, db *engine.Database, q *engine.Queue, workers, rows int) {
	for _, text := range o.Make {
		Exec(t, db, text)
	}
	w, stop := ServeAcked(t, q, workers)
	Eventually(t, db, len(o.IDs), Queued)
	for _, id := range o.IDs {
		require.Eventually(t, func() bool { return w.Refused(id) != nil }, Deadline, time.Millisecond, "row %d is not named", id)
		assert.Contains(t, w.Refused(id).Reason, o.Reason)
		assert.Equal(t, 1, One[int](t, db, fmt.Sprintf("SELECT count(*) FROM jobs WHERE id = %d", id)), "it is the odd ones that are left")
	}
	assert.Len(t, w.Named(), len(o.IDs), "no other is named")
	assert.Empty(t, w.Lost(), "the session goes on")
	for _, text := range o.Cure {
		Exec(t, db, text)
	}
	Eventually(t, db, 0, Queued)
	require.NoError(t, stop())
	assert.Zero(t, One[int](t, db, "SELECT count(*) FROM jobs WHERE queue = 'main.dead'"), "nothing is dead")
	handled := w.Handled()
	assert.Len(t, handled, rows)
	for id, n := range handled {
		assert.Equal(t, 1, n, "row %s", id)
	}
}

// WaitsAlone checks that a row whose claim has to wait keeps no other waiting: it is named, and comes when that is over. The statements in lock are
// run by somebody else, who ends his transaction in the end; odd makes the claim of the row with the id 3 wait for him.
func WaitsAlone(t *testing.T, db *engine.Database, q *engine.Queue, odd []string, lock string) {
	const rows = 40
	for i := range rows {
		Publish(t, q, fmt.Sprint(i))
	}
	for _, text := range odd {
		Exec(t, db, text)
	}
	conn, err := db.DB.Conn(t.Context())
	require.NoError(t, err)
	foreign, err := conn.Begin(t.Context(), engine.Step{SQL: lock})
	require.NoError(t, err)
	over := sync.OnceFunc(func() { _ = errors.Join(foreign.Rollback(context.Background()), conn.Close()) })
	t.Cleanup(over)
	w, stop := ServeAcked(t, q, 4)
	Eventually(t, db, 1, Queued)
	require.Eventually(t, func() bool { return w.Refused(3) != nil }, Deadline, time.Millisecond, "it is not named")
	assert.Contains(t, w.Refused(3).Reason, "lock")
	Publish(t, q, "another")
	Eventually(t, db, 1, Queued)
	over()
	Eventually(t, db, 0, Queued)
	require.NoError(t, stop())
	assert.Equal(t, []string{"3"}, w.Named())
	assert.Zero(t, One[int](t, db, "SELECT count(*) FROM jobs"), "nothing is dead")
	for id, n := range w.Handled() {
		assert.Equal(t, 1, n, "row %s", id)
	}
}

// KeepsItsOwn checks that a session does not claim anew what it has in work, also if that could not be renewed until its lease was over: whoever had handled it
// could not settle it any more. odd keeps the row with the id 3 from being renewed.
func KeepsItsOwn(t *testing.T, db *engine.Database, q *engine.Queue, odd []string) {
	Publish(t, q, "1", "2", "3")
	for _, text := range odd {
		Exec(t, db, text)
	}
	lost := make(chan struct{})
	c := Open(t, q, settle.Registration{Workers: 4, Notify: func(n settle.Notice) {
		if n.Kind == settle.NoticeLeaseLost {
			close(lost)
		}
	}})
	ds := Receive(t, c, 3)
	require.Len(t, ds, 3)
	await(t, lost, "it was renewed")
	Nothing(t, c, "its lease is over, and it is in work")
	for _, err := range SettleAll(c, Ack, ds...) {
		require.NoError(t, err)
	}
	assert.Zero(t, One[int](t, db, "SELECT count(*) FROM jobs"))
}

// KeepsItsPlace is KeepsItsOwn for a queue that is one line: who is in work stays the head of it, and the next waits. odd keeps the row with the id 3
// from being renewed.
func KeepsItsPlace(t *testing.T, db *engine.Database, q *engine.Queue, odd []string) {
	Publish(t, q, "1", "2", "3", "4")
	for _, text := range odd {
		Exec(t, db, text)
	}
	lost := make(chan struct{})
	c := Open(t, q, settle.Registration{Workers: 4, Notify: func(n settle.Notice) {
		if n.Kind == settle.NoticeLeaseLost {
			close(lost)
		}
	}})
	for _, body := range []string{"1", "2"} {
		ds := Receive(t, c, 4)
		require.Equal(t, []string{body}, Bodies(ds))
		require.NoError(t, Settle(c, ds[0], Ack))
	}
	third := Receive(t, c, 4)
	await(t, lost, "it was renewed")
	Nothing(t, c, "the head of the line is in work")
	require.NoError(t, Settle(c, third[0], settle.Verdict{Action: settle.ActionRetry}))
	require.Equal(t, []string{"3"}, Bodies(Receive(t, c, 4)), "one that is retried stays the head")
}

// LineWaits checks that in a FIFO queue the rest of a line waits behind its head while the database refuses to have that claimed, and that
// other lines go on; and that the order holds once the obstacle is gone. It stands in the way of the row with the id 3.
func (o *Obstacle) LineWaits(t *testing.T, db *engine.Database, q *engine.Queue) {
	const each = 8
	var all []settle.Message
	for i := range each {
		for _, key := range []string{"a", "b", "c"} { // the third is the first of c
			all = append(all, settle.Message{Key: key, Body: []byte(fmt.Sprint(i))})
		}
	}
	require.NoError(t, q.Publish(t.Context(), all...))
	for _, text := range o.Make {
		Exec(t, db, text)
	}
	var mu sync.Mutex // guards order
	order := make(map[string][]string)
	w := &Watch{}
	stop := Serve(t, func(rt *settle.Runtime) {
		rt.Observer = w
		rt.Handle(heard{q, w}, func(_ context.Context, d *settle.Delivery) settle.Outcome {
			mu.Lock()
			defer mu.Unlock()
			order[d.Key] = append(order[d.Key], string(d.Body))
			return settle.Ack()
		}, settle.Options{Workers: 4, MaxAttempts: 50, DeadLetter: "main.dead"})
	})
	Settled(t, db, w, each)
	require.Eventually(t, func() bool { return w.Refused(3) != nil }, Deadline, time.Millisecond, "it is not named")
	mu.Lock()
	assert.Empty(t, order["c"], "they wait behind the first")
	mu.Unlock()
	for _, text := range o.Cure {
		Exec(t, db, text)
	}
	Settled(t, db, w, 0)
	require.NoError(t, stop())
	assert.Len(t, w.Named(), 1)
	assert.Empty(t, w.Lost())
	for key, bodies := range order {
		assert.Equal(t, []string{"0", "1", "2", "3", "4", "5", "6", "7"}, bodies, "key %s", key)
	}
	assert.Len(t, order, 3)
}

// StandsBeforeTx checks that handlers with a transaction get all rows but that with the id 3, for which the obstacle stands. handle registers a handler
// that acknowledges what it is given.
func (o *Obstacle) StandsBeforeTx(t *testing.T, db *engine.Database, q *engine.Queue, handle func(rt *settle.Runtime, told func(*settle.Delivery))) {
	Publish(t, q, "1", "2", "3", "4", "5", "6", "7", "8")
	for _, text := range o.Make {
		Exec(t, db, text)
	}
	w := &Watch{}
	stop := Serve(t, func(rt *settle.Runtime) {
		rt.Observer = w
		handle(rt, w.Handle)
	})
	Settled(t, db, w, 1)
	require.Eventually(t, func() bool { return w.Refused(3) != nil }, Deadline, time.Millisecond, "it is not named")
	for _, text := range o.Cure {
		Exec(t, db, text)
	}
	Settled(t, db, w, 0)
	require.NoError(t, stop())
	assert.Zero(t, One[int](t, db, "SELECT count(*) FROM jobs"), "nothing is dead")
	for id, n := range w.Handled() {
		assert.Equal(t, 1, n, "row %s", id)
	}
}

// Writing are the forms whose claims write to rows. The lease is one that a slow machine does not lose.
var Writing = []sqlq.Form{sqlq.Lease{}, sqlq.AdvisoryLock{}}

// FormName is the name of a form for a subtest.
func FormName(f sqlq.Form) string { return strings.TrimPrefix(fmt.Sprintf("%T", f), "sqlq.") }
