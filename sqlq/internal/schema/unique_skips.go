package schema

import (
	"context"
	"sync/atomic"
)

type skipsKey struct{}

// CountSkips returns a context for a publish in the caller's transaction, which adds the messages that it
// skips as duplicates to count. Unlike Unique.Tell, it shows no error to middleware and wrappers.
func CountSkips(ctx context.Context, count *atomic.Int64) context.Context {
	return context.WithValue(ctx, skipsKey{}, count)
}

// NoteSkip counts one skipped message, if ctx descends from [CountSkips].
func NoteSkip(ctx context.Context) {
	if count, ok := ctx.Value(skipsKey{}).(*atomic.Int64); ok {
		count.Add(1)
	}
}
