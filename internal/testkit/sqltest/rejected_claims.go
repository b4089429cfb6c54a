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

// This file tests what happens when the database rejects the claim of a row.

// ClaimObserver is an observer that counts handler calls by message id, and records the rejected
// rows that the runtime reports.
type ClaimObserver struct {
	mu      sync.Mutex // guards what follows
	handled map[string]int
	refused map[string]*settle.RefusedError
	lost    []error // the errors of lost sessions and failed settlements
}

// Received implements settle.Observer.
func (w *ClaimObserver) Received(ctx context.Context, _ *settle.Delivery) context.Context { return ctx }

// Settled implements settle.Observer.
func (w *ClaimObserver) Settled(_ context.Context, s settle.Settled) {
	if s.Err != nil {
		w.lose(s.Err)
	}
}

// Noticed implements settle.Observer.
func (w *ClaimObserver) Noticed(n settle.Notice) {
	w.RecordNotice(n)
	if n.Kind == settle.NoticeLost || n.Kind == settle.NoticeReopening {
		w.lose(n.Err)
	}
}

func (w *ClaimObserver) lose(err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.lost = append(w.lost, err)
}

// Lost returns the errors of lost sessions and permanently failed settlements.
func (w *ClaimObserver) Lost() []error {
	w.mu.Lock()
	defer w.mu.Unlock()
	return slices.Clone(w.lost)
}

// RecordNotice records a NoticeRefused and ignores other notices. It can serve as
// Registration.Notify.
func (w *ClaimObserver) RecordNotice(n settle.Notice) {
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

// Rejection returns the last rejection that was reported for a row, or nil.
func (w *ClaimObserver) Rejection(id any) *settle.RefusedError {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.refused[fmt.Sprint(id)]
}

// RejectedIDs returns the ids of the rows that were reported as rejected.
func (w *ClaimObserver) RejectedIDs() (ids []string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for id := range w.refused {
		ids = append(ids, id)
	}
	return ids
}

// Handle counts a delivery.
func (w *ClaimObserver) Handle(d *settle.Delivery) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.handled == nil {
		w.handled = make(map[string]int)
	}
	w.handled[d.ID]++
}

// Handled returns how often each row was handled.
func (w *ClaimObserver) Handled() map[string]int {
	w.mu.Lock()
	defer w.mu.Unlock()
	all := make(map[string]int, len(w.handled))
	for id, n := range w.handled {
		all[id] = n
	}
	return all
}

// observedSource wraps a source so that its notices also go to a [ClaimObserver].
type observedSource struct {
	settle.Source
	w *ClaimObserver
}

func (h observedSource) Open(ctx context.Context, r settle.Registration) (settle.Consumer, error) {
	notify := r.Notify
	r.Notify = func(n settle.Notice) {
		h.w.RecordNotice(n)
		notify(n)
	}
	return h.Source.Open(ctx, r)
}

// ServeAcked runs a handler that acknowledges all rows, until the returned function is called or
// the test ends.
func ServeAcked(t testing.TB, q settle.Source, workers int) (w *ClaimObserver, stop func() error) {
	t.Helper()
	w = &ClaimObserver{}
	stop = Serve(t, func(rt *settle.Runtime) {
		rt.Observer = w
		rt.Handle(observedSource{q, w}, func(_ context.Context, d *settle.Delivery) settle.Outcome {
			w.Handle(d)
			return settle.Ack()
		}, settle.Options{Workers: workers, MaxAttempts: 50, DeadLetter: "main.dead"})
	})
	return w, stop
}

// ClaimFault is a schema or data change that makes the database reject the claims of some rows in
// the standard table jobs.
type ClaimFault struct {
	Name     string
	Setup    []string // statements that cause the rejections
	Teardown []string // statements that end them
	Reason   string   // a substring of the reported reason
	IDs      []int64  // the rejected rows
}

// Check publishes 100 messages and applies the fault. The unaffected rows must be handled once
// and deleted. Each rejected row must be reported with the reason, stay in the queue, and be
// handled once after the fault is removed.
func (o *ClaimFault) Check(t *testing.T, db *engine.Database, q *engine.Queue, workers int) {
	const rows = 100
	bodies := make([]string, rows)
	for i := range bodies {
		bodies[i] = fmt.Sprint(i)
	}
	Publish(t, q, bodies...)
	o.CheckExistingRows(t, db, q, workers, rows)
}

