package rabbit

import (
	"bufio"
	"net"
	"sync"
	"sync/atomic"
)

// bufferSize is the most bytes that are buffered for one write.
const bufferSize = 16 << 10

// readSize is the size of the read buffer. amqp091-go reads 4 KiB, which is only a few messages.
const readSize = 32 << 10

// bufferedConn is the socket of one connection. Between hold and release it combines small writes.
// amqp091-go makes one system call per message, which is much of a message's cost. A caller of hold
// must call release before it waits for anything.
type bufferedConn struct {
	net.Conn
	in    *bufio.Reader             // of Conn, which has one reader
	ahead atomic.Pointer[readAhead] // nil: reading never pauses

	mu   sync.Mutex // guards the fields below; held during writes, which Conn serializes anyway
	held bool
	buf  []byte
	err  error // of the first failed flush
}

func newBufferedConn(socket net.Conn) *bufferedConn {
	return &bufferedConn{Conn: socket, in: bufio.NewReaderSize(socket, readSize)}
}

func (c *bufferedConn) Read(p []byte) (int, error) {
	ahead := c.ahead.Load()
	if ahead == nil {
		return c.in.Read(p)
	}
	ahead.admit()
	n, err := c.in.Read(p)
	ahead.spend(n)
	return n, err
}

// Write buffers p while writes are held. If the later flush fails, the connection closes, as it does
// after any failed write.
func (c *bufferedConn) Write(p []byte) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.held && len(c.buf) == 0 && c.err == nil {
		return c.Conn.Write(p)
	}
	if len(c.buf)+len(p) > bufferSize {
		c.flush()
	}
	if c.err != nil {
		return 0, c.err
	}
	if len(p) >= bufferSize || !c.held {
		return c.Conn.Write(p)
	}
	c.buf = append(c.buf, p...)
	return len(p), nil
}

func (c *bufferedConn) beginBatch() {
	c.mu.Lock()
	c.held = true
	c.mu.Unlock()
}

// endBatch flushes the buffered writes of all callers. It returns the error of this or an earlier
// flush, because the buffered Write calls have already returned nil. A failed flush closes the
// socket, so that amqp091-go notices it.
func (c *bufferedConn) endBatch() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.held = false
	c.flush()
	return c.err
}

// flush is called with mu held.
func (c *bufferedConn) flush() {
	if len(c.buf) == 0 || c.err != nil {
		return
	}
	_, c.err = c.Conn.Write(c.buf)
	c.buf = c.buf[:0]
	if c.err != nil {
		c.Conn.Close()
	}
}
