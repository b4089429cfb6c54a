package rabbit

import (
	"bufio"
	"net"
	"sync"
	"sync/atomic"
)

// bufferSize is how many bytes are kept back at most to go out in one write.
const bufferSize = 16 << 10

// readSize is how many bytes are read at once at most. The client library reads 4 KiB, which is a few messages.
const readSize = 32 << 10

// bufferedConn is a network connection whose small writes can be kept back for a
// moment, to go out together: the client library makes a system call for each
// message, which is much of what a message costs. Whoever holds writes back releases them before
// he waits for anything.
type bufferedConn struct {
	net.Conn
	in    *bufio.Reader             // of Conn, which has one reader
	ahead atomic.Pointer[readAhead] // nil: reading never pauses

	mu   sync.Mutex // guards what follows, and is held while writing: Conn has one writer at a time anyhow
	held bool
	kept []byte
	err  error // of the first write of what was kept back that failed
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

// Write takes p. What it keeps back and cannot write later ends the
// connection, like any other write that fails.
func (c *bufferedConn) Write(p []byte) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.held && len(c.kept) == 0 && c.err == nil {
		return c.Conn.Write(p)
	}
	if len(c.kept)+len(p) > bufferSize {
		c.flush()
	}
	if c.err != nil {
		return 0, c.err
	}
	if len(p) >= bufferSize || !c.held {
		return c.Conn.Write(p)
	}
	c.kept = append(c.kept, p...)
	return len(p), nil
}

func (c *bufferedConn) hold() {
	c.mu.Lock()
	c.held = true
	c.mu.Unlock()
}

// release writes what was kept back, whoever it is from. Its error is that of
// this or an earlier such write: the writes that were kept back were told nothing. A failed
// write closes the connection, so that the client library learns of it.
func (c *bufferedConn) release() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.held = false
	c.flush()
	return c.err
}

// flush is called with mu held.
func (c *bufferedConn) flush() {
	if len(c.kept) == 0 || c.err != nil {
		return
	}
	_, c.err = c.Conn.Write(c.kept)
	c.kept = c.kept[:0]
	if c.err != nil {
		c.Conn.Close()
	}
}
