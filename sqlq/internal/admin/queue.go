package admin

import (
	"cmp"
	"context"
	"sync/atomic"

	"github.com/settlemq/settle/internal/util/logs"
	"github.com/settlemq/settle/internal/util/outage"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// Queue administers one queue in a SQL table. An engine.Queue owns it for life, and documents the
// methods that it forwards. It is safe for concurrent use.
type Queue struct {
	db      *database.Database
	table   schema.Table
	name    string          // the prefix of errors
	key     schema.QueueKey // identifies the queue for wake-ups
	invalid error           // the table's validation error, returned by every call
	onStale func()

	tx, searches driver.Execer // see [Queue.forChange]; otherwise nil

	signalCommits database.GroupCommit[struct{}, *signalDelivery]

	cancelCallsCheck outage.Check

	loading     database.SharedLoad         // of cached
	cached      atomic.Pointer[messages]    // nil until first use
	depthLayout atomic.Pointer[depthLayout] // nil until the first call of Depth
}

// NewQueue returns the Queue for a table. It does no I/O. If onStale is not nil, it is called when
// the table may have changed, so that the owner can drop its own statements.
func NewQueue(db *database.Database, table schema.Table, name string, key schema.QueueKey, invalid error, onStale func()) *Queue {
	return &Queue{db: db, table: table, name: name, key: key, invalid: invalid, onStale: onStale}
}

// Of returns the Queue of an *engine.Queue. Package engine sets it.
var Of func(owner any) *Queue

// forChange returns a queue for one call, whose searches must not miss a row. They run in tx, or else on the
// primary.
func (q *Queue) forChange(ctx context.Context, tx driver.Execer) (*Queue, error) {
	own := &Queue{db: q.db, table: q.table, name: q.name, key: q.key, onStale: q.stale, tx: tx, searches: tx}
	if tx == nil {
		own.searches = database.Primary(q.db)
	}
	known, err := q.messages(ctx, own.reader(), "")
	if err != nil {
		return nil, err
	}
	m := *known
	m.q = own
	own.cached.Store(&m)
	return own, nil
}

// reader returns where a search reads the table's columns and indexes.
func (q *Queue) reader() driver.Execer { return cmp.Or(q.tx, driver.Execer(q.db.DB)) }

// searcher returns where a search reads rows.
func (q *Queue) searcher() driver.Execer { return cmp.Or(q.searches, driver.Execer(q.db.DB)) }

// Forget drops the cached statements, so that the next call reads the table's columns again.
func (q *Queue) Forget() {
	q.cached.Store(nil)
	q.depthLayout.Store(nil)
}

// stale drops the cached statements of the queue and of its owner.
func (q *Queue) stale() {
	q.Forget()
	if q.onStale != nil {
		q.onStale()
	}
}

// operation names a change to many rows under ctx.
func (q *Queue) operation(ctx context.Context, name string) database.Operation {
	return database.Operation{DB: q.db, Name: name, Table: q.table.Name, Logger: logs.Of(ctx)}
}
