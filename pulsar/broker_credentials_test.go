package pulsar

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	client "github.com/apache/pulsar-client-go/pulsar"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/faults"
	"github.com/settlemq/settle/internal/testkit/services"
)

// logText collects a log at debug level.
type logText struct {
	mu   sync.Mutex
	text bytes.Buffer
}

func (l *logText) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(p)
}

func (l *logText) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.String()
}

func (l *logText) logger() *slog.Logger {
	return slog.New(slog.NewTextHandler(l, &slog.HandlerOptions{Level: slog.LevelDebug}))
}

// authenticationTLS saves a certificate and returns the library's authentication for the files.
func authenticationTLS(t *testing.T, cert tls.Certificate) client.Authentication {
	key, err := x509.MarshalPKCS8PrivateKey(cert.PrivateKey)
	require.NoError(t, err)
	save := func(kind string, der []byte) string {
		name := filepath.Join(t.TempDir(), "file.pem")
		require.NoError(t, os.WriteFile(name, pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}), 0o600))
		return name
	}
	return client.NewAuthenticationTLS(save("CERTIFICATE", cert.Certificate[0]), save("PRIVATE KEY", key))
}

func TestTLS_SendsCertificateOfAuthentication(t *testing.T) {
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	serverCert, roots := certificate(t)
	clientCert, clients := certificate(t)
	url := mockProxy{to: v, tls: &tls.Config{
		Certificates: []tls.Certificate{serverCert}, ClientCAs: clients, ClientAuth: tls.RequireAndVerifyClientCert, MinVersion: tls.VersionTLS13,
	}}.listen(t)
	given := &tls.Config{RootCAs: roots}
	b := v.broker(func(c *Config) {
		c.URL = url
		c.Token = ""
		c.TLS = given
		c.Authentication = authenticationTLS(t, clientCert)
	})
	topic := v.topic(0, subscriptionName)
	publish(t, &Publisher{Broker: b, Topic: topic}, "m")
	c := open(t, &Subscription{Broker: b, Topic: topic, SubscriptionName: subscriptionName}, newJournal())
	assert.Equal(t, "m", string(take(t, c, 1)[0].Body))
	assert.Nil(t, given.GetClientCertificate, "the caller's configuration is not modified")

	without := v.broker(func(c *Config) {
		c.URL = url
		c.TLS = given
	})
	assert.ErrorContains(t, without.reachError(testContext(t)), "certificate required")
}

func TestTLS_RejectsUnusedCertificate(t *testing.T) {
	cert, _ := certificate(t)
	other, _ := certificate(t)
	for _, c := range []struct {
		scheme string
		tls    *tls.Config
		hint   string
	}{
		{"pulsar", nil, "use a pulsar+ssl:// URL"},
		{"pulsar+ssl", &tls.Config{Certificates: []tls.Certificate{other}}, "set only one of the two"},
		{"pulsar+ssl", &tls.Config{Certificates: []tls.Certificate{cert}}, ""},
		{"pulsar+ssl", nil, ""},
	} {
		b, err := New(Config{URL: c.scheme + "://" + unusedAddress(t), TLS: c.tls, Authentication: authenticationTLS(t, cert)})
		if c.hint == "" {
			require.NoError(t, err)
			require.NoError(t, b.Close(testContext(t)))
			continue
		}
		var config *settle.ConfigError
		require.ErrorAs(t, err, &config)
		assert.Contains(t, config.Fix, c.hint)
	}
}

// The broker gives concurrent lookups in a namespace bundle the same result, whichever listeners they
// name. The test therefore needs a separate namespace for each listener.
func TestListener_SelectsAdvertisedListener(t *testing.T) {
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := v.namespace(false, true) + "/orders"
	line := faults.Proxy(t, v.url)
	publish(t, &Publisher{Broker: v.broker(func(c *Config) {
		c.URL = line.URL()
		c.Listener = "proxied"
	}), Topic: topic, CreateTopics: true}, "m")
	other := persistent + v.namespace(false, true) + "/orders"
	_, err := v.broker(func(c *Config) { c.Listener = "missing" }).connectToOwner(testContext(t), other)
	assert.ErrorContains(t, err, "missing")
}

// secretWord is the part of a generated secret that the tests look for.
var secretWord = rapid.StringMatching(`Zq[A-Za-z0-9]{8,20}`)

func TestURL_NeverRevealsSecret(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		words := rapid.SliceOfN(secretWord, 1, 3).Draw(t, "words")
		secret := strings.Join(words, rapid.StringMatching(`[@:/?#,;%=& \[\]\\"]{1,3}|://`).Draw(t, "separator"))
		for _, form := range []string{
			"pulsar://user:%s@host:6650", "pulsar+ssl://%s@host", "pulsar://a:6650,pulsar://user:%s@b", "user:%s@host:6650",
			"pulsar://host:6650?token=%s", "pulsar://host:6650/?authParams=token:%s", "pulsar://host#%s", "pulsar://host/%s",
			"pulsar://host;token=%s", "pulsar://host,token=%s", "pulsar://host token=%s", "pulsar://host:%s", "%s://host", "%s", "https://user:%s@host",
		} {
			_, err := New(Config{URL: fmt.Sprintf(form, secret)})
			var config *settle.ConfigError
			require.ErrorAs(t, err, &config, form)
			require.Equal(t, "URL", config.Setting)
			for _, word := range words {
				require.NotContains(t, err.Error(), word, form)
			}
		}
	})
}

// A broker's authentication plugin may quote the token that it rejects.
func TestToken_NeverReachesErrorOrLog(t *testing.T) {
	rapid.Check(t, func(r *rapid.T) {
		word := secretWord.Draw(r, "word")
		token := word + rapid.StringMatching(`[ -~]{0,20}\n?`).Draw(r, "rest")
		reply := "invalid token " + token
		var log logText
		config := Config{Token: token, Logger: log.logger(), URL: "pulsar://" + mockServer(t, errorFrame(authenticationError, reply))}
		if rapid.Bool().Draw(r, "from a callback") {
			config.Token = ""
			config.TokenSource = func() (string, error) { return token, nil }
		}
		b, err := New(config)
		require.NoError(r, err)
		defer func() { require.NoError(r, b.Close(context.Background())) }()
		err = (&Publisher{Broker: b, Topic: "orders"}).Publish(testContext(t), settle.Message{})
		require.ErrorContains(r, err, "invalid token [redacted]")
		b.clientLog.Warnf("Failed to establish connection with broker: '%s'", reply) // as the client library logs it
		require.Contains(r, log.String(), "invalid token [redacted]")
		require.NotContains(r, err.Error()+log.String(), word)
	})
}
