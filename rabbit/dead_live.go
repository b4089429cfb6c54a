package rabbit

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
)

var _ deadletter.LiveChecker = (*deadLetters)(nil)

var waitQueueName = regexp.MustCompile(`^(.+)` + regexp.QuoteMeta(waitSuffix) + `(?:\.\d+s?)?$`)

// waitsFor returns the queue that name would be a wait queue of, or "".
func waitsFor(name string) string {
	if m := waitQueueName.FindStringSubmatch(name); m != nil {
		return m[1]
	}
	return ""
}

// CheckLive implements [deadletter.LiveChecker]. It looks for the queues that accompany a consumed
// queue. That takes no message, which would cost an attempt on quorum queues before RabbitMQ 4.3.
func (q *deadLetters) CheckLive(ctx context.Context) (reason string, err error) {
	if q.queue == q.consumed {
		return "the source consumes it", nil
	}
	if q.broker == nil {
		return "", nil // Walk reports it
	}
	at := q.broker.declarer(q.broker.consuming)
	defer at.close()
	for _, related := range []struct{ name, reason string }{
		{q.queue + ".dead", "it has the dead-letter queue %q"},
		{q.queue + waitSuffix, "it has the wait queue %q"},
		{levelName(q.queue, 0), "it has the wait queue %q"},
		{waitsFor(q.queue), "it holds the delayed messages of queue %q"},
	} {
		if related.name == "" || len(related.name) > maxShort {
			continue
		}
		var reply *amqp.Error
		switch _, err := at.messages(ctx, related.name); {
		case err == nil:
			return fmt.Sprintf(related.reason, related.name), nil
		case !errors.As(err, &reply) || !reply.Server || isHard(reply.Code):
			return "", fmt.Errorf("%s: %w", q.Name(), err)
		}
	}
	return "", nil
}

// onlyExpired reports whether d was never dead-lettered for a reason other than its TTL. In a queue
// with consumers, such a message has come through a custom delay queue.
func onlyExpired(d *amqp.Delivery) bool {
	_, ours := d.Headers[settle.HeaderDeadSource]
	deaths := Deaths(&settle.Delivery{Headers: settle.Headers(d.Headers)})
	return !ours && len(deaths) > 0 && !slices.ContainsFunc(deaths, func(d Death) bool { return d.Reason != "expired" })
}
