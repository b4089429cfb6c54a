package rabbit

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"io"
	"math/big"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
)

// tlsProxy terminates TLS in front of the real server, which listens without it. It returns the
// amqps URL.
func tlsProxy(t *testing.T, config *tls.Config) string {
	server, err := url.Parse(services.URL(t, services.Rabbit))
	require.NoError(t, err)
	listener, err := tls.Listen("tcp", "127.0.0.1:0", config)
	require.NoError(t, err)
	var proxying sync.WaitGroup
	t.Cleanup(proxying.Wait)
	t.Cleanup(func() { listener.Close() })
	proxying.Go(func() {
		for {
			client, err := listener.Accept()
			if err != nil {
				return
			}
			proxying.Go(func() {
				defer client.Close()
				if client.(*tls.Conn).Handshake() != nil {
					return
				}
				upstream, err := net.Dial("tcp", server.Host)
				if !assert.NoError(t, err) {
					return
				}
				proxying.Go(func() {
					_, _ = io.Copy(upstream, client)
					upstream.Close()
				})
				_, _ = io.Copy(client, upstream)
			})
		}
	})
	return editURL(t, server.String(), func(u *url.URL) {
		u.Scheme = "amqps"
		u.Host = listener.Addr().String()
	})
}

// selfSigned returns a certificate for 127.0.0.1 and adds it to roots.
func selfSigned(t *testing.T, roots *x509.CertPool, validFor time.Duration) tls.Certificate {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	require.NoError(t, err)
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1), NotBefore: time.Now().Add(-24 * time.Hour), NotAfter: time.Now().Add(validFor),
		IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)}, IsCA: true, BasicConstraintsValid: true,
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, &key.PublicKey, key)
	require.NoError(t, err)
	leaf, err := x509.ParseCertificate(der)
	require.NoError(t, err)
	roots.AddCert(leaf)
	return tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key}
}

func writePEM(t *testing.T, path string, c tls.Certificate) {
	key, err := x509.MarshalPKCS8PrivateKey(c.PrivateKey)
	require.NoError(t, err)
	text := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: c.Certificate[0]})
	text = append(text, pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key})...)
	require.NoError(t, os.WriteFile(path, text, 0o600))
}

func TestTLS(t *testing.T) {
	t.Parallel()
	roots := x509.NewCertPool()
	secure := tlsProxy(t, &tls.Config{Certificates: []tls.Certificate{selfSigned(t, roots, time.Hour)}})

	b, _ := testBroker(t, secure, func(c *Config) { c.TLS = &tls.Config{RootCAs: roots} })
	require.ErrorIs(t, (&Publisher{Broker: b}).Publish(within(t), settle.Message{To: "settle-test-nowhere"}), settle.ErrUnroutable)

	b, _ = testBroker(t, secure, nil)
	_, err := b.consuming.channel(within(t))
	var unknown x509.UnknownAuthorityError
	require.ErrorAs(t, err, &unknown, "an untrusted certificate is rejected")
}

func TestTLS_RejectedClientCertificateNamesTheAlert(t *testing.T) {
	t.Parallel()
	roots := x509.NewCertPool()
	secure := tlsProxy(t, &tls.Config{
		Certificates: []tls.Certificate{selfSigned(t, roots, time.Hour)},
		ClientAuth:   tls.RequireAndVerifyClientCert, ClientCAs: roots, MinVersion: tls.VersionTLS13,
	})
	for alert, certificates := range map[string][]tls.Certificate{
		"tls: certificate required": nil,
		"tls: expired certificate":  {selfSigned(t, roots, -time.Hour)},
	} {
		b, _ := testBroker(t, secure, func(c *Config) { c.TLS = &tls.Config{RootCAs: roots, Certificates: certificates} })
		err := startError(t, &ClassicQueue{Broker: b, Queue: "q"}, settle.Options{})
		assert.Equal(t, "TLS", err.Setting)
		assert.ErrorContains(t, err, alert)
		assert.False(t, err.Transient)
	}
}

