package pulsar

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	client "github.com/apache/pulsar-client-go/pulsar"
	"github.com/apache/pulsar-client-go/pulsar/auth"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/backend"
	"github.com/settlemq/settle/internal/util/panics"
	"github.com/settlemq/settle/pulsar/internal/clientlib"
)

const (
	defaultConnectTimeout   = 10 * time.Second
	defaultOperationTimeout = 10 * time.Second
	defaultKeepAlive        = 10 * time.Second
	defaultMaxMessageSize   = 5 << 20
	closeGrace              = 5 * time.Second
)

// Config holds the connection settings for a cluster. Only URL is required.
type Config struct {
	// URL is the service URL: "pulsar://host:6650", or "pulsar+ssl://host:6651" for TLS. Separate
	// several hosts with commas; one reachable host is enough. Credentials, paths and query
	// parameters are rejected.
	URL string
	// Token is the authentication token. Set at most one of Token, TokenSource and Authentication.
	Token string
	// TokenSource returns the token for each new connection, and again whenever the broker asks for
	// a refresh. Use it to rotate credentials. It must be safe for concurrent use. [New] waits up to
	// 15 minutes for the first call. A later call that outlasts ConnectTimeout is abandoned, and
	// counts as an error.
	TokenSource func() (string, error)
	// Authentication is any other authentication provider of the client library, such as OAuth 2 or
	// a TLS client certificate.
	Authentication client.Authentication
	// TLS configures connections to a pulsar+ssl URL. By default the host name is verified against
	// the system's certificate authorities. If TLS has no client certificate, the one from
	// Authentication is sent.
	TLS *tls.Config
	// Listener selects an advertised listener, if the brokers have several.
	Listener string
	// Name identifies the connections in the broker's statistics. The default is the program name.
	Name string
	// ConnectTimeout limits one connection attempt. The default is 10 s.
	ConnectTimeout time.Duration
	// OperationTimeout limits one request to the broker. If an ack is not confirmed in this time,
	// the subscription reconnects. The default is 10 s.
	OperationTimeout time.Duration
	// KeepAlive is the interval between pings. A connection that is silent for twice this time is
	// closed. The default is 10 s and the minimum is 1 s.
	KeepAlive time.Duration
	// Middleware wraps every Publish and Send call on this broker. The first element is the
	// outermost. Retries, dead letters and redrives bypass it.
	Middleware []settle.PublishMiddleware
	// Logger receives warnings and errors, and the client library's log at debug level. Bodies and
	// tokens are never logged. The default is [slog.Default].
	Logger *slog.Logger
}

// system is the value of settle.Place.Broker for Pulsar.
const system = "pulsar"

// Broker holds the connections to a Pulsar cluster, shared by its subscriptions and publishers.
// Create one with [New]. Consumers and producers use separate connections, so a blocked topic does
// not stall subscriptions. A Broker is safe for concurrent use.
type Broker struct {
	config   Config
	hosts    []string
	provider *credentials
	tls      *tls.Config // nil unless the URL is pulsar+ssl
	logger   *slog.Logger

	clientLog *clientlib.Logger // receives the log of the consuming clients
	schemas   schemas
	keyKinds  keyKinds

	distrusted sync.Map // the keys are subscriptionIDs; see Broker.distrust
	expected   sync.Map // a deadline by subscriptionID; see settings.expectSession

	enqueueTargets sync.Map // *enqueueTarget by enqueueKey, for Subscription.Publish
	enqueueWaits   backend.EnqueueWaits

	inspected sync.Once     // runs clientlib.CheckConsumer
	major     atomic.Uint64 // the broker's major version; 0 if unknown

	ctx        context.Context // ends with Close
	cancel     context.CancelFunc
	goroutines sync.WaitGroup // all background goroutines
	calls      sync.WaitGroup // library calls that may open a connection

	mu        sync.Mutex     // guards the fields below
	closed    bool           // no more goroutines may start
	first     int            // index of the host to try first
	clients   []*hostClients // by host index; nil until first chosen
	sessions  map[*consumer]struct{}
	senders   map[string]*sender // for copies, by topic
	pubs      map[*Publisher]struct{}
	walkLocks map[string]chan struct{} // by dead-letter queue; full during a walk
}

