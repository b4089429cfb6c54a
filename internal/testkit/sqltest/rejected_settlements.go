package sqltest

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// This file tests what happens when the database rejects the settlement of a row.

// SettlementLog records the handler calls and settlement errors of each message id.
type SettlementLog struct {
	faultRemoved atomic.Bool // set when the rejections end

	mu      sync.Mutex // guards what follows
	handled map[string]int
	refused map[string]*settle.RefusedError // the last rejection
	other   map[string]error                // an error other than a rejection
}

// Handle records a handler call and returns the number of calls for the message so far.
func (b *SettlementLog) Handle(d *settle.Delivery) int {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.handled == nil {
		b.handled = make(map[string]int)
	}
	b.handled[d.ID]++
	return b.handled[d.ID]
}

// Settle records the result of a settlement.
func (b *SettlementLog) Settle(d *settle.Delivery, err error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.refused == nil {
		b.refused = make(map[string]*settle.RefusedError)
		b.other = make(map[string]error)
	}
	var r *settle.RefusedError
	switch {
	case errors.As(err, &r):
		b.refused[d.ID] = r
	case err != nil:
		if before := b.other[d.ID]; before == nil || isLockTimeout(before) {
			b.other[d.ID] = err
		}
	case isLockTimeout(b.other[d.ID]): // the retry succeeded
		delete(b.other, d.ID)
	}
}

// Rejection returns the last rejection of a message, or nil.
func (b *SettlementLog) Rejection(id any) *settle.RefusedError {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.refused[fmt.Sprint(id)]
}

// Handled returns the number of handler calls for each message.
func (b *SettlementLog) Handled() map[string]int {
	b.mu.Lock()
	defer b.mu.Unlock()
	return maps.Clone(b.handled)
}

// OtherErrors returns the errors other than rejections, by message id. It omits a lock timeout if the
// settlement succeeded later.
func (b *SettlementLog) OtherErrors() map[string]error {
	b.mu.Lock()
	defer b.mu.Unlock()
	return maps.Clone(b.other)
}

// Audit wraps a source so that b records all of its settlements.
func (b *SettlementLog) Audit(s settle.Source) settle.Source { return audited{s, b} }

type audited struct {
	settle.Source
	b *SettlementLog
}

func (a audited) Open(ctx context.Context, r settle.Registration) (settle.Consumer, error) {
	c, err := a.Source.Open(ctx, r)
	if err != nil {
		return nil, err
	}
	return auditedConsumer{c, a.b}, nil
}

type auditedConsumer struct {
	settle.Consumer
	b *SettlementLog
}

// Settle replaces the runtime's fixed deadline with one that scales with load: bisecting a full batch
// takes hundreds of statements. Cancellation still applies.
func (c auditedConsumer) Settle(ctx context.Context, batch []settle.Settlement) {
	scaled, cancel := context.WithTimeout(context.WithoutCancel(ctx), Deadline)
	defer cancel()
	defer context.AfterFunc(ctx, func() {
		if !errors.Is(ctx.Err(), context.DeadlineExceeded) {
			cancel()
		}
	})()
	c.Consumer.Settle(scaled, batch)
	for i := range batch {
		c.b.Settle(batch[i].Delivery, batch[i].Err)
	}
}

// SettlementCase is a settlement for [RejectRows] to reject, with the handler logic that leads to it.
type SettlementCase struct {
	Operation
	// Decide returns the outcome of the nth call for a message. rejected reports whether the
	// database currently rejects the row.
	Decide func(id int64, nth int, rejected bool) settle.Outcome
	Left   string // a query that counts the unsettled rows
	Dead   int    // one in Dead messages is dead-lettered; 0 means none
}

var errOfHandler = errors.New("the handler says so")

// SettlementCases returns the settlements that a trigger can reject in the form f.
func SettlementCases(f sqlq.Form) []SettlementCase {
	all := slices.Clone(settlementCases)
	switch f.(type) {
	case sqlq.RowLock:
		all[1].Operation = OnRowLockRetry
	case sqlq.AdvisoryLock: // a retry writes only its cause, which is optional
		all = slices.Delete(all, 1, 2)
	}
	return all
}

