package database

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/settlemq/settle/internal/util/ctxtime"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file keeps consumers within the size of the connection pool and the server's limit.

// Room is the connection budget of a pool: its size and the connections reserved for deliveries. It
// is safe for concurrent use.
type Room struct {
	// Most returns the size of the pool, or 0 if it is unlimited.
	Most func() int

	mu      sync.Mutex // guards the fields below
	taken   int
	workers int // of leases without a reserved connection, in the application's pool
}

// spare is the number of connections required in addition to those of deliveries, for polling and
// for handlers' queries.
const spare = 2

// most returns Most, or 0 if r is nil.
func (r *Room) most() int {
	if r == nil {
		return 0
	}
	return r.Most()
}

// Reserve reserves n connections and returns a function that releases them. It returns a
// [*settle.ConfigError] if fewer than two would remain for polls and handlers' queries. In that
// error, what describes the need and fix lists alternatives to a larger pool.
func (r *Room) Reserve(source, setting, what, fix string, n int) (release func() error, err error) {
	most := r.most()
	if most == 0 {
		return func() error { return nil }, nil
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if need := r.taken + n + spare; need > most {
		others := ""
		if r.taken > 0 {
			others = fmt.Sprintf(" in addition to %d for other queues", r.taken)
		}
		return nil, schema.ConfigError(source, setting, fmt.Sprintf("%s%s, but the pool size is %d", what, others, most),
			fmt.Sprintf("raise the pool size to %d connections or more%s", need, fix))
	}
	r.taken += n
	return sync.OnceValue(func() error {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.taken -= n
		return nil
	}), nil
}

// Needed returns the size below which a pool could not serve the deliveries that have reserved connections.
func Needed(r *Room) int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.taken + spare
}

// overflower is a pool that runs the calls of admission.Lease on an additional connection if it is
// exhausted.
type overflower interface{ Overflows() bool }

// CountWorkers counts n workers that hold leases without a reserved connection, until release is called.
// It returns a warning if the handlers of all open queues together can exhaust the application's pool, so
// that leases are not renewed.
func CountWorkers(db *Database, source string, n int) (release func() error, warning error) {
	most := db.Room.most()
	if pool, ok := db.DB.(overflower); !db.Lent || most == 0 || ok && pool.Overflows() {
		return func() error { return nil }, nil
	}
	leased, reserved := db.Room.addWorkers(n)
	if all := leased + reserved; leased > 0 && all+spare > most {
		warning = fmt.Errorf("%s: the pool has only %d connections for the %d workers of its queues, "+
			"so handlers can exhaust it and block lease renewal, and their jobs can then run twice; raise its size to %d or more", source, most, all, all+spare)
	}
	return func() error {
		db.Room.addWorkers(-n)
		return nil
	}, warning
}

// addWorkers counts n more workers with leases. It returns their total, and the reserved connections.
func (r *Room) addWorkers(n int) (leased, reserved int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.workers += n
	return r.workers, r.taken
}

// awaitConnection repeats a transaction that cannot begin because the server's connection limit is
// reached. The wait is bounded, because the callers themselves may hold all connections.
func (db *Database) awaitConnection(ctx context.Context, transact func() error) error {
	began := time.Now()
	for try := 1; ; try++ {
		err := transact()
		if !Classify(db, err).ConnectionLimit || time.Since(began) >= CallTimeout || !ctxtime.Sleep(ctx, lockWaits.Delay(try)) {
			return err
		}
	}
}
