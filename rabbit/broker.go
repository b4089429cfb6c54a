// Package rabbit makes the outcomes of package settle true on RabbitMQ, and
// publishes to it. It is held against RabbitMQ 4.3 and 3.10.
//
// Which type does what:
//
//   - [Broker] is a server or cluster: a connection for consuming and one for
//     publishing, dialled when they are needed.
//   - [ClassicQueue] and [QuorumQueue] are sources: handlers are registered on them.
//   - [Publisher] sends with confirms; [Requester] and [Broker.Reply] are for
//     requests and their replies.
//   - [Topology] is what a service wants the server to have; [Broker.Declare] makes it so.
//   - [Deaths] reads what the server wrote down about its own dead lettering.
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
	"github.com/settlemq/settle/internal/panics"
)

const (
	defaultHeartbeat   = 10 * time.Second
	defaultDialTimeout = 10 * time.Second
	maxClose           = 9 * time.Second // of Close: with a drain it fits into the time of a pod
	maxCloseAnswer     = 2 * time.Second // how long a server may take to answer that we close
)

// Config says where a broker is and how to connect to it. The zero value of
// each field but URLs means the default that stands beside it.
type Config struct {
	// URLs are the nodes of one server or cluster, such as
	// "amqp://user:password@host:5672/vhost". The first that answers is used,
	// beginning at a random one. Needed. A password never appears in a log or an error.
	URLs []string
	// TLS is used for amqps URLs. Default nil: what the URL's own parameters say,
	// or the system's certificate authorities.
	TLS *tls.Config
	// Credentials, if set, supplies the login in place of the user and password in the URLs. It is
	// called before each connection attempt, and again before a token expires (see
	// [Credentials].Expires), so passwords and tokens can rotate without a restart. An error fails
	// the attempt, which is retried with backoff, and is logged: keep secrets out of it. The
	// function may be called concurrently and must return when ctx ends.
	Credentials func(ctx context.Context) (Credentials, error)
	// Name is shown by the server's tools beside each connection. Default: the
	// program's name.
	Name string
	// Heartbeat is how often an idle connection shows that it lives; a peer
	// silent for one and a half of it is taken for dead. Default 10 s; at least 1 s, whole seconds. A heartbeat in
	// a URL comes first.
	Heartbeat time.Duration
	// DialTimeout bounds one attempt at one node, the handshakes included.
	// Default 10 s.
	DialTimeout time.Duration
	// Logger takes what a person may have to act on; never a body, never a password. Default slog.Default().
	Logger *slog.Logger
	// Middleware is passed by all that is published on the broker by its users, the first outermost. Default: none.
	Middleware []settle.PublishMiddleware
	// Dial makes the network connection, for proxies and tests. Default: a
	// net.Dialer's DialContext.
	Dial func(ctx context.Context, network, address string) (net.Conn, error)
}

// Broker is a RabbitMQ server or cluster as this process sees it: one
// connection for consuming and one for publishing, each dialled when it is
// first needed and again after it was lost. Sources, publishers and requesters
// share it. Its methods may be called by several goroutines at once.
type Broker struct {
	config Config
	nodes  []node
	logger *slog.Logger

	consuming, publishing *link
	replies               *sender                      // sends what Reply is given
	declared              declarations                 // what is declared again after a reconnect
	refusals              knownRefusals                // what the server has refused lately
	channelLimit          atomic.Pointer[channelLimit] // the limit of channels that it has answered with; nil: none

	ctx    context.Context // ends with Close
	cancel context.CancelFunc
	work   sync.WaitGroup // every goroutine of the broker

	mu         sync.Mutex          // guards what follows
	closed     bool                // no goroutine is added to work any more
	alternates map[string]struct{} // exchanges that were declared with an alternate exchange
}

// system is the broker's kind in a settle.Place.
const system = "rabbitmq"

// errClosed says that the broker value was closed by its owner.
var errClosed = errors.New("broker is closed")

// New returns a broker and does not dial: sources, publishers and requesters
// do, when they first need it. It returns a [*settle.ConfigError] for settings
// that cannot be kept, a bad URL among them. Close the broker when all that
// uses it has ended.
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
	for _, n := range nodes {
		for _, s := range n.ignored {
			config.Logger.Warn("rabbit: connection setting ignored", "node", n.addr, "setting", s.name, "reason", s.reason, "hint", s.hint)
		}
	}
	b := &Broker{config: config, nodes: nodes, logger: config.Logger, alternates: make(map[string]struct{})}
	b.ctx, b.cancel = context.WithCancel(context.Background())
	b.consuming, b.publishing = newLink(b, "consuming"), newLink(b, "publishing")
	b.replies = newSender(b, defaultWindow)
	return b, nil
}

// Close closes both connections and waits until nothing of the broker is left,
// or until ctx ends, 9 s at most. What is unsettled then is the server's again, what is not
// confirmed is answered with an error, and every later use of the broker fails. A second Close is harmless.
func (b *Broker) Close(ctx context.Context) error {
	b.mu.Lock()
	b.closed = true
	b.mu.Unlock()
	b.cancel()
	ctx, cancel := context.WithTimeout(ctx, maxClose)
	defer cancel()
	// Part of the time is for the server to answer; then the sockets close,
	// and the rest is for all that waits on them.
	deadline, _ := ctx.Deadline()
	farewell, done := context.WithTimeout(ctx, min(maxCloseAnswer, time.Until(deadline)/2))
	defer done()
	var closing sync.WaitGroup
	for _, l := range []*link{b.publishing, b.consuming} {
		closing.Go(func() { l.close(farewell) })
	}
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

// start runs f on a goroutine that Close waits for. It reports whether it did:
// not once the broker is closed.
func (b *Broker) start(f func()) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.closed {
		return false
	}
	b.work.Go(f)
	return true
}

// blocked reports whether the server takes no messages now.
func (b *Broker) blocked() bool {
	c, ok := b.publishing.conns.current()
	return ok && c.blockade.Load() != nil
}

// noteAlternate remembers that what is published to the exchange is never
// unroutable.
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

// closedError is what every use of a closed broker gets.
func closedError() error {
	return &settle.ConfigError{
		Source: "rabbit: broker", Reason: "used after Close", Err: errClosed,
		Fix: "close the broker only after Run and all Publish calls have returned",
	}
}
