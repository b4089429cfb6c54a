package rabbit

import (
	"bufio"
	"bytes"
	"context"
	"encoding/binary"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"testing"
)

// This file observes and filters the AMQP methods that a Broker receives, and observes its publishes.

// method is the class and method ID of an AMQP method.
type method uint32

const (
	channelOpenOK  method = 20<<16 | 11
	queueDeclareOK method = 50<<16 | 11
	basicConsumeOK method = 60<<16 | 21
	basicPublish   method = 60<<16 | 40
	basicGetOK     method = 60<<16 | 71
	basicGetEmpty  method = 60<<16 | 72
	basicAck       method = 60<<16 | 80
)

// wiretap counts the methods on the connections of a Broker, and can withhold their confirms.
type wiretap struct {
	mu    sync.Mutex // guards the fields below, and the channels of each connection
	seen  map[method]int
	conns []*tappedConn

	unwritten int    // how many more messages are written before expire is called
	expire    func() // nil unless a context of untilWritten is waiting
}

type tappedConn struct {
	net.Conn
	tap      *wiretap
	in       *bufio.Reader
	rest     []byte          // of the current frame
	withheld map[uint16]bool // by channel
	all      bool            // confirms are withheld on future channels too
	closed   atomic.Bool
}

// install is a change for testBroker.
func (w *wiretap) install(c *Config) {
	w.seen = make(map[method]int)
	c.Dial = func(ctx context.Context, network, address string) (net.Conn, error) {
		socket, err := new(net.Dialer).DialContext(ctx, network, address)
		if err != nil {
			return nil, err
		}
		conn := &tappedConn{Conn: socket, tap: w, in: bufio.NewReader(socket), withheld: make(map[uint16]bool)}
		w.mu.Lock()
		defer w.mu.Unlock()
		w.conns = append(w.conns, conn)
		return conn, nil
	}
}

func (w *wiretap) count(m method) int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.seen[m]
}

// connections returns how many connections were dialled, and how many of them are open.
func (w *wiretap) connections() (dialled, open int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, c := range w.conns {
		if !c.closed.Load() {
			open++
		}
	}
	return len(w.conns), open
}

// withholdConfirms drops all further confirms of the open channels, or of the open connections.
func (w *wiretap) withholdConfirms(wholeConnection bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, c := range w.conns {
		c.all = wholeConnection
		for channel := range c.withheld {
			c.withheld[channel] = true
		}
	}
}

// untilWritten returns a context that times out when the Broker begins to write the last of n more
// messages. Its cause is then context.DeadlineExceeded.
func (w *wiretap) untilWritten(t testing.TB, n int) context.Context {
	ctx, cancel := context.WithCancelCause(within(t))
	w.mu.Lock()
	defer w.mu.Unlock()
	w.unwritten = n
	w.expire = func() { cancel(context.DeadlineExceeded) }
	return ctx
}

// noteWrite counts the messages that begin in p.
func (w *wiretap) noteWrite(p []byte) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.expire == nil {
		return
	}
	w.unwritten -= bytes.Count(p, binary.BigEndian.AppendUint32(nil, uint32(basicPublish)))
	if w.unwritten <= 0 {
		w.expire()
		w.expire = nil
	}
}

func (c *tappedConn) Write(p []byte) (int, error) {
	c.tap.noteWrite(p)
	return c.Conn.Write(p)
}

func (c *tappedConn) Close() error {
	c.closed.Store(true)
	return c.Conn.Close()
}

func (c *tappedConn) Read(p []byte) (int, error) {
	const headerSize, methodFrame = 7, 1
	for len(c.rest) == 0 {
		header, err := c.in.Peek(headerSize)
		if err != nil {
			return 0, err
		}
		frame := make([]byte, headerSize+binary.BigEndian.Uint32(header[3:])+1)
		if _, err := io.ReadFull(c.in, frame); err != nil {
			return 0, err
		}
		if frame[0] != methodFrame || c.passes(binary.BigEndian.Uint16(frame[1:]), method(binary.BigEndian.Uint32(frame[headerSize:]))) {
			c.rest = frame
		}
	}
	n := copy(p, c.rest)
	c.rest = c.rest[n:]
	return n, nil
}

func (c *tappedConn) passes(channel uint16, m method) bool {
	c.tap.mu.Lock()
	defer c.tap.mu.Unlock()
	c.tap.seen[m]++
	if m == channelOpenOK {
		c.withheld[channel] = false
	}
	return m != basicAck || !c.all && !c.withheld[channel]
}
