package rabbit

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/settlemq/settle/internal/util/ctxtime"
	"github.com/settlemq/settle/internal/util/throttle"
)

// minRedial is the minimum time between two connections, so that a server that accepts and hangs up
// is not dialled in a hot loop.
const minRedial = 50 * time.Millisecond

// warnInterval is how often a continuing outage is logged.
const warnInterval = time.Minute

// link is a connection that is dialled on first use, and again on the first use after a loss. Failed
// attempts back off. A Broker owns two links for its lifetime. Probes, walks and the sideLink create
// temporary ones.
type link struct {
	broker *Broker
	role   string // such as "consuming"; for logs and the connection name
	near   *link  // if set, the node of its connection is tried first
	conns  onDemand[*conn]

	failed atomic.Pointer[error] // the error of the latest attempt; nil if it succeeded
	newest atomic.Pointer[conn]  // the latest connection, even if it is gone

	everConnected atomic.Bool // after the first connection, every dial error is temporary

	// Only dial uses the fields below, and it never runs concurrently.
	failures int       // consecutive failed attempts
	next     time.Time // no attempt before this
	since    time.Time // when the first of them failed
	warnings throttle.Gate
}

func newLink(b *Broker, role string) *link {
	l := &link{broker: b, role: role}
	l.conns = onDemand[*conn]{broker: b, create: l.dial}
	return l
}

// get returns the live connection. Without one it makes one attempt to dial.
func (l *link) get(ctx context.Context) (*conn, error) {
	c, err := l.conns.get(ctx)
	if err != nil && ctx.Err() != nil {
		return nil, l.timeoutError(ctx)
	}
	if err != nil || c.usable == nil {
		return c, err
	}
	select {
	case <-c.usable:
		return c, nil
	case <-ctx.Done():
		return nil, fmt.Errorf("rabbit: timed out while the topology was redeclared on %s: %w", c.addr, context.Cause(ctx))
	}
}

// timeoutError returns the error for a caller whose ctx ended while it waited for a connection.
func (l *link) timeoutError(ctx context.Context) error {
	if failed := l.failed.Load(); failed != nil {
		return fmt.Errorf("rabbit: timed out waiting for the %s connection: %w: %w", l.role, context.Cause(ctx), *failed)
	}
	return fmt.Errorf("rabbit: timed out waiting for the %s connection: %w", l.role, context.Cause(ctx))
}

// dial makes one attempt: each node once.
func (l *link) dial(ctx context.Context) (*conn, error) {
	if !ctxtime.Sleep(ctx, time.Until(l.next)) {
		return nil, ctx.Err()
	}
	c, err := l.connect(ctx)
	switch {
	case err == nil:
		if l.failures > 0 {
			l.broker.logger.Info("rabbit: connected after failed attempts", "connection", l.role, "attempts", l.failures, "time", time.Since(l.since).Round(time.Millisecond))
		}
		l.failures = 0
		l.everConnected.Store(true)
		l.failed.Store(nil)
		l.next = time.Now().Add(minRedial)
		if l == l.broker.publishing {
			l.broker.rejections.expireAll()
		}
	case ctx.Err() == nil:
		l.failures++
		l.failed.Store(&err)
		l.next = time.Now().Add(retryDelay(l.failures))
		if l.failures == 1 {
			l.since = time.Now()
			l.warnings.Reset()
		}
		if l.warnings.Allow(warnInterval) {
			l.broker.logger.Warn("rabbit: connection failed, retrying", "connection", l.role, "error", err)
		}
	}
	return c, err
}

// connect opens a connection that redeclares the topology, if that is due.
func (l *link) connect(ctx context.Context) (*conn, error) {
	n, d, err := l.tryNodes(ctx, l.dialOrder())
	if err != nil {
		return nil, err
	}
	var due []declaration
	if l == l.broker.consuming || l == l.broker.publishing {
		due = l.broker.declared.due(l.everConnected.Load())
	}
	return l.adopt(n, d, due)
}

// tryNodes dials the nodes in turn, until one accepts the connection.
func (l *link) tryNodes(ctx context.Context, nodes []*node) (*node, dialed, error) {
	var errs []error
	for _, n := range nodes {
		d, err := l.broker.dialNode(ctx, n, l.broker.config.Name+" ("+l.role+")")
		l.broker.failedNodes.set(n.addr, err != nil)
		if err == nil {
			return n, d, nil
		}
		errs = append(errs, err)
		if ctx.Err() != nil {
			break
		}
	}
	return nil, dialed{}, errors.Join(errs...)
}

