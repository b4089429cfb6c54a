package pulsar

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	client "github.com/apache/pulsar-client-go/pulsar"
	"github.com/apache/pulsar-client-go/pulsar/backoff"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/pulsar/internal/clientlib"
)

// link is the library's consumer of a side topic. Like a session it never reconnects, but its loss
// does not end the session.
type link struct {
	client.Consumer
	broker *Broker
	topic  string
	parts  int           // the topic's partition count when it was subscribed
	lost   chan struct{} // closed by lose

	mu    sync.Mutex     // guards closing lost, and adding to users
	users sync.WaitGroup // goroutines that use Consumer, which must not overlap its Close
}

var errLinkLost = fmt.Errorf("pulsar: %w: the consumer of the retry topic was disconnected", settle.ErrLeaseLost)

// openLink subscribes to a side topic. options receives the topic's partition count.
func (c *consumer) openLink(ctx context.Context, topic string, options func(parts int) client.ConsumerOptions) (*link, error) {
	at, err := c.broker.reach(ctx)
	if err != nil {
		return nil, err
	}
	l := &link{broker: c.broker, lost: make(chan struct{})}
	native, err := c.set.subscribe(ctx, at, func() (_ client.ConsumerOptions, err error) {
		l.parts, err = c.set.partitions(at, topic)
		o := options(l.parts)
		l.topic = o.Topic
		o.BackOffPolicyFunc = func() backoff.Policy { // called when the library wants to reconnect
			l.lose()
			return clientlib.NoBackoff{}
		}
		return o, err
	})
	if err != nil {
		return nil, err
	}
	l.Consumer = native
	return l, nil
}

// lose marks the link as lost. It does not block and is safe to call from any goroutine.
func (l *link) lose() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.isLost() {
		close(l.lost)
	}
}

func (l *link) isLost() bool {
	select {
	case <-l.lost:
		return true
	default:
		return false
	}
}

// start runs f on a goroutine that close waits for. It returns false, without running f, if the link
// is lost.
func (l *link) start(f func()) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.isLost() {
		return false
	}
	l.users.Go(f)
	return true
}

// close blocks until the link's resources are released.
func (l *link) close() {
	l.lose()
	l.users.Wait()
	l.Consumer.Close()
}

// AckIDList is like the library's method. Without a response it loses the link and fails every ID with
// errLinkLost, before the session's own timeout would end the session.
func (l *link) AckIDList(ids []client.MessageID) error {
	answer := make(chan error, 1)
	if l.start(func() { answer <- l.Consumer.AckIDList(ids) }) {
		select {
		case err := <-answer:
			if isAnswered(err) {
				return err
			}
		case <-l.lost:
		case <-time.After(l.broker.config.OperationTimeout * 9 / 10):
		}
	}
	l.lose()
	failed := make(client.AckError, len(ids))
	for _, id := range ids {
		failed[id] = errLinkLost
	}
	return failed
}

// isAnswered reports whether the broker responded to every ID of an ack.
func isAnswered(err error) bool {
	failed, ok := errors.AsType[client.AckError](err)
	if !ok {
		return err == nil
	}
	for _, err := range failed {
		if !clientlib.IsAckResponse(err) {
			return false
		}
	}
	return true
}
