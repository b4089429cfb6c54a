package kafka

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/backend"
	"github.com/settlemq/settle/internal/util/panics"
)

// system is the value of settle.Place.Broker for Kafka.
const system = "kafka"

const defaultTimeout = 10 * time.Second

// Config holds the connection settings for a cluster. Only Brokers is required.
type Config struct {
	// Brokers are the bootstrap servers, each in the form "host:9092". One reachable server is enough.
	Brokers []string
	// TLS enables encryption. The empty &tls.Config{} verifies each broker's host name against the
	// system's certificate authorities. Set its Certificates for mutual TLS.
	TLS *tls.Config
	// SASL selects the authentication mechanism. The default is no authentication.
	SASL Mechanism
	// Username and Password are the credentials for [Plain], [ScramSHA256] and [ScramSHA512].
	Username, Password string
	// TokenSource returns the token for [OAuthBearer]. It is called for each new connection and each
	// reauthentication, and must be safe for concurrent use. Its context ends after ConnectTimeout.
	TokenSource func(ctx context.Context) (string, error)
	// Name is the client ID, which appears in the broker's logs and quotas. The default is the
	// program name.
	Name string
	// ConnectTimeout limits one connection attempt. The default is 10 s.
	ConnectTimeout time.Duration
	// OperationTimeout limits one request for metadata or offsets, including its retries. The default
	// is 10 s.
	OperationTimeout time.Duration
	// ClientOptions are passed to every franz-go client that the broker creates. Use them for
	// compression, fetch sizes, a rack, hooks, a partitioner or another SASL mechanism. They override
	// the settings above, except that TLS and SASL must each be set in only one place. Options that would
	// weaken a guarantee, such as kgo.DisableIdempotentWrite, fail validation. So do those that control
	// offsets, commits and rebalances; the error names the replacement.
	ClientOptions []kgo.Opt
	// Middleware wraps every Publish call on this broker. The first element is the outermost.
	// Retries, dead letters and redrives bypass it.
	Middleware []settle.PublishMiddleware
	// Logger receives warnings and errors, and the client library's log at debug level. Bodies,
	// passwords and tokens are never logged. The default is [slog.Default].
	Logger *slog.Logger
}

// Broker holds the connections to a Kafka cluster that its publishers and tools share. Each
// subscription has its own connections in addition. Create one with [New]. A Broker is safe for
// concurrent use.
type Broker struct {
	config  Config
	logger  *slog.Logger
	secrets secrets
	options []kgo.Opt   // the base of every client; see clientOptions
	client  *kgo.Client // for metadata, offsets and other admin requests
	hooked  bool        // ClientOptions has hooks, which may keep published records

	// producer sends batches. solo sends one record per topic at a time, so that a rejection identifies its record.
	producer, solo producer
	responses      responseLog
	removals       sync.Map    // *removals by dead-letter topic
	created        sync.Map    // the keys are the topics that CreateTopics has created, until a session has found them
	established    sync.Map    // the keys are the groups that have had an assignment
	lacksRange     atomic.Bool // the cluster has rejected its range assignor
	enqueueWaits   backend.EnqueueWaits

	ctx        context.Context // ends with Close
	cancel     context.CancelFunc
	goroutines sync.WaitGroup // the goroutines that Close waits for

	mu sync.Mutex // orders start and Close
}

// New returns a broker without connecting; subscriptions and publishers connect on first use. It
// returns a [*settle.ConfigError] for invalid settings. Call [Broker.Close] when the broker is no
// longer needed.
func New(config Config) (*Broker, error) {
	if err := config.check(); err != nil {
		return nil, err
	}
	b := &Broker{config: config, logger: config.Logger}
	b.secrets.add(config.Password)
	b.options = slices.Concat([]kgo.Opt{
		kgo.SeedBrokers(config.Brokers...),
		kgo.ClientID(config.Name),
		kgo.DialTimeout(config.ConnectTimeout),
		kgo.RetryTimeout(config.OperationTimeout),
		kgo.MetadataMinAge(time.Second), // find a new leader sooner than the default of 5 s
		kgo.DisableClientMetrics(),
		kgo.MaxBufferedRecords(unlimitedBuffer),
		kgo.RecordPartitioner(defaultPartitioner),
		kgo.WithLogger(clientLogger{b}),
	}, b.securityOptions(), config.ClientOptions)
	var err error
	if b.client, err = kgo.NewClient(b.options...); err != nil {
		return nil, b.rejectedOptions(err)
	}
	if err := b.checkOptions(); err != nil {
		b.client.Close()
		return nil, err
	}
	hooks, known := b.client.OptValue(kgo.WithHooks).([]kgo.Hook)
	b.hooked = !known || len(hooks) > 0
	b.responses.next, _ = b.client.OptValue(kgo.WithLogger).(kgo.Logger)
	b.responses.retried = make(map[partitionID]*kerr.Error)
	b.ctx, b.cancel = context.WithCancel(context.Background())
	b.producer.broker = b
	b.producer.abandoned.allowance = allowanceOf(b.client)
	b.solo.broker = b
	b.solo.turns = new(sync.Map)
	return b, nil
}

