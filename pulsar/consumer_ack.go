package pulsar

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	client "github.com/apache/pulsar-client-go/pulsar"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/pulsar/internal/clientlib"
)

// This file sends acks to the broker and interprets the responses.

// ackList is a set of messages that are acknowledged together.
type ackList []ackItem

// ackItem is one message to acknowledge.
type ackItem struct {
	id      client.MessageID
	from    client.Consumer // the client library's consumer
	run     uint32          // see origin.runOf
	retried bool            // an earlier ack of this delivery was attempted
}

// send acknowledges all messages and waits for every response. The groups are sent concurrently, so it
// takes one round trip for any number of topics and partitions.
func (a ackList) send() error {
	groups := a.groups()
	if len(groups) == 1 {
		return a.expandErrors(groups[0].send())
	}
	answers := make(chan error, len(groups))
	for _, g := range groups {
		go func() { answers <- g.send() }()
	}
	all := make(client.AckError)
	for range groups {
		err := <-answers
		var failed client.AckError
		if err != nil && !errors.As(err, &failed) {
			return err
		}
		maps.Copy(all, failed)
	}
	if len(all) == 0 {
		return nil
	}
	return a.expandErrors(all)
}

// ackGroup holds the IDs for one AckIDList call on one of the library's consumers. Each time the
// library receives a batch, it creates another set of the batch's unacknowledged indexes, and one call
// sends only one such set. Each nonzero run therefore gets its own group.
type ackGroup struct {
	to  client.Consumer
	run uint32
	ids []client.MessageID // consecutive messages of a batch share one ID
}

func (g ackGroup) send() error { return g.to.AckIDList(g.ids) }

// groups splits the IDs by consumer and run. The broker stores and acknowledges a batch as one entry,
// so the last of several consecutive messages of a batch represents them all. This saves work: the
// library copies the batch's index set for each ID that it is given.
func (a ackList) groups() (groups []ackGroup) {
	at := 0
	for i, one := range a {
		if i == 0 || one.from != a[i-1].from || one.run != a[i-1].run {
			if at = slices.IndexFunc(groups, func(g ackGroup) bool { return g.to == one.from && g.run == one.run }); at < 0 {
				at = len(groups)
				groups = append(groups, ackGroup{to: one.from, run: one.run})
			}
		}
		g := &groups[at]
		if last := len(g.ids) - 1; last >= 0 && !one.retried && sameBatch(g.ids[last], one.id) && clientlib.MarkAcked(g.ids[last]) {
			g.ids[last] = one.id
			continue
		}
		g.ids = append(g.ids, one.id)
	}
	return groups
}

func sameBatch(a, b client.MessageID) bool {
	return a.BatchSize() > 1 && a.EntryID() == b.EntryID() && a.LedgerID() == b.LedgerID()
}

// expandErrors extends the error of each ID that was sent to all IDs that it represents.
func (a ackList) expandErrors(err error) error {
	var failed client.AckError
	if !errors.As(err, &failed) {
		return err
	}
	entries := make(map[entryID]error, len(failed))
	for id, err := range failed {
		entries[entryOf(id)] = err
	}
	for _, one := range a {
		if err := entries[entryOf(one.id)]; err != nil {
			failed[one.id] = err
		}
	}
	return failed
}

// ackErrors is the result of an ack call: either one error for all IDs, or an error per failed ID.
type ackErrors struct {
	all    error
	single map[client.MessageID]error
}

func (e ackErrors) of(id client.MessageID) error {
	if e.all != nil {
		return e.all
	}
	return e.single[id]
}

// ackGrace is how long ack still waits for a response after the session has ended.
const ackGrace = 200 * time.Millisecond

// ack acknowledges messages and waits for the broker's response, until ctx or the session ends. A
// missing response ends the session, and the broker then redelivers all unsettled messages.
//
// An ack that was in flight when the session ended counts as successful, because it was probably sent.
// If the broker did not receive it, the message is redelivered.
func (c *consumer) ack(ctx context.Context, all ackList) ackErrors {
	c.mu.Lock()
	if c.closed {
		c.mu.Unlock()
		return ackErrors{all: c.lostErr}
	}
	c.acking.Add(1)
	c.mu.Unlock()
	answer := make(chan error, 1)
	// The goroutine may outlive this call.
	all = slices.Clone(all)
	go func() {
		defer c.acking.Done()
		answer <- all.send()
	}()
	select {
	case err := <-answer:
		return c.parseAckError(err)
	case <-ctx.Done():
		c.lose(errNoAnswer)
		return ackErrors{all: c.lostErr}
	case <-c.lost:
	}
	timer := time.NewTimer(ackGrace)
	defer timer.Stop()
	select {
	case err := <-answer:
		return c.parseAckError(err)
	case <-timer.C:
		return ackErrors{}
	}
}

// ackAsync acknowledges skipped messages in the background: copies for other subscriptions, and
// duplicates. If the ack fails, they are redelivered.
func (c *consumer) ackAsync(all ackList) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return
	}
	c.acking.Go(func() {
		if err := all.send(); err != nil {
			c.logger.Debug("pulsar: ack of a skipped message failed; it will be redelivered", "error", err)
		}
	})
}

// parseAckError converts the library's ack error. It ends the session unless the broker responded.
func (c *consumer) parseAckError(err error) ackErrors {
	var failed client.AckError
	switch {
	case err == nil:
		return ackErrors{}
	case !errors.As(err, &failed):
		c.lose(err)
		return ackErrors{all: c.lostErr}
	}
	for id, err := range failed {
		switch {
		case errors.Is(err, errLinkLost):
			continue
		case clientlib.IsAckResponse(err):
			failed[id] = c.ackRejection(err)
			continue
		case clientlib.IsConnectionClosed(err):
			delete(failed, id)
			c.lose(errDisconnected)
			continue
		}
		c.lose(fmt.Errorf("%w: %w", errNoAnswer, err))
		failed[id] = c.lostErr
	}
	return ackErrors{single: failed}
}

// ackRejection converts the broker's error response to an ack.
func (c *consumer) ackRejection(err error) error {
	if f := classify(err, permConsume); f.kind != kindUnavailable {
		return &settle.RefusedError{Reason: fmt.Sprintf("subscription %q: %s", c.set.SubscriptionName, cmp.Or(f.code, f.reason)), Err: err}
	}
	return fmt.Errorf("pulsar: ack failed temporarily: %w", err)
}
