package tablejobs

import "context"

// BacklogCounter is a [Reader] that counts the backlog of its own queue without a limit.
type BacklogCounter interface {
	// CountBacklog returns the number of due rows, and optionally of delayed rows too. It reads only the
	// claim index, which cannot distinguish running jobs from ready ones. With a context from
	// countcache.AllowUntil, the result is cached, and complete is false while there is none.
	CountBacklog(ctx context.Context, withDelayed bool) (n int, complete bool, err error)
}
