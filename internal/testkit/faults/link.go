package faults

import (
	"bytes"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"time"
)

// link is one proxied connection: its client side and its server side.
type link struct {
	client, server net.Conn // server is nil until it is dialled
	session        *session // nil unless the line belongs to a Database
	once           sync.Once
	done           chan struct{} // closed when the link ends
	asking         atomic.Bool   // the latest data came from the client
	silent         atomic.Bool   // the server's side is closed, and the client must not notice
}

// chunk is the data of one read, and the time of that read.
type chunk struct {
	bytes []byte
	at    time.Time
	kind  requestKind // set only for the requests to a Database
}

// chunksOf returns a function that reads the next chunk. Like Read, it can return data with an error.
func chunksOf(from io.Reader) func() (chunk, error) {
	buffer := make([]byte, 16<<10)
	return func() (chunk, error) {
		n, err := from.Read(buffer)
		return chunk{bytes: bytes.Clone(buffer[:n])}, err
	}
}

// maxBuffered is the number of delayed or stalled chunks that one direction buffers.
const maxBuffered = 1024

// reset sends a TCP reset to both sides and discards the buffered data.
func (k *link) reset() {
	k.once.Do(func() {
		close(k.done)
		for _, half := range []net.Conn{k.client, k.server} {
			if tcp, ok := half.(*net.TCPConn); ok {
				tcp.SetLinger(0) // if this fails, the close is graceful instead
				tcp.Close()
			}
		}
	})
}

// end closes both sides gracefully.
func (k *link) end() {
	k.once.Do(func() {
		close(k.done)
		k.client.Close()
		k.server.Close()
	})
}

// carry copies data from one side to the other under the line's conditions, and reads it with next.
// It returns when the source is exhausted and all its data is delivered, or when the link has ended.
func (l *Line) carry(k *link, next func() (chunk, error), from, to net.Conn) {
	way := make(chan chunk, maxBuffered)
	var reader sync.WaitGroup
	reader.Go(func() {
		defer close(way)
		for {
			c, err := next()
			if len(c.bytes) > 0 {
				c.at = time.Now()
				l.count(k, from)
				select {
				case way <- c:
				case <-k.done:
					return
				}
			}
			if err != nil {
				return
			}
		}
	})
	for c := range way {
		if w, _ := l.now(); from == k.server && w.lostReply != nil && w.lostReply.Match(c.bytes) {
			l.Vanish()
		}
		if !l.pass(k, c.at) {
			break
		}
		if c.kind != otherData {
			c.bytes = l.database.admit(k, c)
		}
		if w, _ := l.now(); from == k.client && w.lastSent != nil && w.lastSent.Match(c.bytes) {
			l.Vanish()
		}
		if _, err := to.Write(c.bytes); err != nil && !k.silent.Load() && !l.Vanished() {
			k.reset()
			break
		}
	}
	if l.Vanished() {
		l.pass(k, time.Time{})
	}
	// Close only the writing half, because the other direction may continue.
	if tcp, ok := to.(*net.TCPConn); ok && !k.silent.Load() {
		tcp.CloseWrite() // fails only if the connection is already closed
	}
	reader.Wait()
}

// count records that one side has sent data.
func (l *Line) count(k *link, from net.Conn) {
	if from == k.server {
		k.asking.Store(false)
	} else if !k.asking.Swap(true) {
		l.trips.Add(1)
	}
}

// pass waits until a chunk that was read at the given time may be forwarded. It returns false if the
// link has ended.
func (l *Line) pass(k *link, at time.Time) bool {
	for {
		w, changed := l.now()
		wait := time.Until(at.Add(w.delay))
		if !w.hole && wait <= 0 {
			return true
		}
		var due <-chan time.Time
		if !w.hole {
			due = time.After(wait)
		}
		select {
		case <-due:
		case <-changed:
		case <-k.done:
			return false
		}
	}
}
