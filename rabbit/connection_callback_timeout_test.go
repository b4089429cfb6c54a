package rabbit

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
)

func TestDial_AbandonsCallbackThatHangs(t *testing.T) {
	t.Parallel()
	for name, set := range map[string]func(c *Config, hangOnce func()){
		"Config.Credentials": func(c *Config, hangOnce func()) {
			c.Credentials = func(context.Context) (Credentials, error) {
				hangOnce()
				return Credentials{Username: "guest", Password: "guest"}, nil
			}
		},
		"Config.Dial": func(c *Config, hangOnce func()) {
			c.Dial = func(_ context.Context, network, address string) (net.Conn, error) {
				hangOnce()
				return net.Dial(network, address)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			var calls atomic.Int32
			b, log := testBroker(t, services.URL(t, services.Rabbit), func(c *Config) {
				c.DialTimeout = time.Second
				set(c, func() {
					if calls.Add(1) == 1 {
						<-t.Context().Done()
					}
				})
			})
			require.NoError(t, (&Publisher{Broker: b, DropUnroutable: true}).Publish(within(t), settle.Message{To: "settle-test-nowhere"}))
			assert.Contains(t, log.String(), name+" did not return: dial timeout of 1s")
		})
	}
}

func TestTLS_AbandonsCertificateCallbackThatHangs(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	roots := x509.NewCertPool()
	secure := tlsProxy(t, &tls.Config{Certificates: []tls.Certificate{selfSigned(t, roots, time.Hour)}, ClientAuth: tls.RequestClientCert})
	var calls atomic.Int32
	b, _ := testBroker(t, secure, func(c *Config) {
		c.DialTimeout = time.Second
		c.TLS = &tls.Config{RootCAs: roots, GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
			if calls.Add(1) == 1 {
				<-t.Context().Done()
			}
			return new(tls.Certificate), nil
		}}
	})
	assert.NoError(t, (&Publisher{Broker: b, DropUnroutable: true}).Publish(within(t), settle.Message{To: "settle-test-nowhere"}))
}

func TestTokenRefresh_AbandonsCallbackThatHangs(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	var hang atomic.Bool
	var hung atomic.Int32
	b, log := testBroker(t, services.URL(t, services.Rabbit), func(c *Config) {
		c.DialTimeout = time.Second
		c.Credentials = func(context.Context) (Credentials, error) {
			if hang.Load() {
				hung.Add(1)
				<-t.Context().Done()
			}
			return Credentials{Username: "guest", Password: "guest", Expires: time.Now().Add(time.Second)}, nil
		}
	})
	require.NoError(t, (&Publisher{Broker: b, DropUnroutable: true}).Publish(within(t), settle.Message{To: "settle-test-nowhere"}))
	hang.Store(true)
	eventually(t, func() bool { return hung.Load() >= 2 }, "the token is requested again")
	assert.Contains(t, log.String(), "Config.Credentials did not return")
}
