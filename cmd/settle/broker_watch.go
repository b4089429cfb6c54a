package main

import (
	"context"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/settlemq/settle/sqlq/control"
)

// rediscoverAge is how long the UI keeps its list of queues.
const rediscoverAge = 30 * time.Second

// brokerWatch keeps the UI's list of queues, so that no page waits for discovery.
type brokerWatch struct {
	mu     sync.Mutex // guards the fields below
	queues []brokerQueue
	err    error
}

// set takes the result of readBroker. Only a successful read replaces what is known: a queue that could
// not be read keeps its dead-letter queue and job topics, and a failed discovery removes no queue.
func (w *brokerWatch) set(queues []brokerQueue, err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	queues = slices.Clone(queues)
	for _, known := range w.queues {
		switch i := slices.IndexFunc(queues, func(q brokerQueue) bool { return q.Source.Name() == known.Source.Name() }); {
		case i < 0 && err != nil:
			queues = append(queues, known)
		case i >= 0 && (queues[i].err != nil || queues[i].jobs.interrupted):
			queues[i] = known
		}
	}
	w.queues = withoutJobTopics(queues)
	w.err = err
}

// list returns the queues. As in the service's own UI, a Kafka subscription is one queue together with its
// retry and redrive topics.
func (w *brokerWatch) list(context.Context) (all []control.Watched, err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	included := make(map[[2]string]bool) // by group and topic
	for _, q := range w.queues {
		if g, ok := q.Source.(kafkaGroup); ok {
			whole := *g.Subscription
			prefix := strings.TrimSuffix(g.DeadLetterName(), "dead")
			include := func(topic string) string {
				if !w.belongsTo(q, topic) {
					return ""
				}
				included[[2]string{g.Group, topic}] = true
				return topic
			}
			whole.RetryTopic = include(prefix + "retry")
			whole.RedriveTopic = include(prefix + "redrive")
			q.Source = kafkaGroup{&whole}
		}
		all = append(all, q.Watched)
	}
	return slices.DeleteFunc(all, func(q control.Watched) bool {
		p := q.Source.Place()
		return included[[2]string{p.Subscription, p.Queue}]
	}), w.err
}

// belongsTo reports whether a topic that is named after the subscription of owner is in use, and is not a
// queue in its own right, which it is if an argument names it.
func (w *brokerWatch) belongsTo(owner brokerQueue, topic string) bool {
	for _, q := range w.queues {
		if p := q.Source.Place(); p.Queue == topic && p.Subscription == owner.Source.Place().Subscription {
			return !q.named
		}
	}
	return owner.jobs.consumes(topic)
}
