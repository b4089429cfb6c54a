// Package publishlog provides a publish middleware that records each message's destination. Only
// tests import it.
package publishlog

import (
	"context"
	"sync"

	"github.com/settlemq/settle"
)

// Header is the name of the header that the middleware adds to each message.
const Header = "passed"

// Log records the destinations of published messages.
type Log struct {
	mu     sync.Mutex // guards places
	places []settle.Place
}

// Middleware returns the middleware to set on a broker or database.
func (l *Log) Middleware() []settle.PublishMiddleware {
	return []settle.PublishMiddleware{func(next settle.PublishFunc) settle.PublishFunc {
		return func(ctx context.Context, to settle.Place, msgs []settle.Message) error {
			for i := range msgs {
				msgs[i].Headers = msgs[i].Headers.Clone()
				if msgs[i].Headers == nil {
					msgs[i].Headers = make(settle.Headers, 1)
				}
				msgs[i].Headers[Header] = "yes"
				l.mu.Lock()
				l.places = append(l.places, to)
				l.mu.Unlock()
			}
			return next(ctx, to, msgs)
		}
	}}
}

// Places returns the destination of each message since the previous call.
func (l *Log) Places() []settle.Place {
	l.mu.Lock()
	defer l.mu.Unlock()
	all := l.places
	l.places = nil
	return all
}
