package pulsar

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/pulsar/internal/wire"
)

// This file decides where a dead letter is redriven, and rejects a destination where data could be lost.

// compactionSubscription is the subscription that the broker keeps on a topic that it compacts. It is
// the only sign of compaction that needs no admin API.
const compactionSubscription = "__compaction"

// route returns the topic and the address of a redriven dead letter. A message that returns to its
// origin is addressed to its original subscription, and goes to that subscription's retry topic if
// there is one.
func (w *deadWalk) route(ctx context.Context, d *delivery, l *deadletter.Letter, origin string) (to string, only copyTarget, err error) {
	retryTopic, err := w.retryTopic(ctx, d, l, origin)
	if err != nil {
		return "", "", err
	}
	if retryTopic != "" {
		return retryTopic, targetOf(subscriptionOf(l.Source), retryTopic), nil
	}
	if to, err = w.destination(ctx, d, l); err == nil && to == origin {
		only, err = w.target(ctx, l, to)
	}
	return to, only, err
}

// retryTopic returns the retry topic that takes a dead letter in place of its origin, or "". The
// subscription's current setting overrides the one that the dead letter recorded. The subscription must
// exist on that topic, or nothing would retain the message.
func (w *deadWalk) retryTopic(ctx context.Context, d *delivery, l *deadletter.Letter, origin string) (string, error) {
	name := subscriptionOf(l.Source)
	if to, _ := fullName(l.To); to == "" || to != origin || name == "" {
		return "", nil
	}
	topic, _ := fullName(d.native.Properties()[redriveTopicProperty])
	if s := w.owner; s != nil && s.SubscriptionName == name {
		if slices.Contains(s.topics, origin) || s.pattern != nil && s.pattern.matches(origin) {
			topic = s.retryTopic
		}
	}
	if topic == "" {
		return "", nil
	}
	q := question{topic: topic, subscription: name}
	exists, err := w.ask(q, func() (bool, error) { return w.broker.subscribed(ctx, topic, name) })
	if !exists {
		return "", err
	}
	return topic, nil
}

// destination returns the full name of l.To. A permanent error concerns only this dead letter.
func (w *deadWalk) destination(ctx context.Context, d *delivery, l *deadletter.Letter) (string, error) {
	to, reason := fullName(l.To)
	switch {
	case l.To == "":
		return "", settle.Permanent(errors.New("pulsar: the original topic is unknown; set Options.To"))
	case reason != "":
		return "", settle.Permanent(fmt.Errorf("pulsar: invalid destination topic %q: %s", l.To, reason))
	case w.query.AllowLoss:
		return to, nil
	}
	exists, err := w.ask(question{topic: to, risk: "it may not exist"}, func() (bool, error) {
		return w.broker.exists(ctx, to)
	})
	switch {
	case err != nil:
		return "", err
	case !exists:
		return "", settle.Permanent(fmt.Errorf("%w: topic %q does not exist, and a new topic has no subscription that retains the message; "+
			"create the topic and its subscription, name another destination, or set Filter.AllowLoss", deadletter.ErrMayLoseData, to))
	case d.native.Key() == "": // compaction replaces only messages with a key
		return to, nil
	}
	compacted, err := w.ask(question{topic: to, risk: "it may be compacted"}, func() (bool, error) {
		parts, err := w.broker.subscribedParts(ctx, to, compactionSubscription)
		return len(parts) > 0, err
	})
	if compacted {
		err = fmt.Errorf("%w: topic %q is compacted, so a redriven message would replace any newer message with its key; "+
			"redrive to a topic without compaction (Options.To), or set Filter.AllowLoss", deadletter.ErrMayLoseData, to)
	}
	return to, err
}

// reportRisk calls Query.OnRisk if a redrive of a dead letter would fail with ErrMayLoseData.
func (w *deadWalk) reportRisk(ctx context.Context, d *delivery, l *deadletter.Letter, origin string) {
	if w.query.OnRisk == nil {
		return
	}
	if _, _, err := w.route(ctx, d, l, origin); errors.Is(err, deadletter.ErrMayLoseData) {
		w.query.OnRisk(l, fmt.Errorf("%s: %w", w.Name(), err))
	}
}

// target returns the address of the subscription that dead-lettered l on its original topic. It is
// empty if that subscription is unknown or gone, because no other would accept the copy.
func (w *deadWalk) target(ctx context.Context, l *deadletter.Letter, origin string) (copyTarget, error) {
	name := subscriptionOf(l.Source)
	if name == "" {
		return "", nil
	}
	q := question{topic: origin, subscription: name, risk: "the redrive would reach every subscription"}
	exists, err := w.ask(q, func() (bool, error) { return w.broker.subscribed(ctx, origin, name) })
	if !exists {
		return "", err
	}
	return targetOf(name, origin), nil
}

// question is something that a walk needs to know about a destination.
type question struct {
	topic, subscription string
	// risk is what can go wrong without the answer. It is empty for a retry topic, which a redrive can bypass.
	risk string
}

// ask returns the answer of probe, which it calls once per walk. A missing topic makes the answer
// false. It returns an error if the broker is unavailable, or rejects the probe of a risk that
// Filter.AllowLoss does not confirm.
func (w *deadWalk) ask(q question, probe func() (bool, error)) (bool, error) {
	if answer, known := w.answers[q]; known {
		return answer, nil
	}
	answer, err := probe()
	switch {
	case err == nil, hasServerError(err, wire.TopicNotFound, ""):
	case classify(err, permConsume).kind == kindUnavailable:
		return false, err
	case q.risk == "":
		w.broker.logger.Warn("pulsar: redrive goes to the original topic: cannot check the retry topic", "topic", q.topic, "error", err,
			"hint", `grant the role "consume" on the topic`)
	case !w.query.AllowLoss:
		return false, fmt.Errorf(`%w: cannot check topic %q, so %s: %w; grant the role "consume" on the topic, or set Filter.AllowLoss`,
			deadletter.ErrMayLoseData, q.topic, q.risk, err)
	}
	w.answers[q] = answer
	return answer, nil
}
