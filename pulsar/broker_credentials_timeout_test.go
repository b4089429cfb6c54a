package pulsar

import (
	"context"
	"crypto/tls"
	"sync/atomic"
	"testing"
	"testing/synctest"

	client "github.com/apache/pulsar-client-go/pulsar"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// The client library calls the provider and the TLS callback itself, without a context.
func TestCredentials_AbandonsCallbackThatHangs(t *testing.T) {
	token := func(b *Broker) error {
		_, err := b.provider.GetData()
		return err
	}
	clientCertificate := func(b *Broker) error {
		_, err := b.tls.GetClientCertificate(new(tls.CertificateRequestInfo))
		return err
	}
	for name, c := range map[string]struct {
		config func(hang func()) Config
		load   func(*Broker) error
	}{
		"Config.TokenSource": {func(hang func()) Config {
			return Config{TokenSource: func() (string, error) { hang(); return "token", nil }}
		}, token},
		"Config.Authentication": {func(hang func()) Config {
			return Config{Authentication: client.NewAuthenticationFromTLSCertSupplier(func() (*tls.Certificate, error) { hang(); return new(tls.Certificate), nil })}
		}, clientCertificate},
		"Config.TLS.GetClientCertificate": {func(hang func()) Config {
			return Config{TLS: &tls.Config{GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
				hang()
				return new(tls.Certificate), nil
			}}}
		}, clientCertificate},
	} {
		t.Run(name, func(t *testing.T) {
			url := "pulsar+ssl://" + unusedAddress(t)
			synctest.Test(t, func(t *testing.T) {
				var hangs atomic.Bool
				config := c.config(func() {
					if hangs.Load() {
						<-t.Context().Done()
					}
				})
				config.URL = url
				config.Logger = quiet
				b, err := New(config)
				require.NoError(t, err)
				defer func() { assert.NoError(t, b.Close(context.Background())) }()

				hangs.Store(true)
				assert.ErrorContains(t, c.load(b), name+" did not return")
				if config.TLS == nil {
					_, err = New(config)
					assert.ErrorContains(t, err, name+" did not return")
				}
				hangs.Store(false)
				assert.NoError(t, c.load(b))
			})
		})
	}
}
