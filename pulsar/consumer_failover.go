package pulsar

import (
	"context"
	"errors"
	"fmt"
	"math"
	"time"

	client "github.com/apache/pulsar-client-go/pulsar"

	"github.com/settlemq/settle/internal/util/ctxtime"
)

// This file tracks whether a Failover consumer is active on a topic.
//
// The broker announces each change, but its last announcement can be wrong. If a consumer leaves just
// as it is announced as active, the broker activates the next consumer without notifying it or sending
// it messages (seen on 4.0.7). So some time after becoming inactive, the session requests a
// redelivery, which the broker performs only for the active consumer. If messages arrive and no
// announcement follows, the session ends and the next one starts from a known state.

// announceWait is how long the broker has to announce that this consumer is active. It normally takes
// a second (activeConsumerFailoverDelayTimeMillis), and messages may arrive before that.
const announceWait = 5 * time.Second

// seniorityTick is the resolution of seniority. The value wraps every 6.8 years, which costs one takeover.
const seniorityTick = 100 * time.Millisecond

// seniority returns a priority level that ranks a consumer behind all that subscribed earlier. At equal
// levels the broker picks the active consumer by a hash of the names, so a new process could take a topic
// over while the old one still runs handlers. It waits for the next tick, so that a later call cannot tie.
func seniority(ctx context.Context) int {
	next := time.Now().Truncate(seniorityTick).Add(seniorityTick)
	ctxtime.Sleep(ctx, time.Until(next))
	return int(next.UnixNano() / int64(seniorityTick) % math.MaxInt32) // below the level of a probe
}

var errInactiveDelivery = errors.New("the broker delivers messages to an inactive Failover consumer")

// BecameActive and BecameInactive implement the library's ConsumerEventListener.
func (c *consumer) BecameActive(_ client.Consumer, topic string, _ int32) { c.tracker.activate(topic) }

// BecameInactive revokes all in-flight deliveries of a topic. The broker redelivers them to the
// consumer that is now active.
func (c *consumer) BecameInactive(native client.Consumer, topic string, partition int32) {
	revoked := c.tracker.deactivate(topic)
	c.redelivery.dropTopic(topic)
	c.reportRevoked(revoked, "another Failover consumer became active")
	c.ifStillInactive(topic, func() { c.requestRedelivery(native, partition) })
}

// requestRedelivery asks for all unsettled messages of a partition. On Failover any nack does that,
// regardless of its ID.
func (c *consumer) requestRedelivery(native client.Consumer, partition int32) {
	id := client.NewMessageID(0, 0, 0, partition)
	c.nacks.add(id)
	native.NackID(id)
}

// fetched records that the library has received a message, and returns the epoch of its topic.
func (c *consumer) fetched(topic string) uint16 {
	epoch, unexpected := c.tracker.fetched(topic)
	if unexpected {
		c.ifStillInactive(topic, func() { c.lose(fmt.Errorf("%w: %s", errInactiveDelivery, topic)) })
	}
	return epoch
}

// ifStillInactive calls f after announceWait, unless the session has ended or the broker has made
// another announcement for the topic.
func (c *consumer) ifStillInactive(topic string, f func()) {
	epoch, _ := c.tracker.epoch(topic)
	time.AfterFunc(announceWait, func() {
		if now, inactive := c.tracker.epoch(topic); inactive && now == epoch && !c.isLost() {
			f()
		}
	})
}