// CheckExistingRows is [ClaimFault.Check] for a queue that already holds its rows.
func (o *ClaimFault) CheckExistingRows(t *testing.T, db *engine.Database, q *engine.Queue, workers, rows int) {
	AllowFallbacks(t) // the fault may end between a group and its parts
	for _, text := range o.Setup {
		Exec(t, db, text)
	}
	w, stop := ServeAcked(t, q, workers)
	Eventually(t, db, len(o.IDs), Queued)
	for _, id := range o.IDs {
		require.Eventually(t, func() bool { return w.Rejection(id) != nil }, Deadline, time.Millisecond, "row %d was not reported as rejected", id)
		assert.Contains(t, w.Rejection(id).Reason, o.Reason)
		assert.Equal(t, 1, One[int](t, db, fmt.Sprintf("SELECT count(*) FROM jobs WHERE id = %d", id)), "the rejected row should stay in the table")
	}
	assert.Len(t, w.RejectedIDs(), len(o.IDs), "only the rejected rows should be reported")
	assert.Empty(t, w.Lost(), "the session should stay open")
	for _, text := range o.Teardown {
		Exec(t, db, text)
	}
	Eventually(t, db, 0, Queued)
	require.NoError(t, stop())
	assert.Zero(t, One[int](t, db, "SELECT count(*) FROM jobs WHERE queue = 'main.dead'"), "no row should be dead-lettered")
	handled := w.Handled()
	assert.Len(t, handled, rows)
	for id, n := range handled {
		assert.Equal(t, 1, n, "row %s", id)
	}
}

