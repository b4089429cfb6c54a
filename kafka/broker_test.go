package kafka

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/faults"
	"github.com/settlemq/settle/internal/testkit/services"
)

func TestNew_RejectsInvalidSettings(t *testing.T) {
	t.Parallel()
	silent, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer silent.Close()
	at := []string{silent.Addr().String()}
	with := func(options ...kgo.Opt) Config { return Config{Brokers: at, ClientOptions: options} }
	for _, one := range []struct {
		Config
		want string
	}{
		{Config{}, "Brokers: it is empty"},
		{Config{Brokers: []string{"localhost"}}, "Brokers[0]"},
		{Config{Brokers: []string{"a:9092,b:9092"}}, "Brokers[0]"},
		{Config{Brokers: []string{at[0], "kafka://user:s3cret@host:9092"}}, "Brokers[1]"},
		{Config{Brokers: []string{"s3cret@host:9092"}}, "Brokers[0]"},
		{Config{Brokers: []string{"host:99999"}}, "Brokers[0]"},
		{Config{Brokers: at, ConnectTimeout: -1}, "ConnectTimeout"},
		{Config{Brokers: at, OperationTimeout: -1}, "OperationTimeout"},
		{Config{Brokers: at, Username: "u", Password: "s3cret"}, "no mechanism"},
		{Config{Brokers: at, SASL: Plain, Password: "s3cret"}, "set Username and Password"},
		{Config{Brokers: at, SASL: OAuthBearer}, "set TokenSource"},
		{Config{Brokers: at, SASL: "s3cret"}, "unknown mechanism"},
		{with(nil), "an option is nil"},
		{with(kgo.DisableIdempotentWrite(), kgo.RequiredAcks(kgo.LeaderAck())), "kgo.DisableIdempotentWrite"},
		{with(kgo.RequiredAcks(kgo.LeaderAck())), "acks"},
		{with(kgo.TransactionalID("t")), "kgo.TransactionalID"},
		{with(kgo.InstanceID("i")), "InstanceID"},
		{with(kgo.ManualFlushing()), "kgo.ManualFlushing"},
		{with(kgo.AllowIdempotentProduceCancellation()), "kgo.AllowIdempotentProduceCancellation"},
		{with(kgo.ConsumerGroup("g")), "kgo.ConsumerGroup"},
	} {
		b, err := New(one.Config)
		if err == nil {
			_ = b.Close(t.Context())
		}
		if assert.ErrorAs(t, err, new(*settle.ConfigError), one.want) {
			assert.ErrorContains(t, err, one.want)
			assert.NotContains(t, err.Error(), "s3cret")
		}
	}
}

// trust returns the TLS settings that trust the test server.
func (c *cluster) trust() *tls.Config {
	ca, err := os.ReadFile(filepath.Join(services.KafkaFiles(c.t, c.service), "ca.pem"))
	require.NoError(c.t, err)
	roots := x509.NewCertPool()
	require.True(c.t, roots.AppendCertsFromPEM(ca))
	return &tls.Config{RootCAs: roots}
}

// debugLog collects a log at debug level.
type debugLog struct {
	mu   sync.Mutex // guards text
	text strings.Builder
}

func (l *debugLog) Write(b []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(b)
}

func (l *debugLog) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.String()
}

// connect returns a publisher on a listener, and its log. An empty listener is the plain one.
func (c *cluster) connect(listener services.KafkaListener, config Config, topic string) (*Publisher, *debugLog) {
	log := new(debugLog)
	config.Brokers = c.seeds
	config.Logger = slog.New(slog.NewTextHandler(log, &slog.HandlerOptions{Level: slog.LevelDebug}))
	if listener != "" {
		config.Brokers = []string{services.KafkaAddr(c.t, c.service, listener)}
	}
	return &Publisher{Broker: c.broker(func(c *Config) { *c = config }), Topic: topic}, log
}

func tokenOf(token string, err error) func(context.Context) (string, error) {
	return func(context.Context) (string, error) { return token, err }
}

func TestBroker_Authenticates(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	topic := c.topic(1)
	token := unsignedToken("settle", time.Hour)
	for _, config := range []Config{
		{SASL: Plain, Username: "settle", Password: "settle-secret"},
		{SASL: ScramSHA256, Username: "settle", Password: "settle-secret"},
		{SASL: ScramSHA512, Username: "settle", Password: "settle-secret"},
		{SASL: OAuthBearer, TokenSource: tokenOf(token, nil)},
	} {
		for listener, secure := range map[services.KafkaListener]*tls.Config{services.KafkaSASL: nil, services.KafkaSASLTLS: c.trust()} {
			config.TLS = secure
			p, log := c.connect(listener, config, topic)
			assert.NoError(t, p.Publish(c.ctx(), settle.Message{Body: []byte("private body")}), "%s on %s", config.SASL, listener)
			assert.Contains(t, log.String(), "kafka client log")
			for _, secret := range []string{"settle-secret", token, "private body"} {
				assert.NotContains(t, log.String(), secret)
			}
		}
	}
	assert.Len(t, c.records(topic), 8)
}

