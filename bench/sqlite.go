package main

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"maragu.dev/goqite"
	_ "modernc.org/sqlite"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/sqlite"
)

// pragmas apply to every contestant. All use the same driver, and separate files on the same disk.
const pragmas = "_pragma=busy_timeout(5000)&_pragma=journal_mode(WAL)&_pragma=synchronous(NORMAL)&_txlock=immediate"

// payload is the 200-byte body of every message.
var payload = []byte(`{"order":1000,"amount":"12.50","items":["` + strings.Repeat("x", 156) + `"]}`)

var sqlitePart = part{name: "sqlite", comparisons: sqliteComparisons, extras: []extra{{"claim time by depth", sqliteDepth}}}

func sqliteComparisons() []comparison {
	settings := "WAL, synchronous=NORMAL, busy timeout 5 s"
	ours := func(workers int) contestant {
		return contestant{
			name: "settle", settings: fmt.Sprintf("lease, Workers %d, %s", workers, settings),
			done:    "the row's DELETE is committed, fenced on its attempt and lease",
			prepare: func(ctx context.Context, n int) (run, error) { return settleSQLite(ctx, n, workers) },
		}
	}
	return []comparison{
		{
			name: "8 workers", messages: 20000, base: "goqite",
			work: "8 workers claim and delete rows.",
			contestants: []contestant{
				ours(8),
				{
					name: "goqite", settings: "8 loops of Receive and Delete, " + settings, done: "the row's DELETE by id is committed",
					prepare: func(ctx context.Context, n int) (run, error) { return goqiteLoops(ctx, n, 8) },
				},
			},
		},
		burst(3, burstOnSQLite),
		{
			name: "1 worker", messages: 10000, base: "by hand",
			work: "One worker claims and deletes rows. The first hand-written loop holds the write lock during the handler and counts no attempts.",
			contestants: []contestant{
				ours(1),
				{
					name: "by hand", settings: "BEGIN IMMEDIATE, SELECT, DELETE, COMMIT with prepared statements, " + settings, done: "the row's DELETE is committed",
					prepare: func(ctx context.Context, n int) (run, error) { return sqliteByHand(ctx, n, false) },
				},
				{
					name: "by hand, with a claim", settings: "BEGIN IMMEDIATE, DELETE of the last row, SELECT, UPDATE of attempt and lease, COMMIT with prepared statements, " + settings,
					done:    "the row's DELETE is committed, fenced on its attempt and lease",
					prepare: func(ctx context.Context, n int) (run, error) { return sqliteByHand(ctx, n, true) },
				},
				{
					name: "goqite", settings: "one loop of Receive and Delete, " + settings, done: "the row's DELETE by id is committed",
					prepare: func(ctx context.Context, n int) (run, error) { return goqiteLoops(ctx, n, 1) },
				},
			},
		},
	}
}

// file returns the path of a new database and a function that deletes it.
func file() (path string, remove func(), err error) {
	dir, err := os.MkdirTemp("", "bench")
	if err != nil {
		return "", nil, err
	}
	return filepath.Join(dir, "queue.db"), func() { os.RemoveAll(dir) }, nil
}

func settleSQLite(ctx context.Context, n, workers int) (run, error) {
	path, remove, err := file()
	if err != nil {
		return run{}, err
	}
	db, err := sqlite.Open(path, sqlite.Options{})
	if err != nil {
		return run{}, err
	}
	queue := db.Queue(sqlq.Standard("jobs", "bench"))
	if err := queue.CreateTable(ctx); err != nil {
		return run{}, err
	}
	if err := fill(ctx, queue, n); err != nil {
		return run{}, err
	}
	return plainRun(n, queue, settle.Options{Workers: workers}, func() {
		db.Close()
		remove()
	}), nil
}

// fill publishes n messages.
func fill(ctx context.Context, to settle.Publisher, n int) error {
	batch := make([]settle.Message, 0, min(n, 1000))
	for n > 0 {
		batch = batch[:0]
		for range min(n, cap(batch)) {
			batch = append(batch, settle.Message{Body: payload})
		}
		if err := to.Publish(ctx, batch...); err != nil {
			return err
		}
		n -= len(batch)
	}
	return nil
}