func invalidConfig(setting, reason, fix string) error {
	return &settle.ConfigError{Source: "kafka: broker", Setting: setting, Reason: reason, Fix: fix}
}

// check validates the settings and fills in the defaults.
func (config *Config) check() error {
	const example = `use addresses like "host:9092", without a scheme or credentials`
	if len(config.Brokers) == 0 {
		return invalidConfig("Brokers", "it is empty", example)
	}
	for i, address := range config.Brokers {
		if _, ok := parseAddress(address); !ok { // not quoted, because it may contain a password
			return invalidConfig(fmt.Sprintf("Brokers[%d]", i), "it is not one host and port", example)
		}
	}
	switch {
	case config.ConnectTimeout < 0:
		return invalidConfig("ConnectTimeout", "it is negative", "use zero for 10s, or a positive value")
	case config.OperationTimeout < 0:
		return invalidConfig("OperationTimeout", "it is negative", "use zero for 10s, or a positive value")
	case slices.Contains(config.ClientOptions, nil):
		return invalidConfig("ClientOptions", "an option is nil", "remove it")
	}
	config.Brokers = slices.Clone(config.Brokers)
	config.TLS = config.TLS.Clone()
	config.ConnectTimeout = cmp.Or(config.ConnectTimeout, defaultTimeout)
	config.OperationTimeout = cmp.Or(config.OperationTimeout, defaultTimeout)
	config.Name = cmp.Or(config.Name, filepath.Base(os.Args[0]))
	config.Logger = panics.Logger(cmp.Or(config.Logger, slog.Default()))
	return config.checkCredentials()
}

func parseAddress(address string) (settle.Server, bool) {
	host, port, err := net.SplitHostPort(address)
	n, portErr := strconv.ParseUint(port, 10, 16)
	valid := err == nil && portErr == nil && host != "" && n > 0 && !strings.ContainsAny(host, "@/,?= \t\n")
	return settle.Server{Address: host, Port: int(n)}, valid
}

// clientOptions returns the options of a new client. The given ones override Config.ClientOptions.
func (b *Broker) clientOptions(required ...kgo.Opt) []kgo.Opt {
	return slices.Concat(b.options, required)
}

// server returns the first bootstrap server, or the zero Server if b did not come from New.
func (b *Broker) server() settle.Server {
	if b == nil || b.client == nil {
		return settle.Server{}
	}
	server, _ := parseAddress(b.config.Brokers[0])
	return server
}

// usable returns a ConfigError of source if b did not come from New or is closed.
func (b *Broker) usable(source string) error {
	switch {
	case b == nil || b.client == nil:
		return &settle.ConfigError{Source: source, Setting: "Broker", Reason: "it is nil or was not created by kafka.New", Fix: "set it to the result of kafka.New"}
	case b.ctx.Err() != nil:
		return closedError(source)
	}
	return nil
}

// errClosed is the cause in closedError.
var errClosed = errors.New("the broker is closed")

func closedError(source string) error {
	return &settle.ConfigError{
		Source: source, Setting: "Broker", Reason: "it was used after Close", Err: errClosed,
		Fix: "close the broker only after Run and all Publish calls have returned",
	}
}

// start runs f on a goroutine that Close waits for. It returns false, without running f, if the broker
// is closed.
func (b *Broker) start(f func()) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.ctx.Err() != nil {
		return false
	}
	b.goroutines.Go(f)
	return true
}

// Close closes the connections and fails publishes that are not yet confirmed. Call it after Run has
// returned. Any later use of the broker returns an error. Close blocks until everything is closed or
// ctx ends, and can be called again to keep waiting.
func (b *Broker) Close(ctx context.Context) error {
	b.mu.Lock()
	if b.ctx.Err() == nil {
		b.cancel()
		b.goroutines.Go(b.client.Close)
	}
	b.mu.Unlock()
	closed := make(chan struct{})
	go func() {
		b.goroutines.Wait()
		close(closed)
	}()
	select {
	case <-closed:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("kafka: broker: close timed out: %w", context.Cause(ctx))
	}
}