func TestTLS_FilesAreReadAtEachDial(t *testing.T) {
	t.Parallel()
	roots := x509.NewCertPool()
	server := selfSigned(t, roots, time.Hour)
	expired := selfSigned(t, roots, -time.Hour)
	renewed := selfSigned(t, roots, time.Hour)
	secure := tlsProxy(t, &tls.Config{Certificates: []tls.Certificate{server}, ClientAuth: tls.RequireAndVerifyClientCert, ClientCAs: roots})
	ca := filepath.Join(t.TempDir(), "ca.pem")
	client := filepath.Join(t.TempDir(), "client.pem")
	b, _ := testBroker(t, secure+"?"+url.Values{"cacertfile": {ca}, "certfile": {client}, "keyfile": {client}}.Encode(), nil)
	dial := func() error {
		_, err := b.consuming.get(within(t))
		return err
	}
	var config *settle.ConfigError
	require.ErrorAs(t, dial(), &config)
	assert.True(t, config.Transient, "the start waits for a missing file")
	require.NoError(t, os.WriteFile(ca, []byte("not PEM"), 0o600))
	require.ErrorAs(t, dial(), &config)
	require.ErrorContains(t, config, "cannot load cacertfile")
	assert.False(t, config.Transient)
	writePEM(t, ca, server)
	require.ErrorContains(t, dial(), "cannot load certfile and keyfile")
	writePEM(t, client, expired)
	require.ErrorContains(t, dial(), "expired certificate")
	writePEM(t, client, renewed)
	require.NoError(t, dial())
}

func TestTLS_WrongSchemeIsNamed(t *testing.T) {
	t.Parallel()
	secure := tlsProxy(t, &tls.Config{Certificates: []tls.Certificate{selfSigned(t, x509.NewCertPool(), time.Hour)}})
	b, _ := testBroker(t, editURL(t, secure, func(u *url.URL) { u.Scheme = "amqp" }), nil)
	_, err := b.consuming.get(within(t))
	assert.ErrorContains(t, err, "a TLS port needs amqps://")

	b, _ = testBroker(t, editURL(t, services.URL(t, services.Rabbit), func(u *url.URL) { u.Scheme = "amqps" }), nil)
	_, err = b.consuming.get(within(t))
	assert.ErrorContains(t, err, "the port does not serve TLS")
}

func TestTLS_PlainURLSendsNoPassword(t *testing.T) {
	t.Parallel()
	b, err := New(Config{URLs: []string{services.URL(t, services.Rabbit)}, TLS: new(tls.Config)})
	if err == nil {
		defer b.Close(within(t))
		_, err = b.consuming.get(within(t))
	}
	var config *settle.ConfigError
	require.ErrorAs(t, err, &config)
	assert.Contains(t, config.Fix, "amqps://")
}

func TestTLS_URLFilesApplyToManagementAPI(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	roots := x509.NewCertPool()
	certificate := selfSigned(t, roots, time.Hour)
	file := filepath.Join(t.TempDir(), "both.pem")
	writePEM(t, file, certificate)
	api := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, "[]") }))
	api.TLS = &tls.Config{Certificates: []tls.Certificate{certificate}, ClientAuth: tls.RequireAndVerifyClientCert, ClientCAs: roots}
	api.StartTLS()
	defer api.Close()
	query := url.Values{"cacertfile": {file}, "certfile": {file}, "keyfile": {file}, "server_name_indication": {"amqp-only"}}
	b, _ := testBroker(t, "amqps://"+unusedAddr(t)+"?"+query.Encode(), func(c *Config) {
		c.ManagementURL = strings.Replace(api.URL, "//", "//user:s3cret@", 1)
	})
	_, err := b.management.policies(within(t))
	assert.NoError(t, err)
}