var settlementCases = []SettlementCase{
	{OnAck, func(int64, int, bool) settle.Outcome { return settle.Ack() }, "SELECT count(*) FROM jobs", 0},
	{OnRetry, func(_ int64, nth int, rejected bool) settle.Outcome {
		if nth == 1 || rejected {
			return settle.Retry(errOfHandler)
		}
		return settle.Ack()
	}, "SELECT count(*) FROM jobs", 0},
	{OnDeadLetter, func(id int64, _ int, _ bool) settle.Outcome {
		if id%2 == 0 { // mix the rejected dead letters with acks
			return settle.Ack()
		}
		return settle.DeadLetter(errOfHandler)
	}, Queued, 2},
}

// RejectedByForeignKey is [RejectedSettlements] for acks that a foreign key of another table rejects.
func RejectedByForeignKey(t *testing.T, db *engine.Database, q *engine.Queue, register Register, o settle.Options, again bool) {
	t.Helper()
	ack := settlementCases[0]
	ack.Operation = OnReference
	key := TriggerError{Name: "a foreign key"}
	RejectedSettlements(t, db, q, ack, register, o, again, key, key)
}

// Register registers a handler of a test, in a transaction or without one.
type Register func(*settle.Runtime, settle.Handler, settle.Options)

// RejectedSettlements publishes to the standard table jobs, and makes the database reject the
// settlement of one row in twenty, each with a different error. The other rows must be settled
// normally. The rejected rows must be reported, must not be dead-lettered by mistake, and must be
// settled once the rejections end. again allows them to be redelivered meanwhile. If register is
// nil, Runtime.Handle is used.
func RejectedSettlements(t *testing.T, db *engine.Database, q *engine.Queue, s SettlementCase, register Register, o settle.Options, again bool, raises ...TriggerError) {
	t.Helper()
	Publish(t, q, make([]string, RejectEvery*len(raises))...)
	RejectRows(t, db, s.Operation, raises...)
	var b SettlementLog
	if register == nil {
		register = func(rt *settle.Runtime, h settle.Handler, o settle.Options) { rt.Handle(b.Audit(q), h, o) }
	}
	o.MaxAttempts = 5
	o.DeadLetter = "main.dead"
	stop := Serve(t, func(rt *settle.Runtime) {
		rt.Observer = &b
		register(rt, func(_ context.Context, d *settle.Delivery) settle.Outcome {
			id, _ := strconv.ParseInt(d.ID, 10, 64)
			return s.Decide(id, b.Handle(d), IsRejectedRow(id) && !b.faultRemoved.Load())
		}, o)
	})
	b.checkRejections(t, db, s, again, raises)
	require.NoError(t, stop())
}

// Received implements settle.Observer.
func (b *SettlementLog) Received(ctx context.Context, _ *settle.Delivery) context.Context { return ctx }

// Settled implements settle.Observer.
func (b *SettlementLog) Settled(_ context.Context, s settle.Settled) { b.Settle(s.Delivery, s.Err) }

// Noticed implements settle.Observer.
func (b *SettlementLog) Noticed(n settle.Notice) {
	if n.Kind == settle.NoticeRefused && n.Delivery != nil {
		b.Settle(n.Delivery, n.Err)
	}
}

