package pulsar

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"math/big"
	"net"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/faults"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/pulsar/internal/wire"
)

func TestParseURL(t *testing.T) {
	for given, want := range map[string][]string{
		"pulsar://host":                            {"host:6650"},
		"pulsar://host:6651/":                      {"host:6651"},
		"pulsar://127.0.0.1:1":                     {"127.0.0.1:1"},
		"pulsar://[::1]:6650":                      {"[::1]:6650"},
		"pulsar+ssl://host":                        {"host:6651"},
		"pulsar+ssl://one:1,two,three:3":           {"one:1", "two:6651", "three:3"},
		"PULSAR://host":                            {"host:6650"},
		"pulsar://a.example.com:1,b.example.com:2": {"a.example.com:1", "b.example.com:2"},
	} {
		hosts, secure, reason := parseURL(given)
		assert.Empty(t, reason, given)
		assert.Equal(t, want, hosts, given)
		assert.Equal(t, given[6] == '+', secure, given)
	}
	for _, given := range []string{
		"", "host:6650", "http://host:8080", "amqp://host", "pulsar://", "pulsar://:6650", "pulsar://host:port", "pulsar://host:0", "pulsar://host:70000",
		"pulsar://one,,two", "pulsar://host/topic", "pulsar://host?x=y", "pulsar://user:password@host", "pulsar://one, two:1", "pulsar://\x00",
	} {
		_, _, reason := parseURL(given)
		assert.NotEmpty(t, reason, given)
		assert.NotContains(t, reason, "password@", "a password is not shown")
	}
}

// mockServer responds to each connection with the same bytes, or never if answer is nil. It
// simulates behaviour that a real broker cannot be made to show, and returns its address.
func mockServer(t *testing.T, answer []byte) string {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	done := make(chan struct{})
	go func() {
		defer close(done)
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			defer conn.Close()
			if _, err := wire.ReadFrame(conn); err == nil && answer != nil {
				_, _ = conn.Write(answer)
			}
		}
	}()
	t.Cleanup(func() {
		listener.Close()
		<-done
	})
	return listener.Addr().String()
}

// slowBroker returns a Broker whose mock server is behind a proxy that adds delay. The server
// accepts a subscription and then sends answers.
func slowBroker(t *testing.T, delay time.Duration, answers ...[]byte) *Broker {
	t.Helper()
	found := withNumber(withNumber(withText(nil, foundURL, "pulsar://behind:6650"), foundState, foundThere), foundProxied, 1)
	line := faults.Proxy(t, mockServer(t, slices.Concat(connected, frame(commandLookUpAnswer, found), subscribed, slices.Concat(answers...))))
	line.Delay(delay)
	return brokerAt(t, nil, line.Addr())
}

func brokerAt(t *testing.T, change func(*Config), hosts string) *Broker {
	t.Helper()
	config := Config{URL: "pulsar://" + hosts}
	if change != nil {
		change(&config)
	}
	b, err := New(config)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, b.Close(context.Background())) })
	return b
}

// reachError calls reach and returns only its error.
func (b *Broker) reachError(ctx context.Context) error {
	_, err := b.reach(ctx)
	return err
}

func TestReach_FindsHostOrReportsCause(t *testing.T) {
	ctx := context.Background()
	good := mockServer(t, connected)
	bad := mockServer(t, authRejected)
	none := unusedAddress(t)
	assert.NoError(t, brokerAt(t, nil, good).reachError(ctx))
	assert.NoError(t, brokerAt(t, nil, none+","+good).reachError(ctx), "the next host is tried")

	err := brokerAt(t, func(c *Config) { c.Token = "wrong" }, bad+","+mockServer(t, nil)).reachError(ctx)
	var refused *handshakeError
	require.ErrorAs(t, err, &refused, "the unresponsive host does not delay the error")
	assert.True(t, refused.isAuth())
	assert.ErrorContains(t, err, "Failed to authentication token")
	assert.NotContains(t, err.Error(), "wrong")
	for _, hosts := range []string{bad + "," + good, good + "," + bad} {
		assert.NoError(t, brokerAt(t, nil, hosts).reachError(ctx), "hosts may accept different tokens")
	}

	assert.ErrorContains(t, brokerAt(t, nil, none).reachError(ctx), "refused")
	assert.ErrorContains(t, brokerAt(t, nil, mockServer(t, []byte("HTTP/1.1 400 Bad Request\r\n"))).reachError(ctx), "does not speak the Pulsar protocol")
	assert.ErrorContains(t, brokerAt(t, nil, mockServer(t, frame(18, nil))).reachError(ctx), "command 18")

	b := brokerAt(t, nil, good)
	require.NoError(t, b.Close(ctx))
	var config *settle.ConfigError
	assert.ErrorAs(t, b.reachError(ctx), &config)
}