// adopt wraps a new connection, and starts to watch it, redeclare the topology and refresh its
// token.
func (l *link) adopt(n *node, d dialed, due []declaration) (*conn, error) {
	client := d.client
	raw := d.raw
	c := &conn{
		Connection: client,
		broker:     l.broker,
		role:       l.role,
		addr:       n.addr,
		raw:        raw,
		server:     parseVersion(client.Properties["version"]),
		frameMax:   client.Config.FrameSize,
		done:       make(chan struct{}),
	}
	closes := client.NotifyClose(make(chan *amqp.Error, 1))
	blocks := client.NotifyBlocked(make(chan amqp.Blocking, 16))
	if len(due) > 0 {
		c.usable = make(chan struct{})
	}
	started := l.broker.start(func() {
		ctx, cancel := context.WithCancel(l.broker.ctx) // ends with the connection
		var upkeep sync.WaitGroup
		if len(due) > 0 {
			upkeep.Go(func() { c.redeclare(ctx, due) })
		}
		if !d.login.Expires.IsZero() {
			upkeep.Go(func() { c.refreshToken(ctx, n, d.login) })
		}
		c.watch(closes, blocks)
		cancel()
		upkeep.Wait()
	})
	if !started {
		raw.Close()
		return nil, closedError()
	}
	l.newest.Store(c)
	return c, nil
}

// close closes the connection gracefully, and closes its socket when ctx ends.
func (l *link) close(ctx context.Context) {
	c, ok := l.conns.current()
	if !ok {
		return
	}
	stop := context.AfterFunc(ctx, func() { c.raw.Close() })
	defer stop()
	deadline, ok := ctx.Deadline()
	if !ok {
		deadline = time.Now().Add(maxCloseAnswer)
	}
	_ = c.CloseDeadline(deadline) // the connection is closed even after an error
}

// conn is one open connection. Its link replaces it after a loss.
type conn struct {
	*amqp.Connection
	broker   *Broker
	role     string
	addr     string
	raw      *bufferedConn
	server   version
	frameMax int // bytes of a frame, 0: no limit

	channels channels
	usable   chan struct{} // closed when the topology is redeclared; nil: there is none to redeclare

	// blocked is set while the server blocks publishing.
	blocked atomic.Pointer[blockedPeriod]
	alarms  atomic.Int64 // how often blocked has changed

	// See connection_move.go.
	probing   atomic.Bool  // moveIfSilent is testing it
	left      atomic.Bool  // its link has moved to another node
	callers   atomic.Int64 // of its confirmChannels
	confirmed atomic.Int64 // when its node last accepted a message, in Unix nanoseconds

	done  chan struct{} // closed when the connection is gone
	cause error         // nil after Close; read it after done is closed

	lossNoted sync.Once // see noteLoss
}

// blockedPeriod lasts from a connection.blocked to the matching connection.unblocked.
type blockedPeriod struct {
	reason string
	over   chan struct{} // closed when the period or the connection ends
}

// nodeIndex returns the index of the connection's node in Broker.nodes.
func (c *conn) nodeIndex() int {
	return slices.IndexFunc(c.broker.nodes, func(n node) bool { return n.addr == c.addr })
}

func (c *conn) discard() { c.raw.Close() }

func (c *conn) unusable() bool {
	select {
	case <-c.done:
		return true
	default:
		return c.IsClosed()
	}
}

// watch receives the connection's notifications until it ends. amqp091-go stops reading from the
// socket while a notification is not received.
func (c *conn) watch(closes <-chan *amqp.Error, blocks <-chan amqp.Blocking) {
	logger := c.broker.logger.With("connection", c.role, "node", c.addr)
	for {
		select {
		case b, open := <-blocks:
			if !open {
				blocks = nil
				continue
			}
			c.block(b.Active, b.Reason)
			if b.Active {
				logger.Warn("rabbit: publishing blocked by the server", "reason", b.Reason, "hint", "clear the server's memory or disk alarm")
			} else {
				logger.Info("rabbit: publishing unblocked")
			}
		case err := <-closes:
			// A write that is blocked on the socket holds a lock that amqp091-go needs to shut down.
			// Closing the socket releases it.
			c.raw.Close()
			c.block(false, "")
			if err != nil {
				c.noteLoss()
				c.cause = err
				logger.Warn("rabbit: connection lost", "error", c.cause)
			}
			close(c.done)
			return
		}
	}
}

func (c *conn) block(active bool, reason string) {
	c.alarms.Add(1)
	old := c.blocked.Load()
	if !active {
		c.blocked.Store(nil)
	} else {
		c.blocked.Store(&blockedPeriod{reason: reason, over: make(chan struct{})})
	}
	if old != nil {
		close(old.over)
	}
}
