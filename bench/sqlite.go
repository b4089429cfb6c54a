package main

import (
	"context"
	"database/sql"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"

	"maragu.dev/goqite"
	_ "modernc.org/sqlite"

	"github.com/settlemq/settle"
)

// pragmas apply to every contestant. All use the same driver, and separate files on the same disk.
const pragmas = "_pragma=busy_timeout(5000)&_pragma=journal_mode(WAL)&_pragma=synchronous(NORMAL)&_txlock=immediate"

// payload is the 200-byte body of every message.
var payload = []byte(`{"order":1000,"amount":"12.50","items":["` + strings.Repeat("x", 156) + `"]}`)

// file returns the path of a new database and a function that deletes it.
func file() (path string, remove func(), err error) {
	dir, err := os.MkdirTemp("", "bench")
	if err != nil {
		return "", nil, err
	}
	return filepath.Join(dir, "queue.db"), func() { os.RemoveAll(dir) }, nil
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