// A server that accepts the connection and never responds does not block reach beyond its context
// or ConnectTimeout.
func TestReach_EndsWithContext(t *testing.T) {
	unresponsive := brokerAt(t, nil, mockServer(t, nil))
	ctx, cancel := context.WithCancel(context.Background())
	result := make(chan error, 1)
	go func() { result <- unresponsive.reachError(ctx) }()
	cancel()
	assert.ErrorIs(t, receive(t, result), context.Canceled)

	unresponsive = brokerAt(t, func(c *Config) { c.ConnectTimeout = 50 * time.Millisecond }, mockServer(t, nil))
	go func() { result <- unresponsive.reachError(context.Background()) }()
	assert.ErrorIs(t, receive(t, result), context.DeadlineExceeded)
}

// receive returns the next value from a channel, and fails the test after a timeout.
func receive[T any](t testing.TB, from <-chan T) (v T) {
	t.Helper()
	timer := time.NewTimer(services.Patience(30 * time.Second))
	defer timer.Stop()
	select {
	case v = <-from:
	case <-timer.C:
		require.Fail(t, "timed out waiting on the channel")
	}
	return v
}

// unusedAddress returns a loopback address with no listener.
func unusedAddress(t testing.TB) string {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer listener.Close()
	return listener.Addr().String()
}

// TokenSource is called for each handshake, and its error is returned.
func TestReach_CallsTokenSourceEachTime(t *testing.T) {
	asked := 0
	b := brokerAt(t, func(c *Config) {
		c.TokenSource = func() (string, error) {
			asked++
			if asked > 2 { // the client library asks once, for all its clients
				return "", errors.New("the vault is sealed")
			}
			return "token", nil
		}
	}, mockServer(t, connected))
	assert.NoError(t, b.reachError(context.Background()))
	assert.ErrorContains(t, b.reachError(context.Background()), "the vault is sealed")
}

// An untrusted certificate and a port without TLS each produce a specific error.
func TestReach_ExplainsTLSFailures(t *testing.T) {
	cert, roots := certificate(t)
	listener, err := tls.Listen("tcp", "127.0.0.1:0", &tls.Config{Certificates: []tls.Certificate{cert}, MinVersion: tls.VersionTLS13})
	require.NoError(t, err)
	done := make(chan struct{})
	go func() {
		defer close(done)
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			if _, err := wire.ReadFrame(conn); err == nil {
				_, _ = conn.Write(connected)
			}
			conn.Close()
		}
	}()
	t.Cleanup(func() {
		listener.Close()
		<-done
	})
	secure := func(config *tls.Config) *Broker {
		b, err := New(Config{URL: "pulsar+ssl://" + listener.Addr().String(), TLS: config})
		require.NoError(t, err)
		t.Cleanup(func() { require.NoError(t, b.Close(context.Background())) })
		return b
	}
	assert.NoError(t, secure(&tls.Config{RootCAs: roots, MinVersion: tls.VersionTLS13}).reachError(context.Background()))
	assert.ErrorContains(t, secure(nil).reachError(context.Background()), "certificate")

	closing, err := net.Listen("tcp", "127.0.0.1:0") // closes the connection, like a broker's plain TCP port
	require.NoError(t, err)
	defer closing.Close()
	go func() {
		if conn, err := closing.Accept(); err == nil {
			_, _ = conn.Read(make([]byte, 1))
			conn.Close()
		}
	}()
	plain := brokerAt(t, func(c *Config) { c.URL = "pulsar+ssl://" + closing.Addr().String() }, "")
	assert.ErrorContains(t, plain.reachError(context.Background()), "check that this is the TLS port")
}

// certificate returns a self-signed certificate for 127.0.0.1, and a pool that trusts it.
func certificate(t *testing.T) (tls.Certificate, *x509.CertPool) {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	require.NoError(t, err)
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1), NotAfter: time.Now().Add(time.Hour), IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)},
		IsCA: true, BasicConstraintsValid: true,
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, &key.PublicKey, key)
	require.NoError(t, err)
	parsed, err := x509.ParseCertificate(der)
	require.NoError(t, err)
	roots := x509.NewCertPool()
	roots.AddCert(parsed)
	return tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key}, roots
}

func tlsConfig() *tls.Config { return &tls.Config{MinVersion: tls.VersionTLS13} }
