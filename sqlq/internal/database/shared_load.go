package database

import (
	"context"
	"sync/atomic"

	"github.com/settlemq/settle/sqlq/internal/admission"
	"github.com/settlemq/settle/sqlq/internal/driver"
)

// SharedLoad keeps concurrent callers from each filling a cache from the catalog. The zero value is
// ready for use.
type SharedLoad struct{ loading atomic.Pointer[chan struct{}] }

// Join waits for the load in progress, or else begins one that lasts until end is called. The caller then
// checks the cache, and loads on ex if it is still empty, so no failure is shared. A caller that holds a
// connection or a slot never waits, because the load may need it.
func (s *SharedLoad) Join(ctx context.Context, db *Database, ex driver.Execer) (end func()) {
	if _, pool := ex.(driver.DB); !pool || admission.HasSlot(ctx) || !db.catalog().Binds() {
		return func() {}
	}
	own := make(chan struct{})
	if s.loading.CompareAndSwap(nil, &own) {
		return func() {
			s.loading.Store(nil)
			close(own)
		}
	}
	if other := s.loading.Load(); other != nil {
		select {
		case <-*other:
		case <-ctx.Done():
		}
	}
	return func() {}
}
