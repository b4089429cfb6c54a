package sqltest

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// This file tests the cancellation of waiting and running messages.

// assertCancelled checks that a cancelled message has ended, and that its unique key can be used
// again.
func assertCancelled(t *testing.T, q *engine.Queue, id string, key settle.Unique) {
	t.Helper()
	m, err := q.Get(t.Context(), id)
	if q.Table().ProcessedAt == "" {
		assert.ErrorIs(t, err, sqlq.ErrNotFound)
	} else {
		require.NoError(t, err)
		assert.Equal(t, sqlq.StateCompleted, m.State)
		assert.Equal(t, settle.ErrCancelled.Error(), m.Cause)
	}
	assert.ErrorIs(t, q.Cancel(t.Context(), id), sqlq.ErrNotFound, "a second Cancel should not find the message")
	assert.True(t, publishUnique(t, q, key), "the unique key should be free")
	again, err := q.GetUnique(t.Context(), key.Key)
	require.NoError(t, err)
	require.NoError(t, q.Cancel(t.Context(), again.ID))
}

func cancelWaiting(t *testing.T, db *engine.Database, table sqlq.Table) {
	q := Create(t, db, table)
	c := Open(t, q, settle.Registration{})
	for _, delay := range []time.Duration{0, time.Hour} {
		key := settle.Unique{Key: "k"}
		require.NoError(t, q.Publish(t.Context(), settle.Message{Delay: delay, Unique: key}))
		m, err := q.GetUnique(t.Context(), "k")
		require.NoError(t, err)
		require.NoError(t, q.Cancel(t.Context(), m.ID))
		assertCancelled(t, q, m.ID, key)
		RequireNoDelivery(t, c, "a cancelled message was delivered")
	}
}

// noticeLog collects the notices that a source reports.
type noticeLog struct {
	mu  sync.Mutex // guards all
	all []settle.Notice
}

func (n *noticeLog) add(one settle.Notice) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.all = append(n.all, one)
}

func (n *noticeLog) kinds(d *settle.Delivery) (all []settle.NoticeKind) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, one := range n.all {
		if one.Delivery == d {
			all = append(all, one.Kind)
		}
	}
	return all
}

// cancelInFlight cancels in-flight messages, from this process and from another. The consumer must be
// notified, and settling with any verdict must fail with ErrCancelled.
func cancelInFlight(t *testing.T, db *engine.Database, table sqlq.Table, kept bool) {
	if Leased(table) {
		table.Form = sqlq.Lease{For: time.Minute}
	}
	q := Create(t, db, table)
	here := q
	elsewhere := engine.NewQueue(OtherProcess(db), table)
	verdicts := []settle.Verdict{Ack, Drop, Retry, RetryAfter(time.Hour), DeadLetter, Release}
	var n noticeLog
	c := Open(t, q, settle.Registration{Workers: 4 * len(verdicts), MaxAttempts: 9, DeadLetter: "main.dead", Notify: n.add})
	type cancelled struct {
		d *settle.Delivery
		v settle.Verdict
	}
	var key settle.Unique // a new one for each message, which would otherwise wait for the cancelled ones
	take := func(v settle.Verdict) cancelled {
		key.Key += "k"
		require.NoError(t, q.Publish(t.Context(), settle.Message{Unique: key}))
		return cancelled{Receive(t, c, 1)[0], v}
	}
	var waits []cancelled
	for _, v := range verdicts {
		for i, by := range []*engine.Queue{here, elsewhere} {
			began := time.Now()
			one := take(v)
			require.NoError(t, by.Cancel(t.Context(), one.d.ID))
			assertCancelled(t, q, one.d.ID, key)
			if i == 0 {
				assert.Equal(t, []settle.NoticeKind{settle.NoticeCancelled}, n.kinds(one.d), "a local Cancel should notify immediately")
				assert.ErrorIs(t, Settle(c, one.d, v), settle.ErrCancelled, "%v", v)
				continue
			}
			if !kept { // the settlement detects that the row is gone
				assert.ErrorIs(t, Settle(c, one.d, v), settle.ErrCancelled, "%v", v)
				// The settlement sends no notice. The consumer's periodic check may have sent one,
				// but only for a row that was in flight for half a second.
				if kinds := n.kinds(one.d); len(kinds) > 0 {
					assert.Equal(t, []settle.NoticeKind{settle.NoticeCancelled}, kinds)
					assert.GreaterOrEqual(t, time.Since(began), 500*time.Millisecond)
				}
				one = take(v)
				require.NoError(t, by.Cancel(t.Context(), one.d.ID))
			}
			waits = append(waits, one)
		}
	}
	for _, one := range waits {
		require.Eventually(t, func() bool { return len(n.kinds(one.d)) > 0 }, Deadline, 10*time.Millisecond, "the consumer was not notified of the cancellation")
		assert.Equal(t, []settle.NoticeKind{settle.NoticeCancelled}, n.kinds(one.d))
		assert.ErrorIs(t, Settle(c, one.d, one.v), settle.ErrCancelled, "%v", one.v)
	}
	RequireNoDelivery(t, c, "a cancelled message was redelivered")
	left, err := q.Len(t.Context())
	require.NoError(t, err)
	assert.Zero(t, left)
	assert.Zero(t, One[int](t, db, "SELECT count(*) FROM jobs WHERE queue = 'main.dead'"))
	// The cancelled messages leave no lease or lock that blocks a new message.
	require.NoError(t, q.Publish(t.Context(), settle.Message{}))
	require.NoError(t, Settle(c, Receive(t, c, 1)[0], Ack))
}

