package fakeclock

import (
	"bytes"
	"time"
)

// This file delivers notifications. A link cannot wait for them on its socket, because that would stop the
// fake clock. Instead, it asks the server after every reply on any link. The server signals its listeners
// before it confirms a commit, and a listener's session sends its notifications before its next ReadyForQuery.

// nextReply returns a channel that is closed when the server next replies to a client.
func (c *Clock) nextReply() <-chan struct{} {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.replied == nil {
		c.replied = make(chan struct{})
	}
	return c.replied
}

// noteReply wakes the listening links, because the request may have committed a NOTIFY.
func (c *Clock) noteReply() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.replied != nil {
		close(c.replied)
		c.replied = nil
	}
}

// listen starts to forward notifications, and reports whether the connection stays open.
func (l *link) listen() bool {
	now := l.clock.Now()
	if l.fault.Kind == LostListener && now < l.fault.From {
		time.AfterFunc(l.fault.From-now, func() { l.client.Close() })
	}
	due := make(chan struct{}) // a NOTIFY may have committed since the LISTEN
	close(due)
	l.replied = due
	return !l.fault.Is(LostListener, now)
}

// forwardNotifications relays the pending notifications, and reports whether the connection stays open.
func (l *link) forwardNotifications() bool {
	const readySize = headerSize + 1 // of ReadyForQuery, which the client does not expect
	l.replied = l.clock.nextReply()
	reply, closed := l.server.exchange([]byte{'S', 0, 0, 0, 4}) // Sync
	if closed != nil {
		return false
	}
	notifications := reply[:len(reply)-readySize]
	if len(notifications) == 0 || l.fault.Is(LostNotifications, l.clock.Now()) {
		return true
	}
	if !l.cross(false) {
		return false
	}
	_, _ = l.client.Write(notifications) // fails if the client has left
	return true
}

// confirmsListen reports whether a reply contains the command tag LISTEN.
func confirmsListen(reply []byte) bool {
	return bytes.Contains(reply, []byte("C\x00\x00\x00\x0bLISTEN\x00"))
}
