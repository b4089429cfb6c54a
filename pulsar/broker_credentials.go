package pulsar

import (
	"bytes"
	"context"
	"crypto/tls"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/apache/pulsar-client-go/pulsar/auth"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/util/panics"
)

// credentials is the authentication provider that all clients of a Broker share.
type credentials struct {
	auth.Provider
	setting string // the field of Config that supplies the provider
	timeout time.Duration
	logger  *slog.Logger

	once sync.Once
	err  error
	last atomic.Pointer[string] // the secret that was last sent to a broker
}

// load runs a callback that loads credentials, and abandons it after the timeout. The client library
// passes no context, and would wait indefinitely.
func load[T any](setting string, timeout time.Duration, call func() (T, error)) (T, error) {
	ctx, cancel := context.WithTimeoutCause(context.Background(), timeout, fmt.Errorf("timeout of %v exceeded", timeout))
	defer cancel()
	return panics.Await(ctx, setting, call)
}

// initTimeout limits the first call for credentials. It is not part of a connection attempt, and may
// wait for a sidecar or for a person to log in.
const initTimeout = 15 * time.Minute

// Init initializes the provider for the first client only. A later failure would be an outage, not
// a configuration error.
func (c *credentials) Init() error {
	c.once.Do(func() {
		slow := time.AfterFunc(c.timeout, func() {
			c.logger.Warn("pulsar: still waiting for the first credentials", "setting", c.setting,
				"hint", "later calls must return within ConnectTimeout")
		})
		defer slow.Stop()
		_, c.err = load(c.setting, max(c.timeout, initTimeout), func() (any, error) { return nil, c.Provider.Init() })
	})
	return c.err
}

// GetData returns the secret for a handshake and remembers it for redact.
func (c *credentials) GetData() ([]byte, error) {
	data, err := load(c.setting, c.timeout, c.Provider.GetData)
	if err == nil {
		c.last.Store(new(strings.TrimSpace(string(data))))
	}
	return data, err
}

// GetTLSCertificate returns the provider's client certificate, or nil.
func (c *credentials) GetTLSCertificate() (*tls.Certificate, error) {
	return load(c.setting, c.timeout, c.Provider.GetTLSCertificate)
}

// minSecret is the length from which a secret is redacted. A shorter one would match ordinary words.
const minSecret = 6

// redact removes the secret from a broker's reply: authentication plugins can quote it.
func (c *credentials) redact(text string) string {
	if secret := c.last.Load(); secret != nil && len(*secret) >= minSecret {
		return strings.ReplaceAll(text, *secret, "[redacted]")
	}
	return text
}

// certificate returns the provider's client certificate, or an empty one if it has none.
func (c *credentials) certificate(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
	cert, err := c.GetTLSCertificate()
	switch {
	case err != nil:
		return nil, &credentialsError{err}
	case cert == nil:
		return new(tls.Certificate), nil
	}
	return cert, nil
}

// tlsConfig returns Config.TLS with the client certificate of Config.Authentication. The client
// library ignores that certificate whenever it is given a tls.Config. The certificate is loaded at
// each handshake, so it can be rotated.
func (b *Broker) tlsConfig() *tls.Config {
	config := b.config.TLS.Clone()
	if config == nil {
		config = new(tls.Config)
	}
	if get := config.GetClientCertificate; get != nil {
		config.GetClientCertificate = func(request *tls.CertificateRequestInfo) (*tls.Certificate, error) {
			return load("Config.TLS.GetClientCertificate", b.config.ConnectTimeout, func() (*tls.Certificate, error) { return get(request) })
		}
	} else if len(config.Certificates) == 0 {
		config.GetClientCertificate = b.provider.certificate
	}
	return config
}

// checkCertificate returns a ConfigError if the certificate of Config.Authentication is never sent. It
// only warns if Config.TLS has a callback, which may return the same certificate.
func (b *Broker) checkCertificate() error {
	cert, err := b.provider.GetTLSCertificate()
	if err != nil || cert == nil || len(cert.Certificate) == 0 {
		return nil // each handshake reports a certificate that cannot be loaded
	}
	invalid := func(reason, fix string) error {
		return &settle.ConfigError{Source: "pulsar: broker", Setting: "Authentication", Reason: reason, Fix: fix}
	}
	same := func(own tls.Certificate) bool {
		return len(own.Certificate) > 0 && bytes.Equal(own.Certificate[0], cert.Certificate[0])
	}
	switch own := b.config.TLS; {
	case b.tls == nil:
		return invalid("its client certificate is not sent over an unencrypted pulsar:// URL", "use a pulsar+ssl:// URL, or remove Authentication")
	case own == nil || slices.ContainsFunc(own.Certificates, same):
	case own.GetClientCertificate != nil:
		b.logger.Warn("pulsar: client certificate of Config.Authentication is not sent",
			"hint", "Config.TLS.GetClientCertificate supplies the certificate; set only one of the two")
	case len(own.Certificates) > 0:
		return invalid("its client certificate is not sent, because Config.TLS has another one", "set only one of the two certificates")
	}
	return nil
}
