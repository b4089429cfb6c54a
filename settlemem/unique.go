package settlemem

import (
	"time"
)

// keys are those that messages of a queue have: a second message with one is not taken.
type keys struct {
	waiting map[string]*message  // whose message waits or is in work
	held    map[string]time.Time // until when others are taken, whatever became of their message
}

// claim takes the key of a new message, if it has one, and reports false if it is taken.
func (q *Queue) claim(m *message) bool {
	u := &m.Unique
	if u.Key == "" {
		return true
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.keys.waiting == nil {
		q.keys = keys{make(map[string]*message), make(map[string]time.Time)}
	}
	if u.For == 0 {
		if q.keys.waiting[u.Key] != nil {
			return false
		}
		q.keys.waiting[u.Key] = m
		return true
	}
	now := time.Now()
	if now.Before(q.keys.held[u.Key]) {
		return false
	}
	q.keys.held[u.Key] = now.Add(u.For)
	return true
}

// letGo frees the key of a message that is done. The caller holds mu.
func (q *Queue) letGo(m *message) {
	if len(q.keys.waiting) > 0 && q.keys.waiting[m.Unique.Key] == m {
		delete(q.keys.waiting, m.Unique.Key)
	}
}
