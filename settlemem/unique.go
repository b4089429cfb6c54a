package settlemem

import (
	"container/heap"
	"context"
	"fmt"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/backend"
	"github.com/settlemq/settle/sqlq"
)

// keys holds the unique keys of a queue.
type keys struct {
	owners map[string]*message  // the keys without Unique.For
	held   map[string]time.Time // when each key with Unique.For becomes free
	kept   map[string]string    // the Message.ID for each key with UniqueWhileKept, which is never freed
}

// enqueue adds a published message. It reports false if the message is a duplicate.
func (q *Queue) enqueue(m *message) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	if m.Unique.Key != "" && !q.claimKey(m) {
		return false
	}
	q.size++
	if m.position > 0 { // it replaces a ready message
		q.putBack(m)
	} else {
		q.put(m, m.Delay)
	}
	return true
}

// claimKey takes the key of a new message, and reports false if it is taken. With Unique.Replace, it
// removes the message that waits with the key. The caller holds mu.
func (q *Queue) claimKey(m *message) bool {
	u := &m.Unique
	if q.keys.owners == nil {
		q.keys = keys{make(map[string]*message), make(map[string]time.Time), make(map[string]string)}
	}
	if u.Scope == settle.UniqueWhileKept {
		_, isTaken := q.keys.kept[u.Key]
		if !isTaken {
			q.keys.kept[u.Key] = m.ID
		}
		return !isTaken
	}
	if u.For != 0 {
		now := time.Now()
		if now.Before(q.keys.held[u.Key]) {
			return false
		}
		q.keys.held[u.Key] = now.Add(u.For)
		return true
	}
	switch owner := q.keys.owners[u.Key]; {
	case owner == nil, !owner.inFlight && !owner.expires.IsZero() && !time.Now().Before(owner.expires):
	case backend.HoldsKeyWhileWaiting(u) && !q.waits(owner):
		if u.Replace {
			owner.superseded = true
			m.predecessor = owner
		}
	case u.Replace:
		q.replace(owner, m)
	default:
		return false
	}
	q.keys.owners[u.Key] = m
	return true
}

// waits reports whether a message waits for its first attempt or is in a retry delay, as in a queue
// table. The caller holds mu.
func (q *Queue) waits(m *message) bool { return m.attempts == 0 || q.delayedIndex(m) >= 0 }

// delayedIndex returns the position of a message among the delayed ones, or -1. The caller holds mu.
func (q *Queue) delayedIndex(m *message) int {
	if m.delayedAt < len(q.delayed) && q.delayed[m.delayedAt].m == m {
		return m.delayedAt
	}
	return -1
}

// replace removes the waiting message old, and gives m its position if it is ready. The caller holds
// mu.
func (q *Queue) replace(old, m *message) {
	q.size--
	m.predecessor = old.predecessor
	if m.Unique.MaxWait > 0 {
		m.published = old.published
	}
	if q.levels.of(old.Priority).remove(old) {
		m.position = old.position
		return
	}
	heap.Remove(&q.delayed, q.delayedIndex(old))
	if m.Unique.MaxWait > 0 && time.Since(m.published)+m.Delay > m.Unique.MaxWait {
		m.Delay = min(m.Delay, time.Until(old.due))
	}
}

// start marks a ready message as in flight. It reports false if it has dropped a superseded message
// or deferred a successor instead. The caller holds mu.
func (q *Queue) start(m *message) bool {
	switch {
	case m.superseded:
		q.shrink()
	case m.predecessor != nil && m.predecessor.inFlight:
		q.put(m, minBackoff)
	default:
		m.inFlight = true
		m.predecessor = nil
	}
	return m.inFlight
}

// releaseKey frees the key of a finished message. The caller holds mu.
func (q *Queue) releaseKey(m *message) {
	m.inFlight = false
	if len(q.keys.owners) > 0 && q.keys.owners[m.Unique.Key] == m {
		delete(q.keys.owners, m.Unique.Key)
	}
}

// FindUnique returns the Message.ID of the message that has a unique key, or [sqlq.ErrNotFound]. It searches
// this queue, and then the queue other unless that is empty. It is meant for package job. A queue has no
// retention, so it never frees a key with UniqueWhileKept.
func (q *Queue) FindUnique(ctx context.Context, key, other string) (string, error) {
	q.mu.Lock()
	id, found := q.keys.kept[key]
	if owner := q.keys.owners[key]; !found && owner != nil {
		id, found = owner.ID, true
	}
	q.mu.Unlock()
	switch {
	case found:
		return id, nil
	case other != "":
		return q.broker.Queue(other).FindUnique(ctx, key, "")
	}
	return "", fmt.Errorf("%s: unique key %q: %w", q.Name(), key, sqlq.ErrNotFound)
}

// GetUniqueHold returns the time until which a key that was published with Unique.For is held, or
// [sqlq.ErrNotFound] if it is free.
func (q *Queue) GetUniqueHold(_ context.Context, key string) (until time.Time, err error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.heldUntil(key)
}

// ReleaseUnique frees a key that was published with Unique.For, so that the next message with that
// key is enqueued. It returns [sqlq.ErrNotFound] if the key is not held.
func (q *Queue) ReleaseUnique(_ context.Context, key string) error {
	q.mu.Lock()
	defer q.mu.Unlock()
	_, err := q.heldUntil(key)
	delete(q.keys.held, key)
	return err
}

// heldUntil returns the end of a key's hold. The caller holds mu.
func (q *Queue) heldUntil(key string) (time.Time, error) {
	if until := q.keys.held[key]; time.Now().Before(until) {
		return until, nil
	}
	return time.Time{}, fmt.Errorf("%s: held unique key %q: %w", q.Name(), key, sqlq.ErrNotFound)
}
