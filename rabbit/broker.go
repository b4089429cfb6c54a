package rabbit

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/backend"
	"github.com/settlemq/settle/internal/util/panics"
)

const (
	defaultHeartbeat   = 10 * time.Second
	defaultDialTimeout = 10 * time.Second
	maxClose           = 9 * time.Second // bounds Close, so that it fits a pod's grace period after a drain
	maxCloseAnswer     = 2 * time.Second // how long the server may take to confirm a close
)

// Config configures a [Broker]. Only URLs is required.
type Config struct {
	// URLs lists the nodes of one server or cluster, one URL each, such as
	// "amqp://user:password@host:5672/vhost". Each connection attempt starts at a random node and
	// uses the first that answers. A node that was lost is tried last. Percent-encode special characters
	// in the user, password and vhost. Passwords never appear in logs or errors. Either all URLs use
	// amqps://, or none does.
	URLs []string
	// TLS configures amqps:// connections. If it is nil, the URL's TLS parameters and the system's
	// root certificates apply. With TLS, New rejects an amqp:// URL and an http:// ManagementURL.
	TLS *tls.Config
	// Credentials, if set, supplies the login in place of the user and password in the URLs. It is
	// called before each connection attempt, and again before a token expires (see
	// [Credentials].Expires), so passwords and tokens can rotate without a restart. An error fails
	// the attempt, which is retried with backoff, and is logged: keep secrets out of it. The
	// function may be called concurrently. A call that outlasts ctx is abandoned, and counts as an
	// error.
	Credentials func(ctx context.Context) (Credentials, error)
	// Name labels the connections in the server's management tools. It defaults to the program
	// name.
	Name string
	// Heartbeat is the AMQP heartbeat timeout, in whole seconds. A connection that is silent for
	// 1.5 times as long counts as lost. It defaults to 10 seconds. The URL parameter heartbeat
	// overrides it.
	Heartbeat time.Duration
	// DialTimeout limits one connection attempt to one node, including the handshakes and the call
	// of Credentials. It defaults to 10 seconds. The URL parameter connection_timeout overrides it.
	DialTimeout time.Duration
	// Logger receives connection events and warnings, never message bodies or passwords. It
	// defaults to slog.Default().
	Logger *slog.Logger
	// Middleware wraps every Publish, Request and Reply call on the Broker. The first is the
	// outermost.
	Middleware []settle.PublishMiddleware
	// Dial opens the network connection, for example through a proxy. It defaults to
	// [net.Dialer.DialContext].
	Dial func(ctx context.Context, network, address string) (net.Conn, error)
	// ManagementURL is the address of the server's management API, such as
	// "https://user:password@host:15671". With it, consumers warn of policies that can lose or strand
	// messages, at start and every 5 minutes, and [Broker.DeadLetters] avoids needless copies. A start
	// waits up to 5 s for the API, and fails if a policy's consumer-timeout is below a handler's timeout.
	//
	// The API is only read, using Dial, and TLS or else the PEM files that the URLs name. Its user
	// needs the management tag and access to the vhost, with empty permissions. An unavailable API is
	// logged once and fails nothing. The password never appears in logs or errors.
	ManagementURL string
}

// Broker is a client for one RabbitMQ server or cluster, shared by sources, publishers and
// requesters. It has one connection for consuming and one for publishing. Each is dialled on first
// use and again after it is lost, and the Broker then redeclares its topology. A third connection is open
// while interrupted messages run, or briefly to maintain a queue. A Broker is safe for concurrent use.
//
// At start, a wrong login, an unknown vhost or a rejected certificate fails immediately. An
// unavailable server or a reached connection, channel or queue limit is retried until
// Runtime.StartTimeout. After a first success every error is retried, and Status and the log show the
// cause.
//
// Consumers and publishers wait for the redeclaration for at most 5 s.
//
//   - A source's objects are redeclared until its subscription ends, also while it is paused.
//   - A failed declaration is logged and blocks nothing else. It is retried unless the server rejects
//     its arguments or permissions.
//   - An exchange that is deleted while the connection is open returns at the next reconnect or
//     Declare.
type Broker struct {
	config Config
	nodes  []node
	logger *slog.Logger

	management *management // nil without Config.ManagementURL

	consuming, publishing *link
	side                  sideLink // see connection_side.go
	stallLimits           stallLimits
	failedNodes           failedNodes
	replies               *sender                      // publishes for Reply
	declared              declarations                 // redeclared after a reconnect
	rejections            rejectionCache               // recent rejections of published messages
	channelLimit          atomic.Pointer[channelLimit] // the server's channel limit; nil until it is hit
	walking               sync.Map                     // the names of the queues whose dead letters are being read
	deadReadings          sync.Map                     // a deadReading per dead-letter queue that Depth has counted
	queuePublishers       sync.Map                     // *Publisher by publisherKey, for QuorumQueue.Publish
	enqueueWaits          backend.EnqueueWaits

	ctx    context.Context // ends with Close
	cancel context.CancelFunc
	work   sync.WaitGroup // every goroutine of the broker

	mu         sync.Mutex          // guards the fields below
	closed     bool                // no goroutine is added to work any more
	alternates map[string]struct{} // exchanges that were declared with an alternate exchange
}