// New returns a broker without connecting; subscriptions and publishers connect on first use. It
// returns a [*settle.ConfigError] for invalid settings, including an invalid URL. Call
// [Broker.Close] when the broker is no longer needed.
func New(config Config) (*Broker, error) {
	hosts, secure, err := config.check()
	if err != nil {
		return nil, err
	}
	provider, err := config.auth()
	if err != nil {
		return nil, err
	}
	b := &Broker{
		config: config, hosts: hosts, logger: config.Logger, first: randomHost(hosts), clients: make([]*hostClients, len(hosts)),
		provider: &credentials{Provider: provider, setting: "Config.Authentication", timeout: config.ConnectTimeout, logger: config.Logger},
		sessions: make(map[*consumer]struct{}), senders: make(map[string]*sender), pubs: make(map[*Publisher]struct{}),
	}
	if config.TokenSource != nil {
		b.provider.setting = "Config.TokenSource"
	}
	if secure {
		b.tls = b.tlsConfig()
	}
	b.ctx, b.cancel = context.WithCancel(context.Background())
	b.clientLog = clientlib.NewLogger(b.logger, b.provider.redact)
	if b.clients[b.first], err = b.newHostClients(hosts[b.first]); err != nil { // reports invalid settings early
		return nil, err
	}
	if err := b.checkCertificate(); err != nil {
		return nil, errors.Join(err, b.Close(context.Background()))
	}
	clientlib.CheckBuild(b.logger)
	return b, nil
}

// check fills in the defaults and returns the hosts of the URL, and whether they use TLS.
func (config *Config) check() (hosts []string, secure bool, err error) {
	invalid := func(setting, reason, fix string) ([]string, bool, error) {
		return nil, false, &settle.ConfigError{Source: "pulsar: broker", Setting: setting, Reason: reason, Fix: fix}
	}
	hosts, secure, reason := parseURL(config.URL)
	if reason != "" {
		return invalid("URL", reason, `use "pulsar://host:6650", or "pulsar+ssl://host:6651" for TLS`)
	}
	if config.TLS != nil && !secure {
		return invalid("TLS", "it has no effect with an unencrypted pulsar:// URL", `use a URL like "pulsar+ssl://host:6651"`)
	}
	given := 0
	for _, set := range []bool{config.Token != "", config.TokenSource != nil, config.Authentication != nil} {
		if set {
			given++
		}
	}
	if given > 1 {
		return invalid("Authentication", "more than one of Token, TokenSource and Authentication is set", "set only one of them")
	}
	for _, d := range []struct {
		name     string
		value    *time.Duration
		standard time.Duration
	}{
		{"ConnectTimeout", &config.ConnectTimeout, defaultConnectTimeout},
		{"OperationTimeout", &config.OperationTimeout, defaultOperationTimeout},
		{"KeepAlive", &config.KeepAlive, defaultKeepAlive},
	} {
		switch {
		case *d.value < 0:
			return invalid(d.name, fmt.Sprintf("%v is negative", *d.value), fmt.Sprintf("use zero for %v, or a positive value", d.standard))
		case *d.value == 0:
			*d.value = d.standard
		}
	}
	if config.KeepAlive < time.Second {
		return invalid("KeepAlive", fmt.Sprintf("%v is too short: a busy broker would be disconnected", config.KeepAlive), "use at least 1s, or zero for 10s")
	}
	if config.Name == "" {
		config.Name = filepath.Base(os.Args[0])
	}
	if config.Logger == nil {
		config.Logger = slog.Default()
	}
	config.Logger = panics.Logger(config.Logger)
	return hosts, secure, nil
}

// auth returns the authentication provider that the settings select.
func (config *Config) auth() (auth.Provider, error) {
	switch {
	case config.Token != "":
		return auth.NewAuthenticationToken(config.Token), nil
	case config.TokenSource != nil:
		return auth.NewAuthenticationTokenFromSupplier(config.TokenSource), nil
	case config.Authentication == nil:
		return auth.NewAuthDisabled(), nil
	}
	p, ok := config.Authentication.(auth.Provider)
	if !ok {
		return nil, &settle.ConfigError{
			Source: "pulsar: broker", Setting: "Authentication", Reason: fmt.Sprintf("%T is not an authentication provider of pulsar-client-go", config.Authentication),
			Fix: "use one of its NewAuthentication functions",
		}
	}
	return p, nil
}

