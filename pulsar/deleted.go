package pulsar

import (
	"context"
	"fmt"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ctxtime"
	"github.com/settlemq/settle/pulsar/internal/wire"
)

// This file tells of what was deleted under a session: its topic, or its subscription. The broker
// closes the consumer then as it does when a topic is unloaded, and makes both anew for the next. Nothing
// is closed if the subscription goes that keeps the dead letters, so that is looked at now and then.

// tellDeleted tells, once a loss, of topics that a session was on and that are gone, or have no such
// subscription any more. A broker that does not answer hides it.
func (s *settings) tellDeleted(ctx context.Context) {
	for _, topic := range s.topics {
		var there, stored bool
		err := whenReady(ctx, s.Broker.config.OperationTimeout, func() (err error) {
			if there, err = s.Broker.exists(ctx, topic); there {
				stored, err = s.Broker.subscribed(ctx, topic, s.SubscriptionName)
			}
			if said(err, wire.TopicNotFound, "") { // its partitions go before itself
				there, err = false, nil
			}
			return err
		})
		what := "topic %q was deleted with its messages; the subscription restarts when the topic is recreated"
		switch {
		case err != nil, there && stored:
			continue
		case !there:
		case s.FromNow:
			what = "the subscription on topic %q was deleted, or the topic was recreated; its backlog is lost and it receives messages published from now on"
		default:
			what = "the subscription on topic %q was deleted, or the topic was recreated; it restarts from the oldest message, which may be a duplicate"
		}
		if _, told := s.missed.LoadOrStore(topic, true); !told {
			s.reg.Notify(settle.Notice{Kind: settle.NoticeWeakened, Err: fmt.Errorf("%s: "+what, s.Name(), topic)})
		}
	}
}

// readyPause is the time between two questions to a broker that is not ready.
const readyPause = 100 * time.Millisecond

// whenReady asks again while the broker says that it cannot answer now, for the given time at most. It says so of a topic that it is
// deleting; a moment later it would make that anew for our subscription, and nobody would know.
func whenReady(ctx context.Context, most time.Duration, ask func() error) error {
	for began := time.Now(); ; {
		err := ask()
		if f := classify(err, toConsume); f.kind != isAway || f.word == "" || time.Since(began) >= most || !ctxtime.Sleep(ctx, readyPause) {
			return err
		}
	}
}

// keepLetters makes the subscription that keeps the dead letters again if it is gone, and tells so. Nobody need consume it, and
// a broker may delete what was not used for long (subscriptionExpirationTimeMinutes): this is a use.
func (c *consumer) keepLetters(at *link) {
	s := c.set
	if s.deadLetter == "" || s.NoDeadLetterSubscription {
		return
	}
	there, err := s.Broker.subscribed(s.Broker.ctx, s.deadLetter, s.keeper())
	to := s.Broker.copies(s.deadLetter)
	if err == nil {
		_, err = to.ready(s.Broker.ctx) // there is none for a topic that is terminated: see sender.make
	}
	if err == nil {
		err = to.keep(at)
	}
	switch {
	case err != nil:
		c.logger.Debug("pulsar: dead-letter subscription check failed", "topic", s.deadLetter, "error", err)
	case !there:
		c.notify(settle.Notice{Kind: settle.NoticeWeakened, Err: fmt.Errorf(
			"%s: dead-letter topic %q: subscription %q was deleted and has been recreated; dead letters may be lost", s.Name(), s.deadLetter, s.keeper())})
	}
}
