package sqltest

import (
	"context"
	"fmt"
	"math/bits"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// WaitIdle waits until a consumer of an empty queue has finished its initial claims and polls, and
// has sent nothing for about 50 milliseconds.
func WaitIdle(t testing.TB, c *Counter) {
	t.Helper()
	last := int64(-1)
	still := 0
	require.Eventually(t, func() bool {
		now := c.Calls.Load()
		still++
		if now != last {
			last = now
			still = 0
		}
		return now > 0 && still > 5
	}, Deadline, 10*time.Millisecond, "the consumer does not become idle")
}

// IdleCost checks that an idle queue sends one read-only query per Poll interval, regardless of
// the number of workers. It sets db.Poll.
func IdleCost(t *testing.T, db *engine.Database, q *engine.Queue) {
	const poll = 50 * time.Millisecond
	db.Poll = poll
	sent := Count(db)
	Serve(t, func(rt *settle.Runtime) {
		rt.Handle(q, func(context.Context, *settle.Delivery) settle.Outcome { return settle.Ack() }, settle.Options{Workers: 8})
	})
	awaitIdlePolling(t, sent, poll)
}

// awaitIdlePolling waits until the consumers send at most one read-only query per poll interval. Each
// receiver claims once at startup, so this can take a while.
func awaitIdlePolling(t *testing.T, sent *Counter, poll time.Duration) {
	t.Helper()
	for began := time.Now(); ; {
		calls := sent.Calls.Load()
		begins := sent.Begins.Load()
		started := time.Now()
		require.Eventually(t, func() bool { return sent.Calls.Load() >= calls+10 }, Deadline, time.Millisecond, "the consumer stopped polling")
		polls := sent.Calls.Load() - calls
		most := int64(time.Since(started)/poll) + 1
		if polls <= most && begins == sent.Begins.Load() {
			return
		}
		require.Less(t, time.Since(began), Deadline, "want one read-only query per Poll: got %d calls, want at most %d; %d were claims", polls, most, sent.Begins.Load()-begins)
	}
}

// WakeActions returns the actions that must wake the idle consumers of the same process.
func WakeActions() map[string]func(t *testing.T, db *engine.Database, q *engine.Queue, holder settle.Consumer, held *settle.Delivery) {
	type wake = func(t *testing.T, db *engine.Database, q *engine.Queue, holder settle.Consumer, held *settle.Delivery)
	settled := func(v settle.Verdict) wake {
		return func(t *testing.T, _ *engine.Database, _ *engine.Queue, holder settle.Consumer, held *settle.Delivery) {
			require.NoError(t, Settle(holder, held, v))
		}
	}
	published := func(delay time.Duration) wake {
		return func(t *testing.T, _ *engine.Database, q *engine.Queue, _ settle.Consumer, _ *settle.Delivery) {
			require.NoError(t, q.Publish(t.Context(), settle.Message{Body: []byte("x"), Delay: delay}))
		}
	}
	return map[string]wake{
		"publish":                published(0),
		"a row that becomes due": published(100 * time.Millisecond),
		"a retry":                settled(Retry),
		"a delayed retry":        settled(RetryAfter(50 * time.Millisecond)),
		"a release":              settled(Release),
		"Wake": func(t *testing.T, db *engine.Database, q *engine.Queue, _ settle.Consumer, _ *settle.Delivery) {
			Exec(t, db, "INSERT INTO jobs (queue, payload) VALUES ('main', 'x')")
			q.Wake()
		},
	}
}

// FindsRowAfterCommit publishes in a transaction, whose commit sends no notification. A consumer
// with a poll interval of an hour must still find the row. While the transaction is open, it may
// only send read-only polls, with exponential backoff. Call it on the fake clock.
func FindsRowAfterCommit(t *testing.T, db *engine.Database, q *engine.Queue) {
	db.Poll = time.Hour
	plain := db.DB
	sent := Count(db)
	c := Open(t, q, settle.Registration{})
	got := make(chan int, 1)
	ctx, cancel := context.WithTimeout(t.Context(), Deadline)
	defer cancel()
	go func() {
		n, _ := c.Receive(ctx, make([]*settle.Delivery, 1))
		got <- n
	}()
	WaitIdle(t, sent)
	polls := sent.Queries.Load()
	claims := sent.Begins.Load()
	began := time.Now()
	require.NoError(t, db.Transact(t.Context(), plain, func(ex engine.Execer) error {
		err := q.PublishIn(t.Context(), ex, settle.Message{Body: []byte("x")})
		require.Eventually(t, func() bool { return sent.Queries.Load() >= polls+4 }, Deadline, time.Millisecond, "the consumer stopped polling")
		n := sent.Queries.Load() - polls
		require.LessOrEqual(t, n, int64(bits.Len64(uint64(time.Since(began).Milliseconds()))+1), "the consumer polls too often")
		require.Equal(t, claims, sent.Begins.Load(), "an idle consumer should not begin transactions")
		return err
	}))
	require.Equal(t, 1, <-got, "the new row was not delivered")
}

// FindsRowBehindInFlight checks that an idle consumer finds a row that another process inserts
// behind a thousand in-flight rows. The table must use leases.
func FindsRowBehindInFlight(t *testing.T, db *engine.Database, q *engine.Queue) {
	const many = 1000
	db.Poll = 20 * time.Millisecond
	require.NoError(t, q.Publish(t.Context(), make([]settle.Message, many)...))
	holder := Open(t, q, settle.Registration{Workers: many})
	for held := 0; held < many; {
		held += len(Receive(t, holder, many))
	}
	sent := Count(db)
	waiter := Open(t, q, settle.Registration{})
	got := make(chan int, 1)
	ctx, cancel := context.WithTimeout(t.Context(), Deadline)
	defer cancel()
	go func() {
		n, _ := waiter.Receive(ctx, make([]*settle.Delivery, 1))
		got <- n
	}()
	require.Eventually(t, func() bool { return sent.Calls.Load() > 10 }, Deadline, time.Millisecond, "the consumer does not poll")
	Exec(t, db, "INSERT INTO jobs (queue, payload) VALUES ('main', 'x')")
	require.Equal(t, 1, <-got, "the new row was not delivered")
}

// WakesConsumer checks that do wakes a consumer whose poll interval is an hour. q must be the empty
// queue "main" of the standard table jobs.
func WakesConsumer(t *testing.T, db *engine.Database, q *engine.Queue, do func(*testing.T, *engine.Database, *engine.Queue, settle.Consumer, *settle.Delivery)) {
	db.Poll = time.Hour
	Publish(t, q, "held")
	holder := Open(t, q, settle.Registration{})
	held := Receive(t, holder, 1)[0]
	sent := Count(db)
	waiter := Open(t, q, settle.Registration{})
	got := make(chan int, 1)
	ctx, cancel := context.WithTimeout(t.Context(), Deadline)
	defer cancel()
	go func() {
		n, _ := waiter.Receive(ctx, make([]*settle.Delivery, 1))
		got <- n
	}()
	WaitIdle(t, sent)
	do(t, db, q, holder, held)
	require.Equal(t, 1, <-got, "the consumer was not woken")
}

// IdleTable checks that the idle queues of one table share one read-only query per Poll interval.
// Each must still find the immediate and delayed messages that another process publishes. The
// table's Group column must be named queue.
func IdleTable(t *testing.T, db *engine.Database, table sqlq.Table) {
	groups := []string{"main", "it's", `"quoted"`, "größe 😀", "a/b", " x", "null"}
	for i := 0; i < 20 && Leased(table); i++ { // other forms need a connection for each worker
		groups = append(groups, fmt.Sprint("queue ", i))
	}
	IdleGroups(t, db, table, groups)
}

// Queue names for Group columns that are not text. Two of the numbers are equal as floats.
var (
	NumberGroups = []string{"0", "-7", "9007199254740992", "9007199254740993"}
	UUIDGroups   = []string{"0198c0de-0000-7000-8000-000000000001", "0198C0DE-0000-7000-8000-00000000000A", "0198c0de000070008000000000000003"}
)

// IdleGroups is IdleTable for the given queues.
func IdleGroups(t *testing.T, db *engine.Database, table sqlq.Table, groups []string) {
	const poll = 50 * time.Millisecond
	db.Poll = poll
	sent := Count(db)
	got := make(chan string, 1)
	queues := make(map[string]*engine.Queue)
	Serve(t, func(rt *settle.Runtime) {
		for _, g := range groups {
			table.GroupValue = g
			queues[g] = engine.NewQueue(db, table)
			rt.Handle(queues[g], func(_ context.Context, d *settle.Delivery) settle.Outcome {
				got <- g + ": " + string(d.Body)
				return settle.Ack()
			}, settle.Options{Workers: 1})
		}
	})
	awaitIdlePolling(t, sent, poll)
	for g := range queues {
		table.GroupValue = g
		for i, delay := range []time.Duration{0, 4 * poll} {
			m := settle.Message{Body: []byte(fmt.Sprint(i)), Delay: delay}
			require.NoError(t, otherProcessQueue(db, table).Publish(t.Context(), m))
			require.Equal(t, fmt.Sprint(g, ": ", i), await(t, got, "not delivered: queue %q, delay %v", g, delay))
		}
	}
	awaitIdlePolling(t, sent, poll)
}

// otherProcessQueue returns the table's queue as another process sees it. Publishing to it wakes no
// consumer in this process.
func otherProcessQueue(db *engine.Database, table sqlq.Table) *engine.Queue {
	return engine.NewQueue(&engine.Database{
		Dialect: db.Dialect, DB: db.DB, Durable: db.Durable, OneWriter: db.OneWriter, Poll: db.Poll,
		Shared: func(context.Context) (*engine.Shared, error) { return &engine.Shared{}, nil },
	}, table)
}

// IdleShape is a variant of the standard table jobs with a different claim index.
type IdleShape struct {
	Name     string
	Table    sqlq.Table
	Nullable []string // columns that the caller must make nullable
}

// IdleShapes returns tables with and without priorities and NULLs.
func IdleShapes() []IdleShape {
	plain := sqlq.Standard("jobs", "main")
	kept := plain
	ranked := plain
	kept.ProcessedAt = "processed_at"
	ranked.Priority = "priority"
	both := kept
	both.Priority = ranked.Priority
	return []IdleShape{
		{"standard", plain, nil},
		{"processed rows", kept, nil},
		{"NULL times", plain, []string{"retry_after"}},
		{"priorities", ranked, nil},
		{"priorities and processed rows", both, nil},
		{"NULL priorities", ranked, []string{"priority"}},
		{"NULL times and priorities", ranked, []string{"retry_after", "priority"}},
	}
}

// IdleDelayed is [IdleTable] for queues that hold delayed rows. They must also share one poll, and
// find new rows whose priority is above, among or below those of the delayed rows.
func IdleDelayed(t *testing.T, db *engine.Database, shape IdleShape) {
	const poll = 50 * time.Millisecond
	db.Poll = poll
	delayed := []int{0} // priorities of the delayed rows
	coming := []int{0}  // priorities of the new rows
	if shape.Table.Priority != "" {
		delayed = []int{70, 0, -3}
		coming = []int{100, 70, 5, -3, -40}
	}
	sent := Count(db)
	got := make(chan string, 1)
	var others []*engine.Queue
	for i := range 4 {
		shape.Table.GroupValue = fmt.Sprint("q", i)
		others = append(others, otherProcessQueue(db, shape.Table))
		rows := []int{1, 1, 150, 150}[i]                            // 150 is more than one poll reads
		for _, priority := range delayed[min(i, len(delayed)-1):] { // the queues have different priorities
			require.NoError(t, others[i].Publish(t.Context(), slices.Repeat([]settle.Message{{Priority: priority, Delay: time.Hour}}, rows)...))
		}
	}
	if slices.Contains(shape.Nullable, "priority") {
		Exec(t, db, "UPDATE jobs SET priority = NULL WHERE priority = 0")
	}
	Serve(t, func(rt *settle.Runtime) {
		for _, q := range others {
			rt.Handle(engine.NewQueue(db, q.Table()), func(_ context.Context, d *settle.Delivery) settle.Outcome {
				got <- string(d.Body)
				return settle.Ack()
			}, settle.Options{Workers: 1})
		}
	})
	// A consumer polls once more after a delivery, so wait until all are idle before each publish.
	for i, priority := range coming {
		awaitIdlePolling(t, sent, poll)
		m := settle.Message{Body: fmt.Append(nil, "priority ", priority), Priority: priority, Delay: time.Duration(i%2) * 4 * poll}
		require.NoError(t, others[i%len(others)].Publish(t.Context(), m))
		require.Equal(t, string(m.Body), await(t, got, "not delivered: %s", m.Body))
	}
	for _, column := range shape.Nullable {
		awaitIdlePolling(t, sent, poll)
		Exec(t, db, fmt.Sprintf("INSERT INTO jobs (queue, payload, %s) VALUES ('q1', 'NULL %[1]s', NULL)", column))
		require.Equal(t, "NULL "+column, await(t, got, "not delivered: the row with a NULL in %s", column))
	}
}
