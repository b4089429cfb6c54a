package consume

import (
	"slices"

	"github.com/settlemq/settle/internal/runctx"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// Consumes reports whether this process has an open session on the queue.
func Consumes(s *Shared, queue schema.QueueKey) bool { return len(s.hub.sessions(queue)) > 0 }

// ConsumesAny reports whether this process has an open session of any queue.
func ConsumesAny(s *Shared) bool { return len(s.hub.queues()) > 0 }

// SessionValues returns the context values of any open session, or else of the last one that closed.
// They are for statements that touch no table, on a pool that requires a tenant.
func SessionValues(s *Shared) runctx.Values {
	s.hub.mu.Lock()
	defer s.hub.mu.Unlock()
	for _, sleepers := range s.hub.sleepers {
		if session := sleepers[0].of; session != nil {
			return session.background
		}
	}
	return s.hub.lastValues
}

// DeadLettersTo reports whether this process has an open session on the queue whose dead-letter
// queue is dead.
func DeadLettersTo(s *Shared, queue, dead schema.QueueKey) bool {
	return slices.ContainsFunc(s.hub.sessions(queue), func(c *core) bool { return c.deadKey == dead })
}
