package symptom

import (
	"context"
	"time"
)

// This file lets the services of a runtime see which job types have crashed a process.

// NoteCrashed records that a message is dead-lettered on arrival, because its deliveries kept ending
// without an outcome.
func (b *Board) NoteCrashed(jobType string) { b.crashed.Store(jobType, time.Now()) }

// CrashedWithin reports whether the runtime of ctx has noted a job type within the last d.
func CrashedWithin(ctx context.Context, jobType string, d time.Duration) bool {
	b, ok := ctx.Value(key{}).(*Board)
	if !ok {
		return false
	}
	at, noted := b.crashed.Load(jobType)
	return noted && time.Since(at.(time.Time)) < d
}
