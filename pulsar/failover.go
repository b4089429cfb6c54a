package pulsar

import (
	"context"
	"errors"
	"fmt"
	"math"
	"time"

	client "github.com/apache/pulsar-client-go/pulsar"

	"github.com/settlemq/settle/internal/ctxtime"
)

// This file follows whose a topic of a Failover subscription is.
//
// The broker tells that, and its last word may be wrong. If a consumer leaves just while the others are told that the topic is
// that one's, the broker gives the topic to the next and neither tells it nor sends it anything (seen on 4.0.7). So we do not
// take its word alone. A while after a topic was taken away we ask for its messages again: the broker does that only for the
// consumer that has the topic. If messages come and no word follows, the session is over, and the next begins in the clear.

// wordWait is how long the broker has to tell that a topic is ours. It takes a second, by its
// activeConsumerFailoverDelayTimeMillis, and may send messages meanwhile.
const wordWait = 5 * time.Second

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

var errUntold = errors.New("the broker delivers messages to an inactive Failover consumer")

// BecameActive and BecameInactive implement the library's ConsumerEventListener.
func (c *consumer) BecameActive(_ client.Consumer, topic string, _ int32) { c.work.regain(topic) }

// BecameInactive takes away all that is in work of a topic that a Failover subscription has
// given to another consumer: the broker delivers it again, there.
func (c *consumer) BecameInactive(native client.Consumer, topic string, partition int32) {
	taken := c.work.forfeit(topic)
	c.redelivery.forfeit(topic)
	c.takenAway(taken, "another Failover consumer became active")
	c.unlessTold(topic, func() { c.askAgain(native, partition) })
}

// askAgain asks for all that is unsettled of a partition. On Failover a nack does that, whatever its id.
func (c *consumer) askAgain(native client.Consumer, partition int32) {
	id := client.NewMessageID(0, 0, 0, partition)
	c.nacks.add(id)
	native.NackID(id)
}

// fetched takes note of a message that the library has got, and returns the turn of its topic.
func (c *consumer) fetched(topic string) uint16 {
	turn, odd := c.work.fetched(topic)
	if odd {
		c.unlessTold(topic, func() { c.lose(fmt.Errorf("%w: %s", errUntold, topic)) })
	}
	return turn
}

// unlessTold calls f after wordWait, if the session lives and the broker's last word is still the one that took the topic away.
func (c *consumer) unlessTold(topic string, f func()) {
	turn, _ := c.work.turn(topic)
	time.AfterFunc(wordWait, func() {
		if now, theirs := c.work.turn(topic); theirs && now == turn && !c.isLost() {
			f()
		}
	})
}
