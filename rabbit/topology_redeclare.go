package rabbit

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/util/ctxtime"
)

// This file declares the Broker's topology again after a reconnect: the server may be a new one,
// or may have lost its data.

const (
	// maxRedeclareWait is how long users of a new connection wait for the topology. One queue
	// without a majority must not hold up all others.
	maxRedeclareWait  = 5 * time.Second
	maxRedeclarePause = 10 * time.Second // between retries of the declarations that failed
)

// The kinds of declaration, in the order in which they are repeated.
const (
	exchangeDeclaration = iota
	queueDeclaration
	bindingDeclaration
)

// declarationKey identifies a declaration. A later one with the same key replaces it.
type declarationKey struct {
	kind  int
	name  string
	until <-chan struct{} // closed when the subscription that declared it has ended; nil: never
}

type declaration struct {
	declarationKey
	order    int             // of its first occurrence
	connDone <-chan struct{} // closed when the connection that it was made on is gone
	expires  time.Time       // when the server may have expired its queue; zero: never
	repeat   func(context.Context, *declarer) error
}

func (d declaration) ended() bool {
	select {
	case <-d.until:
		return true
	default:
		return !d.expires.IsZero() && time.Now().After(d.expires)
	}
}

// declarations are the exchanges, queues and bindings that a Broker has declared.
type declarations struct {
	mu    sync.Mutex // guards the fields below
	all   map[declarationKey]declaration
	added int
}

func (s *declarations) add(d declaration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.all == nil {
		s.all = make(map[declarationKey]declaration)
	}
	if old, ok := s.all[d.declarationKey]; ok {
		d.order = old.order
	} else {
		s.added++
		d.order = s.added
	}
	s.all[d.declarationKey] = d
	if s.added%256 == 0 {
		s.prune()
	}
}

// expiryOf returns when a remembered queue expires.
func (s *declarations) expiryOf(queue string, until <-chan struct{}) time.Time {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.all[declarationKey{queueDeclaration, queue, until}].expires
}

// prune forgets the declarations that have ended. The caller holds mu.
func (s *declarations) prune() {
	maps.DeleteFunc(s.all, func(_ declarationKey, d declaration) bool { return d.ended() })
}

// due returns the declarations to repeat on a new connection. A link's first connection skips
// those whose own connection is still open.
func (s *declarations) due(reconnect bool) []declaration {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.prune()
	var due []declaration
	for _, d := range s.all {
		select {
		case <-d.connDone:
		default:
			if !reconnect {
				continue
			}
		}
		due = append(due, d)
	}
	slices.SortFunc(due, func(a, b declaration) int { return cmp.Or(a.kind-b.kind, a.order-b.order) })
	return due
}

// remembering makes d record its declarations, so that they are repeated after each reconnect
// until the channel is closed. With nil they are repeated for the lifetime of the Broker.
func (d *declarer) remembering(until <-chan struct{}) *declarer {
	d.remembers = true
	d.until = until
	return d
}

// remembered makes d record the declarations of a source. A broadcast queue is left out, because it
// gets a new name on each connection.
func (s *settings) remembered(d *declarer) *declarer {
	if s.queueSettings.exclusive {
		return d
	}
	return d.remembering(s.reg.Done)
}

func (d *declarer) remember(kind int, name string, lapses time.Time, repeat func(context.Context, *declarer) error) {
	if d.remembers {
		d.broker.declared.add(declaration{declarationKey: declarationKey{kind, name, d.until}, connDone: d.ch.conn.done, expires: lapses, repeat: repeat})
	}
}

func (d *declarer) rememberExchange(e Exchange) {
	d.remember(exchangeDeclaration, e.Name, time.Time{}, func(ctx context.Context, d *declarer) error { return d.exchange(ctx, &e) })
}

func (d *declarer) rememberQueue(q Queue) {
	// A program may declare any number of temporary queues, and must not get them all back.
	var lapses time.Time
	if q.Expires > 0 && d.until == nil {
		lapses = time.Now().Add(q.Expires)
	}
	d.remember(queueDeclaration, q.Name, lapses, func(ctx context.Context, d *declarer) error { return d.queue(ctx, &q) })
}

func (d *declarer) rememberBinding(b Binding) {
	name := fmt.Sprintf("%v %#v", &b, b.Arguments)
	d.remember(bindingDeclaration, name, d.broker.declared.expiryOf(b.Queue, d.until), func(ctx context.Context, d *declarer) error { return d.binding(ctx, &b) })
}

// redeclare repeats declarations on a new connection and closes c.usable after the first pass. A
// failure does not stop the pass or fail the connection. It is logged, and retried while the
// connection lasts if its cause can go away.
func (c *conn) redeclare(ctx context.Context, due []declaration) {
	usable := sync.OnceFunc(func() { close(c.usable) })
	defer usable()
	defer time.AfterFunc(maxRedeclareWait, usable).Stop()
	logger := c.broker.logger.With("connection", c.role, "node", c.addr)
	total := len(due)
	rejected := 0
	for pass := 1; ; pass++ {
		d := &declarer{broker: c.broker, open: c.channel}
		due = slices.DeleteFunc(due, func(next declaration) bool {
			if next.ended() || c.unusable() {
				return true
			}
			attempt, cancel := context.WithTimeout(ctx, defaultDeclareWait)
			defer cancel()
			err := next.repeat(attempt, d)
			if err == nil || c.unusable() || ctx.Err() != nil || errors.Is(err, errClosed) {
				return true
			}
			// Another service may still declare the exchange or queue that a binding needs.
			retry := isUnavailable(err) || isCode(err, amqp.NotFound)
			if pass == 1 || !retry {
				logger.Warn("rabbit: cannot redeclare topology after reconnect", "error", err, "retrying", retry)
			}
			if !retry {
				rejected++
			}
			return !retry
		})
		if d.ch != nil {
			_ = d.ch.close(ctx) // before others open channels: the user may have a channel limit
		}
		usable()
		if c.unusable() || ctx.Err() != nil {
			return
		}
		if len(due) == 0 {
			logger.Info("rabbit: topology redeclared", "declarations", total-rejected)
			return
		}
		wait := settle.Backoff{Base: 200 * time.Millisecond, Min: 100 * time.Millisecond, Max: maxRedeclarePause}.Delay(pass)
		if !ctxtime.Sleep(ctx, wait) {
			return
		}
	}
}