func TestBroker_SendsClientCertificate(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	file := filepath.Join(services.KafkaFiles(t, c.service), "guest.pem")
	certificate, err := tls.LoadX509KeyPair(file, file)
	require.NoError(t, err)
	secure := c.trust()
	secure.Certificates = []tls.Certificate{certificate}
	p, _ := c.connect(services.KafkaTLS, Config{TLS: secure}, c.topic(1))
	assert.ErrorIs(t, p.Check(c.ctx()), kerr.TopicAuthorizationFailed, "without the certificate, everything is permitted")
	c.allow("guest", kmsg.ACLResourceTypeTopic, p.Topic, kmsg.ACLOperationWrite)
	assert.NoError(t, p.Publish(c.ctx(), settle.Message{}))
}

func TestBroker_NamesTheWrongSettingWithoutSecrets(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	topic := c.topic(1)
	login := func(m Mechanism) Config { return Config{SASL: m, Username: "settle", Password: "s3cret"} }
	bearer := func(source func(context.Context) (string, error)) Config {
		return Config{SASL: OAuthBearer, TokenSource: source}
	}
	otherHost := c.trust()
	otherHost.ServerName = "other.example"
	for name, one := range map[string]struct {
		listener services.KafkaListener
		config   Config
		want     string
	}{
		"wrong PLAIN password": {services.KafkaSASL, login(Plain), "rejected the credentials"},
		"wrong SCRAM password": {services.KafkaSASL, login(ScramSHA512), "rejected the credentials"},
		"malformed token":      {services.KafkaSASL, bearer(tokenOf("s3cret", nil)), "rejected the credentials"},
		"expired token":        {services.KafkaSASL, bearer(tokenOf(unsignedToken("settle", -time.Hour), nil)), "rejected the credentials"},
		"failing token source": {services.KafkaSASL, bearer(tokenOf("s3cret", errors.New("cannot cache s3cret"))), "cannot cache [redacted]"},
		"panicking source":     {services.KafkaSASL, bearer(func(context.Context) (string, error) { panic("bug") }), "Config.TokenSource"},
		"unwanted SASL":        {"", login(Plain), "does not offer this mechanism"},
		"missing SASL":         {services.KafkaSASL, Config{}, "match the listener's security protocol"},
		"missing TLS":          {services.KafkaTLS, Config{}, "match the listener's security protocol"},
		"unwanted TLS":         {"", Config{TLS: c.trust()}, "match the listener's security protocol"},
		"unknown authority":    {services.KafkaTLS, Config{TLS: &tls.Config{}}, "RootCAs"},
		"wrong host name":      {services.KafkaTLS, Config{TLS: otherHost}, "host name"},
	} {
		p, log := c.connect(one.listener, one.config, topic)
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			for _, err := range []error{p.Check(c.ctx()), p.Publish(c.ctx(), settle.Message{})} {
				assert.ErrorAs(t, err, new(*settle.ConfigError))
				assert.ErrorContains(t, err, one.want)
				assert.False(t, settle.IsPermanent(err) || errors.Is(err, settle.ErrUnconfirmed), err)
				assert.NotContains(t, fmt.Sprintf("%+v %s", err, log), "s3cret")
			}
		})
	}
}

func TestBroker_UnreachableIsTemporary(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	line := faults.Proxy(t, c.seeds[0])
	line.Refuse()
	p := &Publisher{Topic: c.topic(1), Broker: c.broker(through(line.Addr(), nil))}
	err := p.Publish(c.ctx(), settle.Message{})
	assert.ErrorContains(t, err, "cannot connect")
	assert.False(t, settle.IsPermanent(err))
	line.Restore()
	assert.NoError(t, p.Publish(c.ctx(), settle.Message{}))
}

func TestBroker_PassesClientOptions(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	p, _ := c.connect("", Config{ClientOptions: []kgo.Opt{kgo.ProducerBatchCompression(kgo.GzipCompression())}}, c.topic(1))
	require.NoError(t, p.Publish(c.ctx(), settle.Message{Body: make([]byte, 5000)}))
	assert.EqualValues(t, kgo.CodecGzip, c.records(p.Topic)[0].Attrs.CompressionType())
}