// goqiteQueue creates an empty goqite queue in a new file.
func goqiteQueue(ctx context.Context) (q *goqite.Queue, db *sql.DB, end func(), err error) {
	schema, err := goqiteSchema()
	if err != nil {
		return nil, nil, nil, err
	}
	path, remove, err := file()
	if err != nil {
		return nil, nil, nil, err
	}
	if db, err = rawSQLite(path); err == nil {
		_, err = db.ExecContext(ctx, string(schema))
	}
	if err != nil {
		remove()
		return nil, nil, nil, err
	}
	return goqite.New(goqite.NewOpts{DB: db, Name: "bench"}), db, func() {
		db.Close()
		remove()
	}, nil
}

// rawSQLite opens a file with one connection, as goqite's documentation recommends.
func rawSQLite(path string) (*sql.DB, error) {
	db, err := sql.Open("sqlite", "file:"+path+"?"+pragmas)
	if err == nil {
		db.SetMaxOpenConns(1)
	}
	return db, err
}

// goqiteSend sends n messages in one transaction.
func goqiteSend(ctx context.Context, q *goqite.Queue, db *sql.DB, n int) error {
	tx, err := db.BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	defer tx.Rollback()
	for range n {
		if err := q.SendTx(ctx, tx, goqite.Message{Body: payload}); err != nil {
			return err
		}
	}
	return tx.Commit()
}

func goqiteLoops(ctx context.Context, n, loops int) (run, error) {
	q, db, end, err := goqiteQueue(ctx)
	if err != nil {
		return run{}, err
	}
	received := startClock(ctx)
	return run{end: end, check: sqlCount(db, "goqite").is(0), do: func(ctx context.Context) error {
		return loop(loops, func() (bool, error) {
			m, err := q.Receive(ctx)
			if m == nil || err != nil {
				return false, err
			}
			received()
			return true, q.Delete(ctx, m.ID)
		})
	}}, goqiteSend(ctx, q, db, n)
}

// goqiteSchema reads the schema that goqite's module ships.
var goqiteSchema = sync.OnceValues(func() ([]byte, error) {
	dir, err := exec.Command("go", "list", "-m", "-f", "{{.Dir}}", "maragu.dev/goqite").Output()
	if err != nil {
		return nil, fmt.Errorf("finding goqite's schema (run the benchmark in bench/): %w", err)
	}
	return os.ReadFile(filepath.Join(strings.TrimSpace(string(dir)), "schema_sqlite.sql"))
})

// loop calls step in several goroutines until it reports that no work remains.
func loop(loops int, step func() (more bool, err error)) error {
	var all sync.WaitGroup
	errs := make(chan error, loops)
	for range loops {
		all.Go(func() {
			for {
				more, err := step()
				if err != nil {
					errs <- err
				}
				if !more || err != nil {
					return
				}
			}
		})
	}
	all.Wait()
	select {
	case err := <-errs:
		return err
	default:
		return nil
	}
}

// sqliteByHand prepares a run of a hand-written loop on the same table and index. It handles each row
// inside its own transaction, and does not count attempts. With claims, it instead writes the same
// columns as a lease, in as few commits as possible. That is the lowest cost of a lease's guarantee.
func sqliteByHand(ctx context.Context, n int, claims bool) (run, error) {
	path, remove, err := file()
	if err != nil {
		return run{}, err
	}
	if err := func() error {
		db, err := sqlite.Open(path, sqlite.Options{})
		if err != nil {
			return err
		}
		defer db.Close()
		queue := db.Queue(sqlq.Standard("jobs", "bench"))
		if err := queue.CreateTable(ctx); err != nil {
			return err
		}
		return fill(ctx, queue, n)
	}(); err != nil {
		return run{}, err
	}
	db, err := rawSQLite(path)
	if err != nil {
		return run{}, err
	}
	loop := sqliteHand{db: db}
	for _, one := range []struct {
		into *(*sql.Stmt)
		text string
	}{
		{&loop.pick, "SELECT id, attempt, headers, payload FROM jobs WHERE queue = ? AND retry_after <= ? ORDER BY retry_after, id LIMIT 1"},
		{&loop.claim, "UPDATE jobs SET attempt = attempt + 1, locked_until = ? WHERE id = ?"},
		{&loop.done, "DELETE FROM jobs WHERE id = ?"},
		{&loop.fenced, "DELETE FROM jobs WHERE id = ? AND attempt = ? AND locked_until = ?"},
	} {
		if *one.into, err = db.PrepareContext(ctx, one.text); err != nil {
			return run{}, err
		}
	}
	take := loop.take
	if claims {
		take = loop.takeClaimed
	}
	return run{
		do: func(ctx context.Context) error { return take(ctx, n) },
		end: func() {
			db.Close()
			remove()
		},
	}, nil
}