func (b *SettlementLog) checkRejections(t *testing.T, db *engine.Database, s SettlementCase, again bool, raises []TriggerError) {
	t.Helper()
	began := time.Now()
	codes := make(map[string]string, len(raises)) // id and code
	ids := make([]int64, 0, len(raises))
	for i := range raises {
		id := int64(i*RejectEvery + 7)
		codes[strconv.FormatInt(id, 10)] = raises[i].Name
		ids = append(ids, id)
	}
	b.wait(t, db, len(ids), s.Left)
	for _, id := range ids {
		require.Eventually(t, func() bool { return b.Rejection(id) != nil }, Deadline, time.Millisecond, "%s: row %d was not reported as rejected: %v", codes[fmt.Sprint(id)], id, b.OtherErrors()[fmt.Sprint(id)])
	}
	if s.Dead == 0 {
		assert.Equal(t, len(ids), One[int](t, db, Queued), "the rejected rows should not be dead-lettered")
	}
	b.faultRemoved.Store(true) // before the trigger is dropped, since redelivery can be immediate
	StopRejecting(t, db, s.Operation, len(raises))
	b.waitFor(t, db, 0, s.Left, Deadline+2*time.Since(began)) // allow for the exponential backoff
	if s.Dead > 0 {
		assert.Equal(t, RejectEvery*len(raises)/s.Dead, One[int](t, db, "SELECT count(*) FROM jobs WHERE queue = 'main.dead'"))
		assert.Zero(t, One[int](t, db, fmt.Sprintf("SELECT count(*) FROM jobs WHERE id %% %d <> 7 AND (cause IS NULL OR cause <> '%v')", RejectEvery, errOfHandler)), "each dead letter should have the handler's cause")
	}
	calls := 1
	if s.Name == OnRetry.Name {
		calls = 2
	}
	all := b.Handled()
	assert.Len(t, all, RejectEvery*len(raises))
	for _, id := range slices.Sorted(maps.Keys(all)) {
		if _, bad := codes[id]; !bad || !again {
			assert.Equal(t, calls, all[id], "row %s, %s: calls of its handler", id, codes[id])
		}
		if _, bad := codes[id]; !bad {
			assert.Nil(t, b.Rejection(id), "row %s should be unaffected", id)
			assert.NoError(t, b.OtherErrors()[id], "row %s should be unaffected", id)
		}
	}
}

// DeadLettersAmongAcks dead-letters one message in five with the given cause and acks the others.
// Each message must be handled once and settled without an error.
func DeadLettersAmongAcks(t *testing.T, db *engine.Database, q *engine.Queue, cause error) {
	t.Helper()
	const fives = 4
	bodies := make([]string, 0, 5*fives)
	for range fives {
		bodies = append(bodies, "odd", "a", "b", "c", "d")
	}
	Publish(t, q, bodies...)
	var b SettlementLog
	stop := Serve(t, func(rt *settle.Runtime) {
		rt.Handle(b.Audit(q), func(_ context.Context, d *settle.Delivery) settle.Outcome {
			b.Handle(d)
			if string(d.Body) == "odd" {
				return settle.DeadLetter(cause)
			}
			return settle.Ack()
		}, settle.Options{Workers: 4, MaxAttempts: 3, DeadLetter: "main.dead"})
	})
	b.wait(t, db, 0, Queued)
	require.NoError(t, stop())
	assert.Equal(t, fives, One[int](t, db, "SELECT count(*) FROM jobs WHERE queue = 'main.dead'"))
	assert.Len(t, b.Handled(), len(bodies))
	for id, calls := range b.Handled() {
		assert.Equal(t, 1, calls, "row %s: calls of its handler", id)
		assert.Nil(t, b.Rejection(id), "row %s", id)
	}
	assert.Empty(t, b.OtherErrors())
}

// wait waits until a count query returns want. It fails if the count is unchanged for Deadline.
func (b *SettlementLog) wait(t *testing.T, db *engine.Database, want int, query string) {
	t.Helper()
	b.waitFor(t, db, want, query, Deadline)
}

// waitFor is wait with a custom timeout.
func (b *SettlementLog) waitFor(t *testing.T, db *engine.Database, want int, query string, patience time.Duration) {
	t.Helper()
	last := -1
	since := time.Now()
	for ; ; time.Sleep(RecountDelay(last - want)) {
		n := One[int](t, db, query)
		if n == want {
			return
		}
		if n != last {
			last = n
			since = time.Now()
		}
		require.Less(t, time.Since(since), patience, "%d rows are left, want %d; errors other than rejections: %v", n, want, b.OtherErrors())
	}
}
