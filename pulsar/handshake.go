package pulsar

import (
	"context"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math"
	"net"
	"slices"
	"strconv"
	"strings"
	"time"

	"google.golang.org/protobuf/encoding/protowire"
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
	code     uint64 // of the protocol's ServerError
	message  string
	nameless bool // we did not say who we are
}

func (r *refusal) Error() string { return "the broker rejected the connection: " + r.message }

// credentials reports whether what says who we are was refused.
func (r *refusal) credentials() bool {
	return r.code == authenticationError || r.code == authorizationError
}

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
	line, err := b.dialUp(ctx, host, "")
	if err == nil {
		line.close()
	}
	return err
}

// line is a connection whose handshake is done.
type line struct {
	net.Conn
	end   func() bool // ends what closes it with its context
	knows uint64      // the broker's feature flags: those of welcome
	limit int64       // the largest message that the peer accepts; 0: not announced
}

func (l *line) close() {
	l.end()
	l.Conn.Close()
}

// dialUp connects to one host, which is a proxy if it is to lead to another. The connection is of no
// use any more when ctx ends.
func (b *Broker) dialUp(ctx context.Context, host, proxyTo string) (_ *line, err error) {
	conn, err := b.dial(ctx, host)
	if err != nil {
		return nil, err
	}
	l := &line{Conn: conn, end: context.AfterFunc(ctx, func() { conn.SetDeadline(time.Unix(1, 0)) })}
	defer func() {
		if err != nil {
			l.close()
		}
	}()
	hello, err := b.hello(proxyTo)
	if err != nil {
		return nil, err
	}
	if _, err := conn.Write(hello); err != nil {
		return nil, cutShort(ctx, err)
	}
	answer, err := readFrame(conn)
	if err != nil {
		return nil, cutShort(ctx, fmt.Errorf("no handshake response: %w", err))
	}
	said, err := accepted(answer)
	if refused := (*refusal)(nil); errors.As(err, &refused) {
		refused.nameless, refused.message = b.provider.Name() == "", b.provider.redact(refused.message)
	}
	if err != nil {
		return nil, err
	}
	if said.major > 0 {
		b.major.Store(said.major)
	}
	l.knows, l.limit = said.knows, int64(said.limit)
	return l, nil
}

// cutShort prefers the end of ctx to the error that it caused.
func cutShort(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return fmt.Errorf("no handshake response: %w", context.Cause(ctx))
	}
	return err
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

// Numbers of the protocol's BaseCommand, CommandConnect, CommandError and ServerError.
const (
	commandType      = 1
	commandConnect   = 2
	commandConnected = 3
	commandError     = 14
	commandChallenge = 36 // more is asked for: we were not refused

	connectClient   = 1
	connectAuthData = 3
	connectVersion  = 4
	connectAuthName = 5

	connectedServer = 1
	connectedLimit  = 3
	connectedFlags  = 4
	flagNoCreation  = 5

	errorCode    = 2
	errorMessage = 3

	authenticationError = 3
	authorizationError  = 4

	protocolVersion = 18
	maxAnswer       = 64 << 10 // bytes; an answer to the handshake is far smaller
)

// hello is the frame that begins a connection.
func (b *Broker) hello(proxyTo string) ([]byte, error) {
	data, err := b.provider.GetData()
	if err != nil {
		return nil, &credentialsError{err}
	}
	var connect []byte
	connect = protowire.AppendTag(connect, connectClient, protowire.BytesType)
	connect = protowire.AppendString(connect, "settle")
	if name := b.provider.Name(); name != "" {
		connect = protowire.AppendTag(connect, connectAuthName, protowire.BytesType)
		connect = protowire.AppendString(connect, name)
		connect = protowire.AppendTag(connect, connectAuthData, protowire.BytesType)
		connect = protowire.AppendBytes(connect, data)
	}
	connect = protowire.AppendTag(connect, connectVersion, protowire.VarintType)
	connect = protowire.AppendVarint(connect, protocolVersion)
	if proxyTo != "" {
		connect = withText(connect, connectProxyTo, proxyTo)
	}

	var command []byte
	command = protowire.AppendTag(command, commandType, protowire.VarintType)
	command = protowire.AppendVarint(command, commandConnect)
	command = protowire.AppendTag(command, commandConnect, protowire.BytesType)
	command = protowire.AppendBytes(command, connect)

	return toFrame(command), nil
}

