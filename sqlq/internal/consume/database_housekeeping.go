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
	return turnsOf(db).Take(ctx, chore, limit)
}

// BeforeHandlers returns a context whose chores take no turn if handlers can exhaust the pool. It is for
// a start that would otherwise wait in line until they have done so.
func BeforeHandlers(ctx context.Context, db *Database) context.Context {
	if !db.Lent {
		return ctx
	}
	return turnsOf(db).Exempt(ctx)
}

func turnsOf(db *Database) *driver.Turns {
	db.turnsOnce.Do(func() {
		if !db.OneWriter { // its connections cost no server anything
			db.turns = driver.NewTurns(db.Room.most())
		}
	})
	return db.turns
}

// TakeTurn is like [Housekeeping] without a time limit other than that of ctx.
func TakeTurn(ctx context.Context, db *Database, chore driver.Chore) (_ context.Context, end func()) {
	return Housekeeping(ctx, db, chore, 0)
}
