package pulsar

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"

	"github.com/settlemq/settle/pulsar/internal/wire"
)

// This file checks that a broker accepts our connection before the client library is used. The library
// takes no context, and after its whole operation timeout returns the same error for a broker that is
// down, a DNS failure, an untrusted certificate and a wrong token. A protocol handshake on a separate
// connection distinguishes these immediately.

// handshakeError is returned when the broker is reachable but rejects the handshake.
type handshakeError struct {
	code      string // the protocol's ServerError code
	message   string
	anonymous bool // no credentials were sent
}

func (r *handshakeError) Error() string { return "the broker rejected the connection: " + r.message }

// isAuth reports whether the broker rejected the credentials.
func (r *handshakeError) isAuth() bool {
	return r.code == wire.AuthenticationError || r.code == wire.AuthorizationError
}

// msgAuthUnavailable are fragments of a broker's reply when its authentication plugin cannot reach a
// service that it depends on.
var msgAuthUnavailable = []string{"imed out", "imeout", "onnection refused", "ConnectException", "UnknownHost", "navailable", "onnection reset"}

// isAuthOutage reports whether the broker could not check the credentials because its authentication
// service is unavailable.
func (r *handshakeError) isAuthOutage() bool {
	return r.isAuth() && slices.ContainsFunc(msgAuthUnavailable, func(part string) bool { return strings.Contains(r.message, part) })
}

// credentialsError is returned when the configured provider fails to supply credentials.
type credentialsError struct{ err error }

func (e *credentialsError) Error() string { return "load credentials: " + e.err.Error() }
func (e *credentialsError) Unwrap() error { return e.err }

// checkHost performs a handshake with one host and closes the connection.
func (b *Broker) checkHost(ctx context.Context, host string) error {
	conn, err := b.connect(ctx, host, "")
	if err == nil {
		conn.Close()
	}
	return err
}

// connect dials a host and logs in. If proxyTo is set, the host is a proxy in front of that broker.
// The connection is usable until ctx ends.
func (b *Broker) connect(ctx context.Context, host, proxyTo string) (*wire.Conn, error) {
	raw, err := b.dial(ctx, host)
	if err != nil {
		return nil, err
	}
	secret, err := b.provider.GetData()
	if err != nil {
		raw.Close()
		return nil, &credentialsError{err}
	}
	conn, err := wire.Handshake(ctx, raw, wire.Hello{AuthMethod: b.provider.Name(), AuthData: secret, ProxyTo: proxyTo})
	var rejected *wire.ServerError
	switch {
	case errors.As(err, &rejected):
		return nil, &handshakeError{code: rejected.Code, message: b.provider.redact(rejected.Message), anonymous: b.provider.Name() == ""}
	case err != nil:
		return nil, err
	}
	if conn.Server.MajorVersion > 0 {
		b.major.Store(conn.Server.MajorVersion)
	}
	return conn, nil
}

func (b *Broker) dial(ctx context.Context, host string) (net.Conn, error) {
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", host)
	if err != nil || b.tls == nil {
		return conn, err
	}
	config := b.tls.Clone()
	if config.ServerName == "" {
		config.ServerName, _, _ = net.SplitHostPort(host)
	}
	secure := tls.Client(conn, config)
	if err := secure.HandshakeContext(ctx); err != nil {
		conn.Close()
		if errors.As(err, new(*tls.CertificateVerificationError)) || errors.As(err, new(*credentialsError)) || ctx.Err() != nil {
			return nil, fmt.Errorf("TLS handshake failed: %w", err)
		}
		return nil, fmt.Errorf("TLS handshake failed: %w; check that this is the TLS port (usually 6651), or use pulsar://", err)
	}
	return secure, nil
}
