package database

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle/sqlq/internal/admission"
	"github.com/settlemq/settle/sqlq/internal/driver"
)

// loadPatience is how long a caller waits for another's load, whose connection may be dead.
const loadPatience = 5 * time.Second

// SharedLoad keeps concurrent callers from each filling a cache from the catalog. The zero value is
// ready for use.
type SharedLoad struct{ current atomic.Pointer[load] }

type load struct {
	done   chan struct{}
	filled bool // valid when done is closed
}

// Join waits until cached reports true, or else begins a load that lasts until end is called. The caller then
// checks the cache, and loads on ex if it is still empty. After a load that has failed, all that waited for it
// load for themselves, so no failure is shared. A caller that holds a connection or a slot never waits, because
// the load may need it.
func (s *SharedLoad) Join(ctx context.Context, db *Database, ex driver.Execer, cached func() bool) (end func()) {
	_, pool := ex.(driver.DB)
	for pool && !cached() && !admission.HasSlot(ctx) && db.catalog().Binds() {
		own := &load{done: make(chan struct{})}
		if s.current.CompareAndSwap(nil, own) {
			return func() {
				own.filled = cached()
				s.current.Store(nil)
				close(own.done)
			}
		}
		if other := s.current.Load(); other != nil && !other.await(ctx) {
			break
		}
	}
	return func() {}
}

// await reports whether the load has filled the cache in time.
func (l *load) await(ctx context.Context) bool {
	select {
	case <-l.done:
		return l.filled
	case <-time.After(loadPatience):
	case <-ctx.Done():
	}
	return false
}
