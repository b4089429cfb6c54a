package wire

import (
	"context"
	"fmt"
	"math"
	"net"
	"strconv"
	"strings"
	"time"
)

const (
	protocolVersion = 18
	maxHandshake    = 64 << 10 // bytes; a real response is far smaller
)

// Hello holds the fields that a client sends to open a connection.
type Hello struct {
	AuthMethod string // empty: no authentication
	AuthData   []byte
	ProxyTo    string // the broker that a proxy should connect to; empty: none
}

// ServerInfo holds the values that a broker or proxy announces in the handshake.
type ServerInfo struct {
	MajorVersion   uint64 // 0: not announced
	MaxMessageSize int64  // 0: not announced
	// SafePartitions reports that [Conn.Partitions] does not create a missing topic.
	SafePartitions bool
}

// Conn is a connection that has completed its handshake. It is not safe for concurrent use.
type Conn struct {
	Server ServerInfo

	conn net.Conn
	ctx  context.Context // limits the life of the connection
	stop func() bool

	consumerID uint64 // of the last Subscribe
}

// Handshake takes over conn and logs in. The connection is usable until ctx ends. On failure, conn is
// closed, and a rejection by the broker is a [*ServerError].
//
// Client gap: the library takes no context, and returns the same timeout for a broker that is down,
// an untrusted certificate and a wrong token. It also hides the broker's version and size limit.
// Delete this when its errors name the cause and it exposes both.
func Handshake(ctx context.Context, conn net.Conn, hello Hello) (*Conn, error) {
	c := &Conn{conn: conn, ctx: ctx, stop: context.AfterFunc(ctx, func() { conn.SetDeadline(time.Unix(1, 0)) })}
	var response Frame
	_, err := conn.Write(hello.frame().Encode())
	if err == nil {
		response, err = readFrame(conn, maxHandshake)
	}
	if err != nil {
		err = fmt.Errorf("no handshake response: %w", c.cause(err))
	} else {
		c.Server, err = decodeConnected(response)
	}
	if err != nil {
		c.Close()
		return nil, err
	}
	return c, nil
}

func (h Hello) frame() Frame {
	const clientField, authDataField, versionField, authMethodField, proxyToField = 1, 3, 4, 5, 6
	body := message(nil).text(clientField, "settle").varint(versionField, protocolVersion)
	if h.AuthMethod != "" {
		body = body.text(authMethodField, h.AuthMethod).bytes(authDataField, h.AuthData)
	}
	if h.ProxyTo != "" {
		body = body.text(proxyToField, h.ProxyTo)
	}
	return Frame{Type: commandConnect, Body: body}
}

// decodeConnected decodes the response to a Hello.
func decodeConnected(f Frame) (ServerInfo, error) {
	const versionField, limitField, flagsField, noAutoCreationFlag = 1, 3, 4, 5
	switch f.Type {
	case commandConnected:
	case commandAuthChallenge: // the broker wants more, so it has not rejected the credentials
		return ServerInfo{}, nil
	case commandError:
		return ServerInfo{}, decodeError(f.Body)
	default:
		return ServerInfo{}, fmt.Errorf("unexpected handshake response: command %d", f.Type)
	}
	response, err := Decode(f.Body)
	if err != nil {
		return ServerInfo{}, err
	}
	flags, err := Decode(response.Bytes(flagsField))
	major, _, _ := strings.Cut(strings.TrimPrefix(response.text(versionField), "Pulsar Server"), ".") // "Pulsar Server4.0.7"
	version, _ := strconv.ParseUint(major, 10, 64)
	return ServerInfo{
		MajorVersion:   version,
		MaxMessageSize: int64(response.Varint(limitField) & math.MaxInt32),
		SafePartitions: flags.Varint(noAutoCreationFlag) != 0,
	}, err
}

// Close closes the connection.
func (c *Conn) Close() {
	c.stop()
	c.conn.Close()
}

// cause prefers the end of the context to the I/O error that it provoked.
func (c *Conn) cause(err error) error {
	if c.ctx.Err() != nil {
		return context.Cause(c.ctx)
	}
	return err
}

// roundTrip sends a command and waits for a frame of the wanted type, skipping others such as pings.
// It returns the decoded body and the payload.
func (c *Conn) roundTrip(command uint64, body message, want uint64) (Fields, []byte, error) {
	_, err := c.conn.Write(Frame{Type: command, Body: body}.Encode())
	for err == nil {
		var f Frame
		switch f, err = ReadFrame(c.conn); {
		case err != nil:
		case f.Type == want:
			response, err := Decode(f.Body)
			return response, f.Payload, err
		case f.Type == commandError:
			return nil, nil, decodeError(f.Body)
		}
	}
	return nil, nil, fmt.Errorf("no response from the broker: %w", c.cause(err))
}
