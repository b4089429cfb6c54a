package database

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle/internal/ops/countcache"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// Shared is the state shared by all users of one database in a process.
type Shared struct {
	// Gate serializes writers. It is nil for a database with concurrent writers.
	Gate *driver.Gate
	// Exclude reserves the advisory locks of a table for this process, and returns a function that
	// releases the reservation. It is nil if the database holds the locks.
	Exclude func(ctx context.Context, db driver.DB, schema, table string) (release func() error, err error)

	// Bell carries wake-ups between processes. It may be nil.
	Bell Bell

	consumers atomic.Value // Consumers; see [Attach]
	counts    countcache.Cache
}

// KnownShared returns the shared state of db if that takes no query. It is for callers whose transaction may hold the
// last connection.
func KnownShared(db *Database) (_ *Shared, isKnown bool) {
	ended, cancel := context.WithCancel(context.Background())
	cancel()
	shared, err := db.Shared(ended)
	return shared, err == nil
}

// Consumers receives the wake-ups for this process's consumers of a database.
type Consumers interface {
	// WakeIf and Missed receive the calls of [Shared.WakeIf] and [Shared.Missed].
	WakeIf(more bool, which func(schema, table, group string) bool)
	Missed()
	// Wake announces a committed row that is due after the given time.
	Wake(queue schema.QueueKey, after time.Duration)
	// Expect announces a row of a transaction whose commit will not be reported.
	Expect(queue schema.QueueKey)
}

// Attach returns the receiver of the wake-ups of s. If s has none yet, it calls create for one.
func Attach[T Consumers](s *Shared, create func() T) T {
	if _, ok := s.attached(); !ok {
		s.consumers.CompareAndSwap(nil, create())
	}
	return s.consumers.Load().(T)
}

// attached returns the receiver of wake-ups, if [Attach] has been called.
func (s *Shared) attached() (Consumers, bool) {
	c, ok := s.consumers.Load().(Consumers)
	return c, ok
}

// CachedCounts returns the cache for the large counts of a database.
func CachedCounts(s *Shared) *countcache.Cache { return &s.counts }

// ClearCounts discards the cached counts after an operator's change. It covers the whole database,
// because a change can affect other queues and tables.
func ClearCounts(ctx context.Context, db *Database) {
	if shared, err := db.Shared(ctx); err == nil {
		shared.counts.Clear()
	}
}
