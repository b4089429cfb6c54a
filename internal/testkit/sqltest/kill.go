package sqltest

import (
	"context"
	"fmt"
	"os"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// This file tests recovery from killed processes, on the queue "main" of the standard table jobs.
// Each ack inserts the row's id into the table acked in the same transaction, which exposes
// duplicate acks.

// Handle registers a handler that calls onDelivery, acks the row and records the ack in acked.
type Handle func(rt *settle.Runtime, onDelivery func(*settle.Delivery), o settle.Options)

// Acked returns the table with custom Ack statements that record each ack in the table acked.
func Acked(table sqlq.Table) sqlq.Table {
	fence := "id = :id"
	if table.Form != (sqlq.RowLock{}) {
		fence += " AND attempt = :attempt"
	}
	if Leased(table) {
		fence += " AND locked_until = :token"
	}
	table.Statements.Ack = []string{"DELETE FROM jobs WHERE " + fence, "INSERT INTO acked (id) VALUES (:id)"}
	return table
}

// CreateAcked creates the table acked.
func CreateAcked(t testing.TB, db *engine.Database) {
	t.Helper()
	Exec(t, db, "CREATE TABLE acked (id bigint)")
}

// Queued is a query that counts the rows of the queue "main".
const Queued = "SELECT count(*) FROM jobs WHERE queue = 'main'"

// AckedOnce checks that the given number of rows were each acked once, and that jobs is empty.
func AckedOnce(t testing.TB, db *engine.Database, rows int) {
	t.Helper()
	assert.Zero(t, One[int](t, db, "SELECT count(*) FROM jobs"), "no row should be left or dead-lettered")
	assert.Equal(t, rows, One[int](t, db, "SELECT count(DISTINCT id) FROM acked"), "every row should be acked")
	assert.Equal(t, rows, One[int](t, db, "SELECT count(*) FROM acked"), "no row should be acked twice")
}

var workerOptions = settle.Options{Workers: 8, MaxAttempts: 50, DeadLetter: "main.dead"}

// Worker runs in a child process. It acks rows and prints their ids until it is killed.
func Worker(handle Handle) error {
	rt := &settle.Runtime{Logger: Quiet}
	handle(rt, func(d *settle.Delivery) { fmt.Println(d.ID) }, workerOptions)
	return rt.Run(context.Background())
}

// Victim is a [Worker] whose handlers block after their share of the rows of [KilledWorkers]. However
// late it is killed, it leaves rows for the processes after it.
func Victim(handle Handle) error {
	rows, kills := killPlan()
	var handled atomic.Int64
	return Worker(func(rt *settle.Runtime, onDelivery func(*settle.Delivery), o settle.Options) {
		handle(rt, func(d *settle.Delivery) {
			if handled.Add(1) > int64(rows/(kills+1)) {
				select {}
			}
			onDelivery(d)
		}, o)
	})
}

// CrashingWorker runs in a child process. On the message "poison", it prints the attempt number and
// kills its own process. It returns when the queue is empty.
func CrashingWorker(q *engine.Queue) error {
	rt := &settle.Runtime{Logger: Quiet}
	ctx, cancel := context.WithCancel(context.Background())
	rt.Handle(q, func(_ context.Context, d *settle.Delivery) settle.Outcome {
		if string(d.Body) == "poison" {
			fmt.Println(d.Attempt)
			p, _ := os.FindProcess(os.Getpid())
			_ = p.Kill()
			select {}
		}
		return settle.Ack()
	}, settle.Options{MaxAttempts: 3, DeadLetter: "main.dead"})
	go func() {
		for {
			if n, err := q.Len(ctx); n == 0 || err != nil {
				cancel()
				return
			}
			time.Sleep(10 * time.Millisecond)
		}
	}()
	return rt.Run(ctx)
}

// KillTable returns the standard table in the form f, with a short lease.
func KillTable(f sqlq.Form) sqlq.Table {
	t := In(sqlq.Standard("jobs", "main"), f)
	ShortenLease(&t)
	return t
}

// PoisonTable returns the standard table in the form f. Its lease ends only when [Poison] expires it.
func PoisonTable(f sqlq.Form) sqlq.Table {
	t := In(sqlq.Standard("jobs", "main"), f)
	if Leased(t) {
		return LongLease()
	}
	return t
}

// KillRoles returns the child process roles that run [Worker], [Victim] and [CrashingWorker] against a
// database server. Their arguments are the DSN and the form, as [Spawner] passes them. open returns
// the table's queue and the function that registers its handler.
func KillRoles(forms []sqlq.Form, open func(dsn string, table sqlq.Table) (*engine.Queue, Handle, error)) map[string]func(args []string) error {
	role := func(table func(sqlq.Form) sqlq.Table, play func(*engine.Queue, Handle) error) func(args []string) error {
		return func(args []string) error {
			for _, f := range forms {
				if fmt.Sprintf("%T", f) != args[1] {
					continue
				}
				q, handle, err := open(args[0], table(f))
				if err != nil {
					return err
				}
				return play(q, handle)
			}
			return fmt.Errorf("no form %q", args[1])
		}
	}
	return map[string]func(args []string) error{
		"worker":  role(KillTable, func(_ *engine.Queue, handle Handle) error { return Worker(handle) }),
		"victim":  role(KillTable, func(_ *engine.Queue, handle Handle) error { return Victim(handle) }),
		"suicide": role(PoisonTable, func(q *engine.Queue, _ Handle) error { return CrashingWorker(q) }),
	}
}

// Spawner returns a function that starts a child process on q, in one of the [KillRoles].
func Spawner(t *testing.T, role, dsn string, q *engine.Queue) func() *Process {
	return func() *Process { return Spawn(t, role, dsn, fmt.Sprintf("%T", q.Table().Form)) }
}

// killPlan returns the number of rows and of kills in [KilledWorkers].
func killPlan() (rows, kills int) {
	if services.All() {
		return 5_000, 10
	}
	return 600, 3
}

// KilledWorkers repeatedly kills busy workers, and checks that every row is acked exactly once in
// the end. spawn starts a [Victim].
func KilledWorkers(t *testing.T, db *engine.Database, q *engine.Queue, handle Handle, spawn func() *Process) {
	rows, kills := killPlan()
	if !services.All() {
		t.Logf("%d kills over %d rows; SETTLE_TEST_ALL=1 has 10 over 5,000", kills, rows)
	}
	CreateAcked(t, db)
	Publish(t, q, make([]string, rows)...)
	for range kills {
		p := spawn()
		require.NotEmpty(t, p.Lines(rows/(kills+2)))
		p.Kill()
	}
	assert.NotZero(t, One[int](t, db, Queued), "the queue was drained before the last kill")
	stop := Serve(t, func(rt *settle.Runtime) { handle(rt, func(*settle.Delivery) {}, workerOptions) })
	Eventually(t, db, 0, Queued)
	require.NoError(t, stop())
	AckedOnce(t, db, rows)
}

// Poison tests a message whose handler kills its process. With a lease or an advisory lock, each
// crash counts as an attempt, so the message is dead-lettered at MaxAttempts. With a row lock, the
// attempt is rolled back and stays 1. spawn starts a [CrashingWorker] on a [PoisonTable].
func Poison(t *testing.T, db *engine.Database, q *engine.Queue, spawn func() *Process) {
	Publish(t, q, "poison", "good", "good")
	var attempts []string
	for range 4 {
		p := spawn()
		attempts = append(attempts, p.Lines(1)...)
		if p.Wait() == nil {
			break
		}
		if Leased(q.Table()) { // expire the crashed process's lease
			Exec(t, db, "UPDATE jobs SET locked_until = created_at WHERE locked_until IS NOT NULL")
		}
	}
	if _, rows := q.Table().Form.(sqlq.RowLock); rows {
		assert.Equal(t, []string{"1", "1", "1", "1"}, attempts, "a row lock cannot count a crash as an attempt")
		return
	}
	assert.Equal(t, []string{"1", "2", "3"}, attempts)
	assert.Equal(t, 1, One[int](t, db, "SELECT count(*) FROM jobs"), "only the poison message should be left")
	assert.Equal(t, "main.dead", One[string](t, db, "SELECT queue FROM jobs"))
	assert.Equal(t, "poison", string(One[[]byte](t, db, "SELECT payload FROM jobs")))
	assert.Equal(t, 5, One[int](t, db, "SELECT attempt FROM jobs"))
	assert.Contains(t, One[string](t, db, "SELECT cause FROM jobs"), "exceeded MaxAttempts")
}

// SharedTable publishes until two processes have both handled rows of one table, and checks that
// every row is acked exactly once. spawn starts a [Worker].
func SharedTable(t *testing.T, db *engine.Database, q *engine.Queue, spawn func() *Process) {
	CreateAcked(t, db)
	var handled [2]atomic.Int64
	for i := range handled {
		p := spawn()
		go func() {
			for p.Line() {
				handled[i].Add(1)
			}
		}()
	}
	rows := 0
	require.Eventually(t, func() bool {
		if One[int](t, db, Queued) < 200 { // limit the backlog while the processes start
			Publish(t, q, strings.Split(strings.Repeat("x", 50), "")...)
			rows += 50
		}
		return handled[0].Load() > 0 && handled[1].Load() > 0
	}, Deadline, 10*time.Millisecond)
	Eventually(t, db, 0, Queued)
	AckedOnce(t, db, rows)
}
