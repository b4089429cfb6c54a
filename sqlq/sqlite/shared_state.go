package sqlite

import (
	"context"
	"errors"
	"fmt"
	"hash/fnv"
	"os"
	"sync"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/hook"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
)

// files holds the shared state of each database that this process has opened, by SQLite's full path.
// An entry is small and stays for the life of the process.
var files = struct {
	mu     sync.Mutex // guards byPath
	byPath map[string]*database.Shared
}{byPath: make(map[string]*database.Shared)}

// share returns the state that all DBs of this file share in this process. db must retry when the
// database is busy: if two connections switch a new file to WAL mode concurrently, SQLite fails one
// of them without waiting.
func (d *DB) share(ctx context.Context, db driver.DB) (*database.Shared, error) {
	d.mu.Lock()
	known := d.shared
	d.mu.Unlock()
	if known != nil {
		return known, nil
	}
	path, err := fileOf(ctx, db, "main")
	if err != nil {
		return nil, err
	}
	if path == "" {
		return nil, &settle.ConfigError{Source: "sqlite", Setting: hook.SettingDatabase, Reason: inMemory, Fix: fixInMemory}
	}
	files.mu.Lock()
	shared := files.byPath[path]
	if shared == nil {
		x := &tableLocks{held: make(map[string]*tableLock)}
		shared = &database.Shared{Gate: driver.NewGate(), Exclude: x.acquire}
		files.byPath[path] = shared
	}
	files.mu.Unlock()
	d.mu.Lock()
	d.shared = shared
	d.mu.Unlock()
	return shared, nil
}

// fileOf returns the full path of a schema's file, or "" if it is in memory.
func fileOf(ctx context.Context, db driver.DB, schema string) (path string, err error) {
	rows, err := db.Query(ctx, "SELECT file FROM pragma_database_list WHERE lower(name) = ?1", schema)
	if err != nil {
		return "", err
	}
	if rows.Next() {
		err = rows.Scan(&path)
	}
	return path, errors.Join(err, rows.Err(), rows.Close())
}

// tableLocks reserves the tables of one database for this process. Each table has a lock file next to
// the database, which is locked while a session needs it. The operating system releases the lock when
// the process exits. A tableLocks lives as long as its entry in files.
type tableLocks struct {
	mu   sync.Mutex // guards held
	held map[string]*tableLock
}

// tableLock is an open lock file and the number of sessions that need it.
type tableLock struct {
	file     *os.File
	sessions int
}

// errLocked means that another process has the lock.
var errLocked = errors.New("locked by another process")

// acquire locks a table, given by its canonical name, and returns a function that releases it. The
// lock file is next to the table's file, which may be an attached database.
func (x *tableLocks) acquire(ctx context.Context, db driver.DB, schema, table string) (func() error, error) {
	path, err := fileOf(ctx, db, schema)
	if err != nil {
		return nil, err
	}
	sum := fnv.New64a()
	_, _ = sum.Write([]byte(table))
	name := fmt.Sprintf("%s-settle-%016x.lock", path, sum.Sum64())
	x.mu.Lock()
	defer x.mu.Unlock()
	h := x.held[name]
	if h == nil {
		file, err := os.OpenFile(name, os.O_RDWR|os.O_CREATE, 0o600)
		if err != nil {
			return nil, err
		}
		if err := lockFile(file); err != nil {
			return nil, errors.Join(fmt.Errorf("%s: %w", name, err), file.Close())
		}
		h = &tableLock{file: file}
		x.held[name] = h
	}
	h.sessions++
	return sync.OnceValue(func() error { return x.release(name, h) }), nil
}

func (x *tableLocks) release(name string, h *tableLock) error {
	x.mu.Lock()
	defer x.mu.Unlock()
	if h.sessions--; h.sessions > 0 {
		return nil
	}
	delete(x.held, name)
	// Keep the file. Removing it would let two processes lock different files with the same name.
	return h.file.Close()
}

// durable makes the commits of a wrapped pool wait for the disk. Each of its connections has
// synchronous=FULL until it is closed.
type durable struct{ driver.DB }

func (d durable) Conn(ctx context.Context) (driver.Conn, error) {
	conn, err := d.DB.Conn(ctx)
	if err != nil {
		return nil, err
	}
	was, err := queryString(ctx, conn, "PRAGMA synchronous")
	if err == nil && (was == "0" || was == "1") {
		_, err = conn.Exec(ctx, "PRAGMA synchronous = FULL")
	} else {
		was = ""
	}
	if err != nil {
		return nil, errors.Join(err, conn.Close())
	}
	return durableConn{conn, was}, nil
}

type durableConn struct {
	driver.Conn
	was string // the synchronous value to restore; empty if unchanged
}

func (c durableConn) Close() error {
	if c.was == "" {
		return c.Conn.Close()
	}
	_, err := c.Exec(context.Background(), "PRAGMA synchronous = "+c.was)
	return errors.Join(err, c.Conn.Close())
}