// BlockedClaimIsIsolated checks that a claim that waits for a lock does not block other rows. The
// blocked row must be reported, and delivered after the lock is released. Another transaction runs
// lock, and the statements in setup make the claim of row 3 wait for that transaction.
func BlockedClaimIsIsolated(t *testing.T, db *engine.Database, q *engine.Queue, setup []string, lock string) {
	const rows = 40
	for i := range rows {
		Publish(t, q, fmt.Sprint(i))
	}
	for _, text := range setup {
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
	require.Eventually(t, func() bool { return w.Rejection(3) != nil }, Deadline, time.Millisecond, "row 3 was not reported as rejected")
	assert.Contains(t, w.Rejection(3).Reason, "lock")
	Publish(t, q, "another")
	Eventually(t, db, 1, Queued)
	over()
	Eventually(t, db, 0, Queued)
	require.NoError(t, stop())
	assert.Equal(t, []string{"3"}, w.RejectedIDs())
	assert.Zero(t, One[int](t, db, "SELECT count(*) FROM jobs"), "no row should be dead-lettered")
	for id, n := range w.Handled() {
		assert.Equal(t, 1, n, "row %s", id)
	}
}

// DoesNotReclaimInFlight checks that a session does not reclaim its own in-flight row after the lease
// expires. A second claim would keep the running handler from settling the row. The statements in
// setup make the renewal of row 3 fail.
func DoesNotReclaimInFlight(t *testing.T, db *engine.Database, q *engine.Queue, setup []string) {
	Publish(t, q, "1", "2", "3")
	for _, text := range setup {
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
	await(t, lost, "the lease was not reported as lost")
	RequireNoDelivery(t, c, "the session reclaimed its own in-flight row")
	for _, err := range SettleAll(c, Ack, ds...) {
		require.NoError(t, err)
	}
	assert.Zero(t, One[int](t, db, "SELECT count(*) FROM jobs"))
}

// ExpiredLeaseKeepsOrder is [DoesNotReclaimInFlight] for a FIFO queue with one key. The in-flight
// row must stay first after its lease expires, and the next row must wait. The statements in setup
// make the renewal of row 3 fail.
func ExpiredLeaseKeepsOrder(t *testing.T, db *engine.Database, q *engine.Queue, setup []string) {
	Publish(t, q, "1", "2", "3", "4")
	for _, text := range setup {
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
	await(t, lost, "the lease was not reported as lost")
	RequireNoDelivery(t, c, "a row was delivered while the first of its key was in flight")
	require.NoError(t, Settle(c, third[0], settle.Verdict{Action: settle.ActionRetry}))
	require.Equal(t, []string{"3"}, Bodies(Receive(t, c, 4)), "a retried row should stay first")
}

// CheckFIFO checks that a rejected claim in a FIFO queue blocks only the later messages of the
// same key. They must run in order after the fault is removed. The fault must affect row 3.
func (o *ClaimFault) CheckFIFO(t *testing.T, db *engine.Database, q *engine.Queue) {
	AllowFallbacks(t) // the fault may end between a group and its parts
	const each = 8
	var all []settle.Message
	for i := range each {
		for _, key := range []string{"a", "b", "c"} { // row 3 is the first of key c
			all = append(all, settle.Message{Key: key, Body: []byte(fmt.Sprint(i))})
		}
	}
	require.NoError(t, q.Publish(t.Context(), all...))
	for _, text := range o.Setup {
		Exec(t, db, text)
	}
	var mu sync.Mutex // guards order
	order := make(map[string][]string)
	w := &ClaimObserver{}
	stop := Serve(t, func(rt *settle.Runtime) {
		rt.Observer = w
		rt.Handle(observedSource{q, w}, func(_ context.Context, d *settle.Delivery) settle.Outcome {
			mu.Lock()
			defer mu.Unlock()
			order[d.Key] = append(order[d.Key], string(d.Body))
			return settle.Ack()
		}, settle.Options{Workers: 4, MaxAttempts: 50, DeadLetter: "main.dead"})
	})
	WaitQueued(t, db, w, each)
	require.Eventually(t, func() bool { return w.Rejection(3) != nil }, Deadline, time.Millisecond, "row 3 was not reported as rejected")
	mu.Lock()
	assert.Empty(t, order["c"], "key c should wait behind its rejected row")
	mu.Unlock()
	for _, text := range o.Teardown {
		Exec(t, db, text)
	}
	WaitQueued(t, db, w, 0)
	require.NoError(t, stop())
	assert.Len(t, w.RejectedIDs(), 1)
	assert.Empty(t, w.Lost())
	for key, bodies := range order {
		assert.Equal(t, []string{"0", "1", "2", "3", "4", "5", "6", "7"}, bodies, "key %s", key)
	}
	assert.Len(t, order, 3)
}

// CheckTx checks that a transactional handler receives the other rows while the claim of
// row 3 is rejected, and row 3 after the fault is removed. handle registers a handler that calls
// onDelivery and acks.
func (o *ClaimFault) CheckTx(t *testing.T, db *engine.Database, q *engine.Queue, handle func(rt *settle.Runtime, onDelivery func(*settle.Delivery))) {
	AllowFallbacks(t) // the fault may end between a group and its parts
	Publish(t, q, "1", "2", "3", "4", "5", "6", "7", "8")
	for _, text := range o.Setup {
		Exec(t, db, text)
	}
	w := &ClaimObserver{}
	stop := Serve(t, func(rt *settle.Runtime) {
		rt.Observer = w
		handle(rt, w.Handle)
	})
	WaitQueued(t, db, w, 1)
	require.Eventually(t, func() bool { return w.Rejection(3) != nil }, Deadline, time.Millisecond, "row 3 was not reported as rejected")
	for _, text := range o.Teardown {
		Exec(t, db, text)
	}
	WaitQueued(t, db, w, 0)
	require.NoError(t, stop())
	assert.Zero(t, One[int](t, db, "SELECT count(*) FROM jobs"), "no row should be dead-lettered")
	for id, n := range w.Handled() {
		assert.Equal(t, 1, n, "row %s", id)
	}
}

// WritingForms lists the forms whose claims update the row. The default lease is long enough for a
// slow machine.
var WritingForms = []sqlq.Form{sqlq.Lease{}, sqlq.AdvisoryLock{}}

// FormName is the name of a form for a subtest.
func FormName(f sqlq.Form) string { return strings.TrimPrefix(fmt.Sprintf("%T", f), "sqlq.") }
