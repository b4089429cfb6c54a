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

// This file asks a broker whether it takes us, on a connection of its own,
// before the client library is asked for anything. The library gives the same error,
// after its whole operation timeout, for a broker that is down, a name that does
// not resolve, a certificate that is not trusted and a token that is wrong; and it
// takes no context. The first frame of the protocol and its answer tell these
// apart at once.

// refusal is a broker's answer to a handshake that it does not accept: the
// connection works, and we may not have it.
type refusal struct {
	code     string // of the protocol's ServerError
	message  string
	nameless bool // we did not say who we are
}

func (r *refusal) Error() string { return "the broker rejected the connection: " + r.message }

// credentials reports whether what says who we are was refused.
func (r *refusal) credentials() bool {
	return r.code == wire.AuthenticationError || r.code == wire.AuthorizationError
}

// saidAway are fragments of a broker's reply when its authentication plugin cannot reach a service that
// it depends on.
var saidAway = []string{"imed out", "imeout", "onnection refused", "ConnectException", "UnknownHost", "navailable", "onnection reset"}

// passing reports whether the broker could not find out who we are: what it asks
// for that is away.
func (r *refusal) passing() bool {
	return r.credentials() && slices.ContainsFunc(saidAway, func(part string) bool { return strings.Contains(r.message, part) })
}

// credentialsError says that what Config has for it did not say who we are.
type credentialsError struct{ err error }

func (e *credentialsError) Error() string { return "load credentials: " + e.err.Error() }
func (e *credentialsError) Unwrap() error { return e.err }

// greet makes the handshake with one host.
func (b *Broker) greet(ctx context.Context, host string) error {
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
		return nil, &refusal{code: rejected.Code, message: b.provider.redact(rejected.Message), nameless: b.provider.Name() == ""}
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
		var untrusted *tls.CertificateVerificationError
		var unloaded *credentialsError
		if errors.As(err, &untrusted) || errors.As(err, &unloaded) || ctx.Err() != nil {
			return nil, fmt.Errorf("TLS handshake failed: %w", err)
		}
		return nil, fmt.Errorf("TLS handshake failed: %w; check that this is the TLS port (usually 6651), or use pulsar://", err)
	}
	return secure, nil
}
