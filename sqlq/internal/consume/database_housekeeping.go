package consume

import (
	"context"
	"time"

	"github.com/settlemq/settle/sqlq/internal/driver"
)

// Housekeeping is like [context.WithTimeout] for a chore on db, and first waits for its turn; see
// [driver.Turns.Take]. Claims of busy queues, settlements, renewals and calls of the application take no
// turn.
func Housekeeping(ctx context.Context, db *Database, chore driver.Chore, limit time.Duration) (_ context.Context, end func()) {
	db.turnsOnce.Do(func() {
		if !db.OneWriter { // its connections cost no server anything
			db.turns = driver.NewTurns(db.Room.most())
		}
	})
	return db.turns.Take(ctx, chore, limit)
}

// TakeTurn is like [Housekeeping] without a time limit other than that of ctx.
func TakeTurn(ctx context.Context, db *Database, chore driver.Chore) (_ context.Context, end func()) {
	return Housekeeping(ctx, db, chore, 0)
}