// cancelBriefly cancels a running message with a short timeout. It doubles the timeout until
// Cancel has had time to find that the message is in flight.
func cancelBriefly(t *testing.T, q *engine.Queue, id string) error {
	for limit := 1200 * time.Millisecond; ; limit *= 2 {
		ctx, cancel := context.WithTimeout(t.Context(), limit)
		err := q.Cancel(ctx, id)
		cancel()
		if errors.Is(err, sqlq.ErrInFlight) || !errors.Is(err, context.DeadlineExceeded) || limit > Deadline {
			return err
		}
	}
}

// cancelLocked checks that a message held by a row lock cannot be cancelled or changed: each call
// returns ErrInFlight, and the message can still be acked.
func cancelLocked(t *testing.T, db *engine.Database, table sqlq.Table) {
	q := Create(t, db, table)
	c := Open(t, q, settle.Registration{})
	Publish(t, q, "a")
	a := Receive(t, c, 1)[0]
	elsewhere := engine.NewQueue(OtherProcess(db), table)
	for _, err := range []error{cancelBriefly(t, elsewhere, a.ID), elsewhere.Reschedule(t.Context(), a.ID, 0), elsewhere.SetPriority(t.Context(), a.ID, 1)} {
		assert.ErrorIs(t, err, sqlq.ErrInFlight)
	}
	for limit := 50 * time.Microsecond; limit < 3*time.Millisecond; limit += 50 * time.Microsecond { // interrupt the call at each of its steps
		ctx, cancel := context.WithCancel(t.Context())
		time.AfterFunc(limit, cancel)
		if err := elsewhere.Reschedule(ctx, a.ID, 0); !errors.Is(err, sqlq.ErrInFlight) {
			require.ErrorIs(t, err, context.Canceled)
			require.NotContains(t, err.Error(), "roll back", "the caller has no transaction")
		}
	}
	require.NoError(t, Settle(c, a, Ack), "the message should be unchanged")
}

// outcomeCounter counts the acks, drops and cancellations of each message id.
type outcomeCounter struct {
	mu                        sync.Mutex // guards what follows
	acked, dropped, cancelled map[string]int
	unexpected                []string
}

func newOutcomeCounter() *outcomeCounter {
	return &outcomeCounter{acked: make(map[string]int), dropped: make(map[string]int), cancelled: make(map[string]int)}
}

func (l *outcomeCounter) wasDropped(id string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.dropped[id] == 1
}

func (l *outcomeCounter) Received(ctx context.Context, _ *settle.Delivery) context.Context {
	return ctx
}

func (l *outcomeCounter) Noticed(n settle.Notice) {
	if n.Kind == settle.NoticeLeaseLost {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.unexpected = append(l.unexpected, fmt.Sprintf("row %s: %v: %v", n.Delivery.ID, n.Kind, n.Err))
	}
}

