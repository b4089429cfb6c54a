package kafka

import (
	"slices"
	"sync"
)

// groupRegistry is what the subscriptions of one Broker know about each other.
type groupRegistry struct {
	established sync.Map // the keys are the groups that have had an assignment

	mu       sync.Mutex // guards sessions
	sessions []*consumer
}

// add registers a session, or returns a ConfigError if it conflicts with an open one.
func (g *groupRegistry) add(c *consumer) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, other := range g.sessions {
		if err := c.source.checkSharedCopies(other.source); err != nil {
			return err
		}
	}
	g.sessions = append(g.sessions, c)
	return nil
}

func (g *groupRegistry) remove(c *consumer) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.sessions = slices.DeleteFunc(g.sessions, func(other *consumer) bool { return other == c })
}
