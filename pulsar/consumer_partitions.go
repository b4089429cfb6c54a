package pulsar

import (
	"errors"
	"time"
)

// This file ends a session when the partition count of a topic changes, so that the next session
// subscribes to all partitions. The library's own discovery is not used: if it cannot subscribe to a
// new partition, it closes the existing ones and silently stops delivering.

const (
	// partitionsEvery is the interval between checks.
	partitionsEvery = time.Minute
	// partitionsFirst is the delay before the first check. It is short because a session may open on
	// the remaining partitions of a topic that is being deleted.
	partitionsFirst = 5 * time.Second
)

var errPartitions = errors.New("the topic's partition count changed")

// partitions returns the partition count of a topic, or 0 if it is not partitioned.
func (s *settings) partitions(at *hostClients, topic string) (int, error) {
	if partitionOf(topic) >= 0 {
		return 0, nil
	}
	parts, err := at.consuming.TopicPartitions(topic)
	if err != nil {
		return 0, err
	}
	if len(parts) == 1 && parts[0] == topic {
		return 0, nil
	}
	return len(parts), nil
}

// watchPartitions ends the session when the partition count of a topic changes. Each poll also checks
// the retry topic, the dead-letter subscription, and that a new subscription delivers.
func (c *consumer) watchPartitions(first, every time.Duration) {
	defer c.stalls.reporter.Set()
	at := c.clients
	timer := time.NewTimer(first)
	defer timer.Stop()
	for {
		select {
		case <-timer.C:
			timer.Reset(every)
		case <-c.lost:
			return
		}
		topics, parts := c.subscribedTopics()
		for i, topic := range topics {
			n, err := c.set.partitions(at, topic)
			switch {
			case err != nil: // the host may be down while the session continues on other brokers
				if other, err := c.broker.reach(c.broker.ctx); err == nil {
					at = other
				}
			case n != parts[i] && !c.isLost():
				c.lose(errPartitions)
				return
			}
		}
		c.checkRetryPartitions()
		c.ensureDeadLetterSubscription(at)
		c.checkStalls()
	}
}
