package rabbit

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"os"
	"strings"
	"sync/atomic"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/util/panics"
)

// tlsConfig returns the TLS settings for one dial. The files that the URL names are read each
// time, so a renewed certificate is used by the next connection.
func (n *node) tlsConfig(given *tls.Config) (*tls.Config, error) {
	if given != nil {
		config := given.Clone()
		config.ServerName = cmp.Or(config.ServerName, n.uri.Host)
		return config, nil
	}
	config, err := n.loadFiles(x509.NewCertPool())
	if err != nil {
		return nil, err
	}
	config.ServerName = cmp.Or(n.uri.ServerName, n.uri.Host)
	return config, nil
}

// hasFiles reports whether the URL names a PEM file.
func (n *node) hasFiles() bool { return n.uri.CACertFile != "" || n.uri.CertFile != "" }

// loadFiles returns TLS settings with the files that the URL names. With a cacertfile, they trust its
// certificates and those in roots.
func (n *node) loadFiles(roots *x509.CertPool) (*tls.Config, error) {
	unreadable := func(parameters string, err error) (*tls.Config, error) {
		return nil, &settle.ConfigError{
			Source: "rabbit: " + n.addr, Setting: "URLs", Reason: "cannot load " + parameters,
			Fix: "use the path of a readable, unencrypted PEM file", Err: err,
			Transient: errors.Is(err, os.ErrNotExist), // a sidecar may not have written it yet
		}
	}
	config := new(tls.Config)
	if n.uri.CACertFile != "" {
		pem, err := os.ReadFile(n.uri.CACertFile)
		if err != nil {
			return unreadable("cacertfile", err)
		}
		config.RootCAs = roots
		if !config.RootCAs.AppendCertsFromPEM(pem) {
			return unreadable("cacertfile", fmt.Errorf("no certificate in %s", n.uri.CACertFile))
		}
	}
	if n.uri.CertFile != "" && n.uri.KeyFile != "" {
		certificate, err := tls.LoadX509KeyPair(n.uri.CertFile, n.uri.KeyFile)
		if err != nil {
			return unreadable("certfile and keyfile", err)
		}
		config.Certificates = []tls.Certificate{certificate}
	}
	return config, nil
}

// tlsConn is a TLS connection that keeps the server's alert. In TLS 1.3 the client finishes its
// handshake before the server has checked the client certificate, so a rejection arrives during
// the AMQP handshake, where amqp091-go reports only that the connection closed.
type tlsConn struct {
	*tls.Conn
	answered atomic.Bool // the server has sent data, so it has accepted the handshake
	alert    atomic.Pointer[error]
}

func startTLS(ctx context.Context, socket net.Conn, config *tls.Config) (*tlsConn, error) {
	c := &tlsConn{Conn: tls.Client(socket, config)}
	// The handshake waits for callbacks such as GetClientCertificate even after ctx has ended.
	return panics.Await(ctx, "the TLS handshake", func() (*tlsConn, error) { return c, c.HandshakeContext(ctx) })
}

func (c *tlsConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	switch {
	case err == nil:
		c.answered.Store(true)
	case isAlert(err):
		alert := err // a copy, so that successful reads do not allocate
		c.alert.Store(&alert)
	}
	return n, err
}

func (c *tlsConn) Write(p []byte) (int, error) {
	n, err := c.Conn.Write(p)
	if err != nil && !c.answered.Load() {
		_, _ = c.Read(make([]byte, 1)) // the server has hung up, and its alert may still be unread
	}
	return n, err
}

// cause returns the server's alert if there was one, otherwise err.
func (c *tlsConn) cause(err error) error {
	if alert := c.alert.Load(); alert != nil {
		return *alert
	}
	return err
}

// isAlert reports whether err is a TLS alert from the peer. crypto/tls exports no type for it.
func isAlert(err error) bool {
	var op *net.OpError
	return errors.As(err, &op) && op.Op == "remote error"
}

// tlsConfigError explains a TLS failure that a retry does not fix. It returns nil for other errors.
func tlsConfigError(err error) *settle.ConfigError {
	switch {
	case errors.As(err, new(*tls.CertificateVerificationError)):
		return &settle.ConfigError{
			Setting: "TLS", Reason: "cannot verify the server certificate",
			Fix: "check its validity and host name, and set the CA in Config.TLS or the URL parameter cacertfile",
		}
	case errors.As(err, new(tls.RecordHeaderError)):
		return &settle.ConfigError{Setting: "URLs", Reason: "the port does not serve TLS", Fix: "use the server's TLS port (usually 5671), or amqp://"}
	case isAlert(err) && !strings.HasSuffix(err.Error(), "internal error"):
		return &settle.ConfigError{
			Setting: "TLS", Reason: "the server rejected the TLS handshake",
			Fix: "set a valid client certificate from a CA that the server trusts (Config.TLS, or certfile and keyfile in the URL), and check the TLS version",
		}
	}
	return nil
}
