package mysql

import (
	"context"
	"time"
)

// GetUniqueHold returns the time until which a key that was published with Unique.For is held. See
// [engine.Queue.GetUniqueHold].
func (q Queue) GetUniqueHold(ctx context.Context, key string) (until time.Time, err error) {
	return q.Queue.GetUniqueHold(ctx, key)
}

// ReleaseUnique frees a key that was published with Unique.For. See [engine.Queue.ReleaseUnique].
func (q Queue) ReleaseUnique(ctx context.Context, key string) error {
	return q.Queue.ReleaseUnique(ctx, key)
}
