package rabbit

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle/internal/util/ctxtime"
)

// This file provides the connection for requests to the queues alongside a source. The server closes
// the whole connection with 541 if basic.get, basic.consume or basic.cancel reaches a quorum queue
// without a leader, or if a declaration finds no majority. On the consuming connection, that would end
// every session of the Broker. A passive declaration at worst closes its channel, so it can stay there.

// sideLinger is how long the side connection, and a channel for marks, outlast their last use.
const sideLinger = 5 * time.Second

// sideRedial is how long the consuming connection stands in after a failed dial. Open connections keep
// working if Config.Credentials fails, the password has changed, or a proxy admits no further client.
const sideRedial = 30 * time.Second

// sideLink is a connection that exists only while it has channels.
type sideLink struct {
	broker *Broker
	// shared is set once the server has enforced a connection limit. From then on the channels are
	// opened on the consuming connection, so that this one cannot displace the other two.
	shared atomic.Bool
	failed lastTime // when a dial failed

	mu    sync.Mutex // guards the fields below
	link  *link      // nil without users
	users int
}

// channel opens a channel. The caller must close it as soon as it is idle.
func (s *sideLink) channel(ctx context.Context) (*channel, error) {
	if s.isAvailable() {
		ch, err := s.ownChannel(ctx)
		if err == nil || s.isAvailable() {
			return ch, err
		}
	}
	return s.broker.consuming.channel(ctx)
}

func (s *sideLink) isAvailable() bool { return !s.shared.Load() && !s.failed.within(sideRedial) }

func (s *sideLink) ownChannel(ctx context.Context) (*channel, error) {
	var ch *channel
	c, err := s.acquire().get(ctx)
	if err == nil {
		ch, err = c.channel(ctx)
	} else {
		s.failed.mark()
	}
	s.broker.start(func() {
		if err == nil {
			select {
			case <-ch.done:
			case <-s.broker.ctx.Done():
			}
		}
		if ctxtime.Sleep(s.broker.ctx, sideLinger) { // otherwise Broker.Close closes the connection
			s.release()
		}
	})
	return ch, err
}

func (s *sideLink) acquire() *link {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.link == nil {
		s.link = newLink(s.broker, "side queues")
		s.link.near = s.broker.consuming
	}
	s.users++
	return s.link
}

func (s *sideLink) release() {
	s.mu.Lock()
	l := s.link
	s.users--
	last := s.users == 0
	if last {
		s.link = nil
	}
	s.mu.Unlock()
	if last {
		l.close(s.broker.ctx)
	}
}

// close closes the connection, if there is one.
func (s *sideLink) close(ctx context.Context) {
	s.mu.Lock()
	l := s.link
	s.mu.Unlock()
	if l != nil {
		l.close(ctx)
	}
}

// sideDeclarer returns a declarer on the side connection.
func (b *Broker) sideDeclarer() *declarer { return &declarer{broker: b, open: b.side.channel} }

// sideDeclarer returns a declarer for the source's objects on the side connection.
func (s *settings) sideDeclarer() *declarer { return s.remembered(s.broker.sideDeclarer()) }

// lastTime is when an event last happened. It is safe for concurrent use.
type lastTime struct{ at atomic.Pointer[time.Time] }

func (t *lastTime) mark() { t.at.Store(new(time.Now())) }

func (t *lastTime) within(d time.Duration) bool {
	at := t.at.Load()
	return at != nil && time.Since(*at) < d
}
