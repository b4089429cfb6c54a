package pulsar

import (
	"errors"
	"time"
)

// This file notices that a topic has more partitions, or fewer, than when its
// session was opened: the session is over then, and the next has them all. The library
// would look by itself; but if one new partition cannot be subscribed it closes those that it has, and
// no message comes any more, in silence.

const (
	// partitionsEvery is how often a session looks.
	partitionsEvery = time.Minute
	// partitionsFirst is when it looks first: while a topic is being deleted, a session may open on
	// what is left of its partitions.
	partitionsFirst = 5 * time.Second
)

var errPartitions = errors.New("the topic's partition count changed")

// partitions is how many a topic has; 0: it is no topic in partitions.
func (s *settings) partitions(at *link, topic string) (int, error) {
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

// watchPartitions ends the session when the number of a topic's partitions changes, and sees to the dead letters.
func (c *consumer) watchPartitions(first, every time.Duration) {
	at := c.at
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
			case err != nil: // its host may be gone while the session lives, on other brokers
				if other, err := c.broker.reach(c.broker.ctx); err == nil {
					at = other
				}
			case n != parts[i] && !c.isLost():
				c.lose(errPartitions)
				return
			}
		}
		c.keepLetters(at)
	}
}
