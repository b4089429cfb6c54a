package fakeclock

import (
	"bytes"
	"errors"
	"io"
	"net"
	"syscall"
	"time"
)

// A link relays one connection between pgx and the server, and applies a fault to it. pgx gets an
// in-memory pipe, whose deadlines follow the fake clock.
type link struct {
	clock  *Clock
	fault  Fault
	opened time.Duration
	client net.Conn
	server session

	replied <-chan struct{} // see [Clock.nextReply]; nil until the client listens
}

// dialLink opens a connection that is subject to f.
func dialLink(c *Clock, f Fault) (net.Conn, error) {
	if f.Is(Reset, c.Now()) {
		return nil, &net.OpError{Op: "dial", Net: "tcp", Err: syscall.ECONNREFUSED}
	}
	server, err := c.schema.dial()
	if err != nil {
		return nil, err
	}
	ours, theirs := net.Pipe()
	l := &link{clock: c, fault: f, opened: c.Now(), client: ours, server: session{Conn: server, clock: c}}
	requests := make(chan []byte, 64) // like a socket's buffer, it lets writes succeed during a stall
	go l.receive(requests)
	go l.relay(requests)
	return socket{theirs}, nil
}

// receive passes on each write of the client, until the pipe is closed.
func (l *link) receive(requests chan<- []byte) {
	defer close(requests)
	buffer := make([]byte, 1<<20) // larger than any request
	for {
		n, err := l.client.Read(buffer)
		if err != nil {
			return
		}
		requests <- bytes.Clone(buffer[:n])
	}
}

// relay forwards requests and their replies, until either side or the fault closes the connection.
func (l *link) relay(requests <-chan []byte) {
	defer l.server.end()
	defer l.client.Close()
	if l.opened < l.fault.From && l.fault.Kind == Reset {
		defer time.AfterFunc(l.fault.From-l.opened, func() { l.client.Close() }).Stop()
	}
	if l.opened < l.fault.From && l.fault.Kind == Silence {
		defer time.AfterFunc(l.fault.Until-l.opened, func() { l.client.Close() }).Stop()
	}
	for open := true; open; {
		select {
		case <-l.replied:
			open = l.forwardNotifications()
		case request, ok := <-requests:
			if !ok {
				l.cross(false) // the server notices the close only when traffic flows
				return
			}
			open = l.forward(request)
		}
	}
}

// forward relays one request and its reply, and reports whether the connection stays open.
func (l *link) forward(request []byte) bool {
	l.delay(request)
	if !l.cross(false) {
		return false
	}
	reply, closed := l.server.exchange(request)
	l.clock.noteReply()
	if confirmsListen(reply) && !l.listen() {
		return false
	}
	if !l.cross(confirmsCommit(reply)) {
		return false
	}
	_, _ = l.client.Write(reply) // fails if the client has left, whose other requests still arrive
	return closed == nil
}

// delay holds a request back while the server is slow.
func (l *link) delay(request []byte) {
	const password, terminate = 'p', 'X'
	_, cancels := cancelledProcess(request)
	switch {
	case !l.fault.Is(Slow, l.clock.Now()), request[0] == password, request[0] == terminate:
	case cancels:
		l.fault.Slowness.countCancel()
	default:
		time.Sleep(l.fault.Slowness.next())
	}
}

// cross waits for as long as the fault holds traffic, and reports whether the traffic arrives.
func (l *link) cross(commit bool) bool {
	now := l.clock.Now()
	switch f := l.fault; {
	case f.Is(Stall, now), f.Is(SlowCommits, now) && commit:
		time.Sleep(f.Until - now)
	case f.Is(Silence, now) && l.opened < f.From:
		time.Sleep(f.Until - now)
		return false
	case f.Is(Reset, now), f.Is(LostCommits, now) && commit:
		return false
	}
	return true
}

// A socket is a pipe that fails like a TCP connection, because settle classifies errors by their type.
type socket struct{ net.Conn }

func (s socket) Write(b []byte) (int, error) {
	n, err := s.Conn.Write(b)
	return n, asNetError("write", err)
}

func (s socket) Read(b []byte) (int, error) {
	n, err := s.Conn.Read(b)
	return n, asNetError("read", err)
}

func asNetError(op string, err error) error {
	if errors.Is(err, io.ErrClosedPipe) {
		return &net.OpError{Op: op, Net: "tcp", Err: syscall.ECONNRESET}
	}
	return err
}