func (l *outcomeCounter) Settled(_ context.Context, s settle.Settled) {
	l.mu.Lock()
	defer l.mu.Unlock()
	switch {
	case s.Err == nil && s.Verdict.Action == settle.ActionAck:
		l.acked[s.Delivery.ID]++
	case s.Err == nil && s.Verdict.Action == settle.ActionDrop && errors.Is(s.Verdict.Cause, settle.ErrCancelled):
		l.dropped[s.Delivery.ID]++
	default:
		l.unexpected = append(l.unexpected, fmt.Sprintf("row %s: %v, %v: %v", s.Delivery.ID, s.Verdict.Action, s.Verdict.Cause, s.Err))
	}
}

// cancelEndsHandlerContext cancels a running message, from this process and from another. The
// handler's context must end with ErrCancelled. The message must be dropped, although its retry
// exceeds MaxAttempts, and the next message of its lane must run.
func cancelEndsHandlerContext(t *testing.T, db *engine.Database, table sqlq.Table) {
	if Leased(table) {
		table.Form = sqlq.Lease{For: time.Minute}
	}
	q := Create(t, db, table)
	l := newOutcomeCounter()
	ids := make(chan string)
	causes := make(chan error, 2)
	stop := Serve(t, func(rt *settle.Runtime) {
		rt.Observer = l
		rt.Handle(q, func(ctx context.Context, d *settle.Delivery) settle.Outcome {
			ids <- d.ID
			<-ctx.Done()
			causes <- context.Cause(ctx)
			return settle.Retry(ctx.Err())
		}, settle.Options{Workers: 1, MaxAttempts: 1, DeadLetter: "main.dead", Lane: func(d *settle.Delivery) string { return d.Key }})
	})
	for _, by := range []*engine.Queue{q, engine.NewQueue(OtherProcess(db), table)} {
		require.NoError(t, q.Publish(t.Context(), settle.Message{Key: "k"}))
		id := <-ids
		require.NoError(t, by.Cancel(t.Context(), id))
		require.ErrorIs(t, <-causes, settle.ErrCancelled)
		require.Eventually(t, func() bool { return l.wasDropped(id) }, Deadline, 10*time.Millisecond)
	}
	require.NoError(t, stop())
	assert.Empty(t, l.unexpected)
	assert.Zero(t, One[int](t, db, "SELECT count(*) FROM jobs"))
}

// cancelTimesOut ends the context of Cancel once the handler is interrupted, and before the handler
// returns. The cancellation is then withdrawn: the message must be redelivered and acked, unless it may
// start only once.
func cancelTimesOut(t *testing.T, db *engine.Database, table sqlq.Table, maxAttempts int) {
	q := Create(t, db, table)
	l := newOutcomeCounter()
	ids := make(chan string)
	goOn := make(chan struct{})
	waiting, giveUp := context.WithCancelCause(t.Context())
	defer giveUp(nil)
	stop := Serve(t, func(rt *settle.Runtime) {
		rt.Observer = l
		rt.Handle(q, func(ctx context.Context, d *settle.Delivery) settle.Outcome {
			select {
			case ids <- d.ID:
			case <-goOn:
				assert.Equal(t, 1, d.Attempt)
				return settle.Ack()
			}
			<-ctx.Done()
			giveUp(context.DeadlineExceeded)
			<-goOn
			return settle.Retry(ctx.Err())
		}, settle.Options{Workers: 1, MaxAttempts: maxAttempts, DeadLetter: "main.dead"})
	})
	Publish(t, q, "a")
	id := <-ids
	require.ErrorIs(t, q.Cancel(waiting, id), sqlq.ErrInFlight)
	close(goOn)
	if maxAttempts == 1 {
		Eventually(t, db, 1, "SELECT count(*) FROM jobs WHERE queue = 'main.dead' AND cause LIKE '%was interrupted%'")
		return
	}
	Eventually(t, db, 0, "SELECT count(*) FROM jobs")
	require.NoError(t, stop())
	assert.Equal(t, map[string]int{id: 1}, l.acked)
	assert.Empty(t, l.dropped)
}

