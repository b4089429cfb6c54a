package consume

import (
	"context"

	"github.com/settlemq/settle/sqlq/internal/admission"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/replay"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// ReadTable calls read with a slot of the given class, to read a table's layout or to check it. Queues of
// the table that do so concurrently and for the same purpose share the results of identical queries.
func ReadTable(ctx context.Context, db *Database, t *schema.Table, purpose string, class admission.Class, read func(context.Context, driver.DB) error) error {
	admitted := func(ctx context.Context) error {
		ctx, leave := Admit(ctx, db, class, t.Name, 0) // taken earlier, it would keep the queues from overlapping
		defer leave()
		return read(ctx, sharedQueries{db.DB})
	}
	if db.SessionsVary { // tenants get different results
		return admitted(ctx)
	}
	return db.opening.Do(ctx, [3]string{purpose, t.Schema, t.Name}, admitted)
}

// sharedQueries is a pool whose queries take part in [ReadTable].
type sharedQueries struct{ driver.DB }

func (db sharedQueries) Query(ctx context.Context, sql string, args ...any) (driver.Rows, error) {
	return replay.Query(ctx, sql, args, func() (replay.Rows, error) { return db.DB.Query(ctx, sql, args...) })
}

// begin restores the queue's revived rows. A further queue of a table that has no rows leaves its first claim
// and poll to the table's poller. Call it once wake-ups reach the consumer.
func (s *consumer) begin(ctx context.Context) {
	mayIdle := s.poller != nil && s.poller.hasSeveral() && !s.queue.DB.SessionsVary
	if !mayIdle && s.checkRevived == nil {
		return
	}
	found := s.probe(ctx, admission.Start)
	s.beginsIdle.Store(mayIdle && found.Empty)
	s.watchRevived(ctx, found)
}
