package kafka

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
)

// This file builds the copies of a redrive, and keeps them out of compacted topics. There, a copy would
// become the latest record of its key for every reader.

// checkAhead reads the selected dead letters before the walk does, if the query announces a redrive.
// It fails if any of them would go to a compacted topic, so that such a redrive changes nothing.
func (w *walk) checkAhead(ctx context.Context) error {
	if w.query.Destination == nil || w.query.AllowLoss {
		return nil
	}
	guarded := !w.query.AllowLive && !deadletter.IsQueueName(w.topic)
	filter := w.query.Filter
	filter.Only = nil // it may count its calls, so it is asked only when a redrive is about to fail
	for log := w.log.clone(); ; {
		r, err := log.next(ctx, w.query.Newest)
		if r == nil {
			return err
		}
		if w.hidden[position{r.Partition, r.Offset}] {
			continue
		}
		l := readLetter(r)
		if guarded && l.Live { // the walk ends here
			return nil
		}
		if !filter.Match(l) {
			continue
		}
		_, err = w.destination(ctx, r, l, w.query.Destination(l))
		if err == nil || settle.IsPermanent(err) {
			continue
		}
		if !errors.Is(err, deadletter.ErrMayLoseData) || w.query.Match(l) {
			return err
		}
	}
}

// reportRisk calls Query.OnRisk if a redrive of a dead letter would fail with ErrMayLoseData.
func (w *walk) reportRisk(ctx context.Context, r *kgo.Record, l *deadletter.Letter) {
	if w.query.OnRisk == nil {
		return
	}
	if _, err := w.destination(ctx, r, l, l.To); errors.Is(err, deadletter.ErrMayLoseData) {
		w.query.OnRisk(l, err)
	}
}

// redriveCopy returns the record that a redrive publishes. At the origin, it keeps HeaderFor, so that
// only the group that dead-lettered the message receives it. Anywhere else it is an ordinary record.
// A permanent error concerns only this dead letter.
func (w *walk) redriveCopy(ctx context.Context, r *kgo.Record, l *deadletter.Letter) (*kgo.Record, error) {
	topic, err := w.destination(ctx, r, l, l.To)
	if err != nil {
		return nil, err
	}
	copied := &kgo.Record{Topic: topic, Key: r.Key, Value: r.Value, Timestamp: time.Now()}
	if w.query.Body != nil {
		copied.Value = slices.Clone(w.query.Body)
	}
	toOrigin := isOrigin(r, l, l.To)
	copied.Headers = slices.DeleteFunc(slices.Clone(r.Headers), func(h kgo.RecordHeader) bool {
		switch h.Key {
		case settle.HeaderDeadCause, settle.HeaderDeadAttempt, settle.HeaderDeadSource, settle.HeaderDeadAt,
			settle.HeaderExpires, settle.HeaderSnoozes, HeaderAttempts, HeaderDue, headerRedriveTopic:
			return true
		}
		return !toOrigin && isCopyHeader(h.Key)
	})
	if w.query.Body != nil && l.Message.ID != "" {
		bindID(copied)
	}
	return copied, nil
}

// isOrigin reports whether a dead letter came from the topic.
func isOrigin(r *kgo.Record, l *deadletter.Letter, topic string) bool {
	return !l.Live && topic == lastHeader(r, HeaderTopic)
}

// destination returns the topic that takes a dead letter when it is redriven to the topic to. It fails
// with ErrMayLoseData if the copy could replace a newer record there.
func (w *walk) destination(ctx context.Context, r *kgo.Record, l *deadletter.Letter, to string) (topic string, err error) {
	if to == "" {
		return "", settle.Permanent(fmt.Errorf("%s: letter %q: original topic unknown; name a destination", w.Name(), l.ID))
	}
	if reason := checkTopicName(to); reason != "" {
		return "", settle.Permanent(fmt.Errorf("%s: %s", w.Name(), reason))
	}
	topic = to
	if isOrigin(r, l, to) {
		if topic, err = w.substitute(ctx, r, to); err != nil {
			return "", err
		}
	}
	if w.query.AllowLoss || r.Key == nil { // a compacted topic rejects a record without a key
		return topic, nil
	}
	compacted, err := w.isCompacted(ctx, topic)
	if compacted {
		err = fmt.Errorf("%s: %w: topic %q is compacted, so a redriven record would replace any newer record with its key; "+
			"redrive to a topic without compaction (Subscription.RedriveTopic or Options.To), or set Filter.AllowLoss",
			w.Name(), deadletter.ErrMayLoseData, topic)
	}
	return topic, err
}

// substitute returns the topic that takes a redrive in place of the origin, or the origin itself. The
// subscription's current setting overrides the one that the dead letter recorded.
func (w *walk) substitute(ctx context.Context, r *kgo.Record, origin string) (string, error) {
	if slices.Contains(w.origins, origin) && lastHeader(r, HeaderFor) == targetOf(w.group, origin) {
		return cmp.Or(w.redriveTopic, origin), nil
	}
	recorded := lastHeader(r, headerRedriveTopic)
	if checkTopicName(recorded) != "" {
		return origin, nil
	}
	if _, checked := w.missing[recorded]; !checked {
		_, err := w.broker.describeTopic(ctx, w.Name(), "", recorded)
		missing := errors.Is(err, kerr.UnknownTopicOrPartition)
		if err != nil && !missing && !errors.Is(err, kerr.TopicAuthorizationFailed) { // publishing names the permission
			return "", err
		}
		w.missing[recorded] = missing
	}
	if w.missing[recorded] {
		return origin, nil
	}
	return recorded, nil
}

// isCompacted caches Broker.isCompacted.
func (w *walk) isCompacted(ctx context.Context, topic string) (bool, error) {
	if compacted, checked := w.compacted[topic]; checked {
		return compacted, nil
	}
	compacted, err := w.broker.isCompacted(ctx, w.Name(), topic, "a redriven record would replace any newer record with its key")
	if err == nil {
		w.compacted[topic] = compacted
	}
	return compacted, err
}

// isCompacted reports whether a topic is compacted. If the broker does not reveal that, it warns of the
// risk and returns false. It returns an error if the broker is unavailable.
func (b *Broker) isCompacted(ctx context.Context, source, topic, risk string) (bool, error) {
	var t topicInfo
	switch err := t.readSettings(ctx, kadm.NewClient(b.client), topic); {
	case err == nil, errors.Is(err, kerr.UnknownTopicOrPartition): // publishing reports a missing topic
	case isDenial(err):
		b.warnUnchecked(b.logger, topic, risk, err)
	default:
		return false, b.connectionError(source, fmt.Errorf("cannot check whether topic %q is compacted: %w", topic, err))
	}
	return t.compacted, nil
}

// isDenial reports whether an error of readSettings would occur again.
func isDenial(err error) bool {
	code, ok := errors.AsType[*kerr.Error](err)
	return ok && !code.Retriable || errors.Is(err, errNoCleanupPolicy) || isUnsupportedRequest(err)
}
