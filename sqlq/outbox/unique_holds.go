package outbox

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/settlemq/settle/sqlq/engine"
)

// destinationKey returns a unique key as the side table stores it: each destination has its own.
func destinationKey(to, key string) string { return fmt.Sprintf("%q %s", to, key) }

// keyWithoutDestination reverses destinationKey. It returns any other text unchanged.
func keyWithoutDestination(stored string) string {
	to, err := strconv.QuotedPrefix(stored)
	if err != nil {
		return stored
	}
	return strings.TrimPrefix(stored, to+" ")
}

// GetUniqueHold returns the time until which a key that was recorded with Unique.For is held for the
// destination to, or sqlq.ErrNotFound if it is free.
func (b *Box) GetUniqueHold(ctx context.Context, to, key string) (until time.Time, err error) {
	if b.invalid != nil {
		return until, b.invalid
	}
	return b.sideQueue.GetUniqueHold(ctx, destinationKey(to, key))
}

// ReleaseUnique frees a key that was recorded with Unique.For for the destination to, so that the
// next message with that key is recorded. The earlier record is still sent. ReleaseUnique returns
// sqlq.ErrNotFound if the key is not held.
func (b *Box) ReleaseUnique(ctx context.Context, to, key string) error {
	if b.invalid != nil {
		return b.invalid
	}
	return b.sideQueue.ReleaseUnique(ctx, destinationKey(to, key))
}

// ReleaseUniqueIn is like [Box.ReleaseUnique], but runs in the caller's transaction.
func (b *Box) ReleaseUniqueIn(ctx context.Context, tx engine.Execer, to, key string) error {
	if b.invalid != nil {
		return b.invalid
	}
	return b.sideQueue.ReleaseUniqueIn(ctx, tx, destinationKey(to, key))
}