// toFrame makes a frame of a command.
func toFrame(command []byte) []byte {
	frame := binary.BigEndian.AppendUint32(nil, uint32(len(command)+4))
	frame = binary.BigEndian.AppendUint32(frame, uint32(len(command)))
	return append(frame, command...)
}

// readFrame reads one frame and returns its command.
func readFrame(r io.Reader) ([]byte, error) {
	var sizes [8]byte
	if _, err := io.ReadFull(r, sizes[:]); err != nil {
		return nil, err
	}
	frame, command := binary.BigEndian.Uint32(sizes[:4]), binary.BigEndian.Uint32(sizes[4:])
	if command > maxAnswer || frame < 4 || frame-4 < command {
		return nil, errors.New("the server does not speak the Pulsar protocol")
	}
	buf := make([]byte, command)
	_, err := io.ReadFull(r, buf)
	return buf, err
}

// welcome is what a broker says of itself.
type welcome struct {
	limit uint64 // how large a message may be; 0: it does not say
	knows uint64 // whether it answers for a topic without making it: see exists
	major uint64 // the first number of its version; 0: it does not say
}

// accepted reads the answer to a hello.
func accepted(command []byte) (said welcome, err error) {
	var kind uint64
	var body []byte
	err = fields(command, func(n protowire.Number, v uint64, b []byte) {
		switch n {
		case commandType:
			kind = v
		case commandError, commandConnected:
			body = b
		}
	})
	switch {
	case err != nil:
		return said, err
	case kind == commandConnected:
		var flags []byte
		err = fields(body, func(n protowire.Number, v uint64, b []byte) {
			switch n {
			case connectedServer:
				said.major = majorOf(string(b))
			case connectedLimit:
				said.limit = v & math.MaxInt32
			case connectedFlags:
				flags = b
			}
		})
		if err == nil {
			err = fields(flags, func(n protowire.Number, v uint64, _ []byte) {
				if n == flagNoCreation {
					said.knows = v
				}
			})
		}
		return said, err
	case kind == commandChallenge:
		return said, nil
	case kind != commandError:
		return said, fmt.Errorf("unexpected handshake response: command %d", kind)
	}
	refused := new(refusal)
	err = fields(body, func(n protowire.Number, v uint64, b []byte) {
		switch n {
		case errorCode:
			refused.code = v
		case errorMessage:
			refused.message = string(b)
		}
	})
	if err != nil {
		return said, err
	}
	return said, refused
}

// majorOf reads the first number of a version, which stands in "Pulsar Server4.0.7"; 0: there is none.
func majorOf(server string) uint64 {
	major, _, _ := strings.Cut(strings.TrimPrefix(server, "Pulsar Server"), ".")
	n, _ := strconv.ParseUint(major, 10, 64)
	return n
}

// fields calls f for each varint and each length-delimited field of a message.
func fields(message []byte, f func(n protowire.Number, v uint64, b []byte)) error {
	bad := func(n int) error {
		return fmt.Errorf("the server does not speak the Pulsar protocol: %w", protowire.ParseError(n))
	}
	for len(message) > 0 {
		number, kind, n := protowire.ConsumeTag(message)
		if n < 0 {
			return bad(n)
		}
		message = message[n:]
		var v uint64
		var b []byte
		switch kind {
		case protowire.VarintType:
			v, n = protowire.ConsumeVarint(message)
		case protowire.BytesType:
			b, n = protowire.ConsumeBytes(message)
		default:
			n = protowire.ConsumeFieldValue(number, kind, message)
		}
		if n < 0 {
			return bad(n)
		}
		f(number, v, b)
		message = message[n:]
	}
	return nil
}