// system is the broker's kind in a settle.Place.
const system = "rabbitmq"

// errClosed means that Broker.Close was called.
var errClosed = errors.New("broker is closed")

// New returns a Broker without connecting. It returns a [*settle.ConfigError] for an invalid
// setting or URL, and for a TLS setting that would have no effect. Call [Broker.Close] after
// the runtime and all publishers have stopped.
func New(config Config) (*Broker, error) {
	refuse := func(setting, reason, fix string) (*Broker, error) {
		return nil, &settle.ConfigError{Source: "rabbit: broker", Setting: setting, Reason: reason, Fix: fix}
	}
	if len(config.URLs) == 0 {
		return refuse("URLs", "no URL given", `add one, such as "amqp://user:password@host:5672/vhost"`)
	}
	if h := config.Heartbeat; h < 0 || h%time.Second != 0 || h > 65535*time.Second {
		return refuse("Heartbeat", fmt.Sprintf("AMQP cannot carry %v", h), "use whole seconds from 1 to 65535, or zero for 10s")
	}
	if d := config.DialTimeout; d < 0 {
		return refuse("DialTimeout", fmt.Sprintf("%v is negative", d), "use a positive value, or zero for 10s")
	}
	if config.Name == "" {
		config.Name = filepath.Base(os.Args[0])
	}
	if config.Logger == nil {
		config.Logger = slog.Default()
	}
	config.Logger = panics.Logger(config.Logger)
	if config.Dial == nil {
		config.Dial = new(net.Dialer).DialContext
	}
	nodes := make([]node, len(config.URLs))
	for i, url := range config.URLs {
		n, problem := parseNode(url, &config)
		if problem != nil {
			return refuse(fmt.Sprintf("URLs[%d]", i), problem.reason, problem.fix)
		}
		nodes[i] = n
	}
	if i := plainAmongSecure(nodes); i >= 0 {
		return refuse(fmt.Sprintf("URLs[%d]", i), "it begins with amqp:// and another URL with amqps://, so some connections would send the password unencrypted",
			"use amqps:// for every node")
	}
	api, problem := newManagement(&config, nodes)
	if problem != nil {
		return refuse("ManagementURL", problem.reason, problem.fix)
	}
	for _, n := range nodes {
		for _, s := range n.overridden {
			config.Logger.Warn("rabbit: connection setting overridden", "node", n.addr, "setting", s.name, "by", s.by, "hint", "remove one of the two")
		}
	}
	b := &Broker{config: config, nodes: nodes, logger: config.Logger, management: api, alternates: make(map[string]struct{})}
	b.ctx, b.cancel = context.WithCancel(context.Background())
	b.consuming = newLink(b, "consuming")
	b.publishing = newLink(b, "publishing")
	b.side.broker = b
	b.stallLimits = stallLimits{confirm: copyTimeout, probe: copyTimeout}
	b.replies = newSender(b, defaultWindow)
	return b, nil
}

// Close closes the connections and waits for the Broker's goroutines, until ctx ends and for at
// most 9 seconds. The server requeues unacknowledged deliveries. Unconfirmed publishes and all
// later calls fail. Close may be called more than once.
func (b *Broker) Close(ctx context.Context) error {
	b.mu.Lock()
	b.closed = true
	b.mu.Unlock()
	b.cancel()
	ctx, cancel := context.WithTimeout(ctx, maxClose)
	defer cancel()
	// The server gets part of the time to confirm. Then the sockets are closed, and the goroutines
	// that were blocked on them get the rest.
	deadline, _ := ctx.Deadline()
	graceful, done := context.WithTimeout(ctx, min(maxCloseAnswer, time.Until(deadline)/2))
	defer done()
	var closing sync.WaitGroup
	for _, l := range []*link{b.publishing, b.consuming} {
		closing.Go(func() { l.close(graceful) })
	}
	closing.Go(func() { b.side.close(graceful) })
	closing.Wait()
	gone := make(chan struct{})
	go func() {
		b.work.Wait()
		close(gone)
	}()
	select {
	case <-gone:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("rabbit: broker: Close timed out: %w", context.Cause(ctx))
	}
}

// start runs f on a goroutine that Close waits for, or reports false if the Broker is closed.
func (b *Broker) start(f func()) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.closed {
		return false
	}
	b.work.Go(f)
	return true
}

// blocked reports whether the server is blocking the publishing connection.
func (b *Broker) blocked() bool {
	c, ok := b.publishing.conns.current()
	return ok && c.blocked.Load() != nil
}

// noteAlternate records that an exchange routes every message through its alternate exchange.
func (b *Broker) noteAlternate(exchange string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.alternates[exchange] = struct{}{}
}

func (b *Broker) hasAlternate(exchange string) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	_, ok := b.alternates[exchange]
	return ok
}

// closedError returns the error for any use of a closed Broker.
func closedError() error {
	return &settle.ConfigError{
		Source: "rabbit: broker", Reason: "used after Close", Err: errClosed,
		Fix: "close the broker only after Run and all Publish calls have returned",
	}
}