// client creates a library client without connecting. Each client gets its own metrics registry,
// because two clients would conflict in the default registry.
func (b *Broker) client(host string, logger *clientlib.Logger) (client.Client, error) {
	url := "pulsar://" + host
	if b.tls != nil {
		url = "pulsar+ssl://" + host
	}
	c, err := client.NewClient(client.ClientOptions{
		URL:               url,
		ConnectionTimeout: b.config.ConnectTimeout,
		OperationTimeout:  b.config.OperationTimeout,
		KeepAliveInterval: b.config.KeepAlive,
		Authentication:    b.provider,
		TLSConfig:         b.tls,
		ListenerName:      b.config.Listener,
		Logger:            logger,
		MetricsRegisterer: prometheus.NewRegistry(),
		Description:       b.config.Name,
		MemoryLimitBytes:  -1, // all producers share the limit, so one blocked topic would exhaust it
	})
	if err != nil {
		return nil, &settle.ConfigError{Source: "pulsar: broker", Reason: "the client library rejected the settings", Fix: "correct the setting that its error names", Err: err}
	}
	return c, nil
}

// Close closes all consumers, producers and connections, and fails publishes that are not yet
// confirmed. Any later use of the broker returns an error.
//
// Close blocks until everything is closed or ctx ends. It gives up 5 s after the longer of
// OperationTimeout and twice KeepAlive. A slow broker can exceed that, because the client library
// cannot cancel a pending subscribe or producer creation. Close then returns an error while closing
// continues in the background, and can be called again to wait for it.
func (b *Broker) Close(ctx context.Context) error {
	b.mu.Lock()
	first := !b.closed
	if first {
		b.goroutines.Go(b.shut) // before closed forbids new goroutines
	}
	b.closed = true
	b.mu.Unlock()
	b.cancel()
	ctx, cancel := context.WithTimeout(ctx, max(b.config.OperationTimeout, 2*b.config.KeepAlive)+closeGrace)
	defer cancel()
	gone := make(chan struct{})
	go func() {
		b.goroutines.Wait()
		close(gone)
	}()
	select {
	case <-gone:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("pulsar: broker: close timed out: %w", context.Cause(ctx))
	}
}

// shut closes the sessions and producers, waits for their pending calls, and then closes the clients.
// In the opposite order the library can hang, and a pending connect leaks its connection.
func (b *Broker) shut() {
	b.mu.Lock()
	var closing sync.WaitGroup
	for c := range b.sessions {
		closing.Go(func() { c.shut(!c.isLost()) })
	}
	for _, s := range b.senders {
		closing.Go(s.close)
	}
	for p := range b.pubs {
		closing.Go(p.close)
	}
	b.mu.Unlock()
	closing.Wait()
	b.calls.Wait()
	b.mu.Lock()
	links := b.clients
	b.mu.Unlock()
	for _, l := range links {
		if l != nil {
			l.consuming.Close()
			l.producing.Close()
		}
	}
}

// start runs f on a goroutine that Close waits for. It returns false, without running f, if the broker
// is closed.
func (b *Broker) start(f func()) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.closed {
		return false
	}
	b.goroutines.Go(f)
	return true
}

// startCall is like start, for a library call that may open a connection. The clients are not closed
// until f returns.
func (b *Broker) startCall(f func()) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.closed {
		return false
	}
	b.calls.Add(1)
	b.goroutines.Go(func() {
		defer b.calls.Done()
		f()
	})
	return true
}

// addSession registers a session for Close to end. It returns false if the broker is closed.
func (b *Broker) addSession(c *consumer) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.closed {
		return false
	}
	b.sessions[c] = struct{}{}
	return true
}

func (b *Broker) removeSession(c *consumer) {
	b.mu.Lock()
	defer b.mu.Unlock()
	delete(b.sessions, c)
}

// addPublisher registers a publisher for Close to end. It returns false if the broker is closed.
func (b *Broker) addPublisher(p *Publisher) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.closed {
		return false
	}
	b.pubs[p] = struct{}{}
	return true
}

// copySender returns the sender for copies to a topic. The sender lives as long as the broker, because
// sessions change more often than topics.
func (b *Broker) copySender(topic string) *sender {
	b.mu.Lock()
	defer b.mu.Unlock()
	s := b.senders[topic]
	if s == nil {
		// A message that was published in chunks is copied in chunks.
		s = newSender(b, client.ProducerOptions{Topic: topic, DisableBatching: true, EnableChunking: true, ChunkMaxMessageSize: maxChunk})
		s.copying = true
		b.senders[topic] = s
	}
	return s
}

// errClosed is the cause in closedError.
var errClosed = errors.New("the broker is closed")

// closedError returns the error for any use of a closed broker.
func closedError() error {
	return &settle.ConfigError{
		Source: "pulsar: broker", Reason: "it was used after Close", Err: errClosed,
		Fix: "close the broker only after Run and all Publish calls have returned",
	}
}
