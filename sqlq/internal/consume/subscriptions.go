package consume

import (
	"slices"
	"sync/atomic"

	"github.com/settlemq/settle/internal/hook"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// registry is the state that the consumers of one database share in a process.
type registry struct {
	*database.Shared
	hub         hub
	missed      signal // notifications may have been missed
	pollers     tablePollers
	unannounced atomic.Int64 // when a poll last found a row without a notification, in Unix nanoseconds
	locks       locks
	uncounted   uncounted
	quarantines quarantines
}

// registryOf returns the registry of s, and creates it at the first call.
func registryOf(s *database.Shared) *registry {
	return database.Attach(s, func() *registry { return &registry{Shared: s} })
}

// Consumes reports whether this process has an open session on the queue.
func Consumes(s *database.Shared, queue schema.QueueKey) bool {
	return len(registryOf(s).hub.sessions(queue)) > 0
}

// ConsumesAny reports whether this process has an open session of any queue.
func ConsumesAny(s *database.Shared) bool { return len(registryOf(s).hub.queues()) > 0 }

// SessionValues returns the context values of any open session, or else of the last one that closed.
// They are for statements that touch no table, on a pool that requires a tenant.
func SessionValues(s *database.Shared) hook.RunValues {
	h := &registryOf(s).hub
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, sleepers := range h.sleepers {
		if session := sleepers[0].of; session != nil {
			return session.background
		}
	}
	return h.lastValues
}

// DeadLettersTo reports whether this process has an open session on the queue whose dead-letter
// queue is dead.
func DeadLettersTo(s *database.Shared, queue, dead schema.QueueKey) bool {
	return slices.ContainsFunc(registryOf(s).hub.sessions(queue), func(c *core) bool { return c.deadKey == dead })
}