// cancelMany cancels every other message, from this process and from another, while up to twenty
// workers handle them. Each message must be either acked once or cancelled once.
func cancelMany(t *testing.T, db *engine.Database, table sqlq.Table) {
	const workers = 20
	messages := 250
	if services.All() {
		messages = 1000
	}
	if Leased(table) {
		table.Form = sqlq.Lease{For: time.Minute}
	}
	q := Create(t, db, table)
	l := newOutcomeCounter()
	Publish(t, q, make([]string, messages)...)
	stop := Serve(t, func(rt *settle.Runtime) {
		rt.Observer = l
		rt.Handle(q, func(ctx context.Context, d *settle.Delivery) settle.Outcome {
			select {
			case <-ctx.Done():
				return settle.Retry(ctx.Err())
			case <-time.After(rand.N(10 * time.Millisecond)):
				return settle.Ack()
			}
		}, settle.Options{Workers: min(workers, max(1, poolSize(db)-4)), MaxAttempts: 3, DeadLetter: "main.dead"})
	})
	by := []*engine.Queue{q, engine.NewQueue(OtherProcess(db), table)}
	var all sync.WaitGroup
	for i := range 4 {
		all.Go(func() {
			for id := 1 + i; id <= messages; id += 8 { // in about the order in which they are handled
				err := by[i%2].Cancel(context.Background(), strconv.Itoa(id))
				l.mu.Lock()
				switch {
				case err == nil:
					l.cancelled[strconv.Itoa(id)]++
				case !errors.Is(err, sqlq.ErrNotFound) && !errors.Is(err, sqlq.ErrInFlight):
					l.unexpected = append(l.unexpected, err.Error())
				}
				l.mu.Unlock()
			}
		})
	}
	all.Wait()
	Eventually(t, db, 0, "SELECT count(*) FROM jobs")
	require.NoError(t, stop())
	assert.Empty(t, l.unexpected)
	for id := 1; id <= messages; id++ {
		name := strconv.Itoa(id)
		assert.Equal(t, 1, l.acked[name]+l.cancelled[name], "row %s: %d times acknowledged, %d times cancelled", name, l.acked[name], l.cancelled[name])
		assert.LessOrEqual(t, l.dropped[name], l.cancelled[name], "row %s", name)
	}
	t.Logf("%d acknowledged, %d cancelled, %d of them in flight", len(l.acked), len(l.cancelled), len(l.dropped))
	assert.NotEmpty(t, l.cancelled)
}

// poolSize returns the maximum size of the connection pool, or 1000 if it is unlimited.
func poolSize(db *engine.Database) int {
	if db.Room == nil || db.Room.Most() == 0 {
		return 1000
	}
	return db.Room.Most()
}

// cancelInFIFO checks cancellation in a FIFO queue. The next message of a key must not start while
// the previous one is running, and a cancelled waiting message is skipped.
func cancelInFIFO(t *testing.T, db *engine.Database) {
	table := sqlq.Standard("jobs", "main")
	table.FIFO = true
	table.Form = sqlq.Lease{For: time.Minute}
	q := Create(t, db, table)
	require.NoError(t, q.Publish(t.Context(), settle.Message{Key: "k", Body: []byte("a")}, settle.Message{Key: "k", Body: []byte("b")}, settle.Message{Key: "k", Body: []byte("c")}))
	c := Open(t, q, settle.Registration{Workers: 2})
	a := Receive(t, c, 1)[0]
	assert.ErrorIs(t, cancelBriefly(t, q, a.ID), sqlq.ErrInFlight)
	RequireNoDelivery(t, c, "b started while a was in flight")
	require.NoError(t, q.Cancel(t.Context(), findByBody(t, q, "b").ID))
	require.NoError(t, Settle(c, a, Ack))
	assert.Equal(t, []string{"c"}, Drain(t, c, 1))
}

// cancelRunsCustomDrop checks that Cancel runs the table's custom Drop statements.
func cancelRunsCustomDrop(t *testing.T, db *engine.Database) {
	table := sqlq.Standard("jobs", "main")
	table.Form = sqlq.Lease{For: time.Minute}
	table.Statements.Drop = []string{"UPDATE jobs SET queue = 'dropped', locked_until = NULL WHERE id = :id AND attempt = :attempt AND locked_until = :token"}
	q := Create(t, db, table)
	c := Open(t, q, settle.Registration{})
	Publish(t, q, "a")
	a := Receive(t, c, 1)[0]
	Publish(t, q, "b")
	for _, body := range []string{"a", "b"} {
		require.NoError(t, q.Cancel(t.Context(), findByBody(t, q, body).ID))
	}
	assert.ErrorIs(t, Settle(c, a, Ack), settle.ErrCancelled)
	assert.Equal(t, 2, One[int](t, db, "SELECT count(*) FROM jobs WHERE queue = 'dropped'"))
}
