package consume

import (
	"slices"

	"github.com/settlemq/settle/sqlq/internal/schema"
)

// Consumes reports whether this process has an open session on the queue.
func Consumes(s *Shared, queue schema.QueueKey) bool { return len(s.hub.sessions(queue)) > 0 }

// DeadLettersTo reports whether this process has an open session on the queue whose dead-letter
// queue is dead.
func DeadLettersTo(s *Shared, queue, dead schema.QueueKey) bool {
	return slices.ContainsFunc(s.hub.sessions(queue), func(c *core) bool { return c.deadKey == dead })
}