// sqliteHand holds the state of the hand-written loop.
type sqliteHand struct {
	db                        *sql.DB
	pick, claim, done, fenced *sql.Stmt
}

// next reads the next row in a transaction.
func (h *sqliteHand) next(ctx context.Context, tx *sql.Tx) (id, attempt int64, err error) {
	var headers sql.NullString
	var body []byte
	err = tx.StmtContext(ctx, h.pick).QueryRowContext(ctx, "bench", time.Now().UnixMicro()).Scan(&id, &attempt, &headers, &body)
	return id, attempt, err
}

func (h *sqliteHand) take(ctx context.Context, n int) error {
	for range n {
		tx, err := h.db.BeginTx(ctx, nil)
		if err != nil {
			return err
		}
		id, _, err := h.next(ctx, tx)
		if err == nil {
			_, err = tx.StmtContext(ctx, h.done).ExecContext(ctx, id)
		}
		if err != nil {
			return errors.Join(err, tx.Rollback())
		}
		if err := tx.Commit(); err != nil {
			return err
		}
	}
	return nil
}

// takeClaimed settles a row and claims the next in one transaction.
func (h *sqliteHand) takeClaimed(ctx context.Context, n int) error {
	var id, attempt, until int64 // of the claimed row
	for i := range n + 1 {
		tx, err := h.db.BeginTx(ctx, nil)
		if err != nil {
			return err
		}
		if i > 0 {
			_, err = tx.StmtContext(ctx, h.fenced).ExecContext(ctx, id, attempt, until)
		}
		if i < n && err == nil {
			id, attempt, err = h.next(ctx, tx)
			attempt = attempt + 1
			until = time.Now().Add(30 * time.Second).UnixMicro()
			if err == nil {
				_, err = tx.StmtContext(ctx, h.claim).ExecContext(ctx, until, id)
			}
		}
		if err != nil {
			return errors.Join(err, tx.Rollback())
		}
		if err := tx.Commit(); err != nil {
			return err
		}
	}
	return nil
}

// sqliteDepth measures claims at the head of queues of several depths, and after many rows were
// inserted and deleted.
func sqliteDepth(ctx context.Context, w *sheet, scale int) error {
	fmt.Fprintf(w, "Time per message for 8 workers to consume the first 2,000 messages of a queue.\n\n")
	rows := [][]string{{"waiting rows", "time/message", "ratio to first row"}}
	var first time.Duration
	const taken = 2000
	measure := func(queue settle.Source) (time.Duration, error) {
		start := time.Now()
		err := runtimeRun(taken, queue, settle.Options{Workers: 8}, nil).do(ctx)
		return time.Since(start) / taken, err
	}
	for _, depth := range []int{1_000, 10_000, 100_000, 1_000_000} {
		depth /= scale
		path, remove, err := file()
		if err != nil {
			return err
		}
		db, err := sqlite.Open(path, sqlite.Options{})
		if err != nil {
			return err
		}
		queue := db.Queue(sqlq.Standard("jobs", "bench"))
		if err := queue.CreateTable(ctx); err != nil {
			return err
		}
		if err := fill(ctx, queue, depth+taken); err != nil {
			return err
		}
		var all []time.Duration
		for range 5 {
			took, err := measure(queue)
			if err != nil {
				return err
			}
			all = append(all, took)
			if err := fill(ctx, queue, taken); err != nil {
				return err
			}
		}
		w.keepTimes(fmt.Sprint(depth), "a message", all...)
		median := medianOf(all)
		if first == 0 {
			first = median
		}
		rows = append(rows, []string{fmt.Sprint(depth), median.String(), fmt.Sprintf("%.2f", float64(median)/float64(first))})
		if depth == 1_000_000/scale {
			if err := runtimeRun(500_000/scale, queue, settle.Options{Workers: 500}, nil).do(ctx); err != nil {
				return err
			}
			took, err := measure(queue)
			if err != nil {
				return err
			}
			rows = append(rows, []string{fmt.Sprintf("the same after consuming %d", 500_000/scale), took.String(), fmt.Sprintf("%.2f", float64(took)/float64(first))})
		}
		db.Close()
		remove()
	}
	table(w, rows)
	return nil
}
