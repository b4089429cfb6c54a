package outbox

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/backend"
)

// ByQueue returns a [Relay.Publisher] for an outbox that serves several queues. It passes each message to
// the queue that its To names. The queues are results of a broker's Jobs method:
//
//	relay := &outbox.Relay{Box: box, Publisher: outbox.ByQueue(emails, reports), Done: outbox.OnConfirm}
//
// A message whose To names none of the queues fails permanently. The relay leaves such a record for a relay
// that has the queue, as during a deploy, and dead-letters it after [Relay.MaxSends] tries. To may be empty
// only if there is one queue. The queues must have different names. The result is safe for concurrent use.
func ByQueue[Q interface {
	settle.Publisher
	Place() settle.Place
}](queues ...Q) settle.Publisher {
	r := make(router)
	for _, q := range queues {
		name := q.Place().Queue
		if _, taken := r[name]; taken {
			r[name] = nil
		} else {
			r[name] = q
		}
	}
	return r
}

// router holds the publishers of ByQueue by the name of their queue. A name that occurs twice has nil.
type router map[string]settle.Publisher

func (r router) names() []string { return slices.Sorted(maps.Keys(r)) }

const byQueueFix = "pass each queue once, and use a separate outbox for each broker"

// check returns why r cannot route, or "".
func (r router) check() string {
	if len(r) == 0 {
		return "ByQueue has no queue"
	}
	for _, name := range r.names() {
		if r[name] == nil {
			return fmt.Sprintf("ByQueue has two queues named %q", name)
		}
	}
	return ""
}

// Publish implements [settle.Publisher].
func (r router) Publish(ctx context.Context, msgs ...settle.Message) error {
	result := &settle.PublishError{Total: len(msgs)}
	for i, err := range r.route(msgs, func(to settle.Publisher, own []settle.Message) []error {
		return settle.PublishErrors(publishGuarded(ctx, to, own), len(own))
	}) {
		if err != nil {
			result.Failed = append(result.Failed, settle.FailedMessage{Index: i, Err: err})
		}
	}
	if result.Failed == nil {
		return nil
	}
	return result
}

// route calls publish with the messages of each queue, and returns the error of each message. The calls are
// concurrent, so that a queue which does not answer leaves the others their time.
func (r router) route(msgs []settle.Message, publish func(settle.Publisher, []settle.Message) []error) []error {
	errs := make([]error, len(msgs))
	indexes := make(map[string][]int) // by queue
	for i := range msgs {
		var name string
		if name, errs[i] = r.queueOf(&msgs[i]); errs[i] == nil {
			indexes[name] = append(indexes[name], i)
		}
	}
	var publishing sync.WaitGroup
	for name, at := range indexes {
		own := make([]settle.Message, len(at))
		for j, i := range at {
			own[j] = msgs[i]
			own[j].To = ""
		}
		publishing.Go(func() {
			for j, err := range publish(r[name], own) {
				errs[at[j]] = err
			}
		})
	}
	publishing.Wait()
	return errs
}

// queueOf returns the name of the queue that m is meant for.
func (r router) queueOf(m *settle.Message) (string, error) {
	if r[m.To] != nil {
		return m.To, nil
	}
	switch reason := r.check(); {
	case reason != "":
		return "", &settle.ConfigError{Source: "outbox: relay", Setting: "Publisher", Reason: reason, Fix: byQueueFix}
	case m.To != "":
		err := fmt.Errorf("outbox: the relay has no queue %q, only %q; pass that queue to ByQueue, or correct the record's To column", m.To, r.names())
		return "", settle.Permanent(backend.MarkMissing(err))
	case len(r) != 1:
		return "", settle.Permanent(fmt.Errorf("outbox: the message names none of the queues %q; enqueue with job.To, "+
			"and redrive this record after writing a queue to its To column", r.names()))
	}
	return r.names()[0], nil
}
