package kafka

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/util/throttle"
)

// Kafka cannot delete one record. A dead letter that was redriven or deleted is therefore hidden by a
// marker in a compacted companion topic. The marker's key is "TOPICID:PARTITION:OFFSET".

// removedSuffix turns the name of a dead-letter topic into that of its companion topic.
const removedSuffix = ".removed"

// marker identifies a removed dead letter. The topic ID keeps it from hiding a record of a recreated topic.
type marker struct {
	topicID [16]byte
	position
}

func (m marker) key() []byte { return fmt.Appendf(nil, "%x:%s", m.topicID, m.position) }

func parseMarker(key []byte) (m marker, ok bool) {
	var id []byte
	_, err := fmt.Sscanf(string(key), "%x:%d:%d", &id, &m.partition, &m.offset)
	return m, err == nil && copy(m.topicID[:], id) == len(m.topicID)
}

// removals caches the markers of one dead-letter topic, so that a later call reads only the new
// ones. It lives as long as the Broker.
type removals struct {
	broker        *Broker
	source, topic string        // topic is the companion topic
	claimKey      string        // of this Broker; see claims.go
	warnings      throttle.Gate // of errMarkersDenied

	turn       chan struct{} // a lock that is held during I/O; it guards the fields below
	topicID    [16]byte      // of the companion topic
	checked    [16]byte      // the ID of the companion topic, once checkKeepsRecords has passed
	next       map[int]int64 // by partition, the first offset that has not been read
	markers    map[marker]bool
	claims     map[string]claim // of other Brokers, by key
	partitions int              // of the companion topic
}

func (b *Broker) removalsOf(topic string) *removals {
	fresh := &removals{
		broker: b, source: topicName(topic), topic: topic + removedSuffix, claimKey: claimPrefix + rand.Text(), turn: make(chan struct{}, 1),
	}
	cached, _ := b.removals.LoadOrStore(topic, fresh)
	return cached.(*removals)
}

// with calls f while it holds the lock.
func (r *removals) with(ctx context.Context, f func() error) error {
	select {
	case r.turn <- struct{}{}:
		defer func() { <-r.turn }()
		return f()
	case <-ctx.Done():
		return fmt.Errorf("%s: %w", r.source, context.Cause(ctx))
	}
}

// hiddenIn returns the positions of the removed dead letters that log still holds.
func (r *removals) hiddenIn(ctx context.Context, log *topicReader) (map[position]bool, error) {
	hidden := make(map[position]bool)
	return hidden, r.with(ctx, func() error {
		if err := r.refresh(ctx, kmsg.ACLOperationRead); err != nil {
			if errors.Is(err, kerr.UnknownTopicOrPartition) && errors.As(err, new(*settle.ConfigError)) {
				return nil // nothing was ever removed
			}
			return err
		}
		for m := range r.markers {
			if p := log.partitionOf(m); p != nil && p.start <= m.offset && m.offset < p.to {
				hidden[m.position] = true
			}
		}
		return nil
	})
}

// partitionOf returns the partition that m refers to, or nil if m belongs to another topic.
func (r *topicReader) partitionOf(m marker) *partitionReader {
	if m.topicID != r.id || m.partition < 0 || int(m.partition) >= len(r.partitions) {
		return nil
	}
	return &r.partitions[m.partition]
}

// refresh reads the new markers and claims. The caller holds the lock.
func (r *removals) refresh(ctx context.Context, needs ...kmsg.ACLOperation) error {
	log, err := r.broker.openReader(ctx, r.source, r.topic, needs...)
	if err != nil {
		return err
	}
	if r.markers == nil || log.id != r.topicID {
		r.topicID = log.id
		r.next = make(map[int]int64)
		r.markers = make(map[marker]bool)
		r.claims = make(map[string]claim)
	}
	r.partitions = len(log.partitions)
	for i := range log.partitions {
		log.partitions[i].from = max(log.partitions[i].from, r.next[i])
	}
	for {
		record, err := log.next(ctx, false)
		if record == nil {
			return err
		}
		switch m, ok := parseMarker(record.Key); {
		case bytes.HasPrefix(record.Key, []byte(claimPrefix)):
			r.noteClaim(record)
		case ok && record.Value != nil:
			r.markers[m] = true
		default:
			delete(r.markers, m)
		}
		r.next[int(record.Partition)] = record.Offset + 1
	}
}

// prepare reads the new markers, and verifies that more can be written and will last. The caller holds
// the lock.
func (r *removals) prepare(ctx context.Context) error {
	if err := r.provideTopic(ctx); err != nil || r.checked == r.topicID {
		return err
	}
	err := r.broker.retry(ctx, func() error {
		return r.broker.checkKeepsRecords(ctx, r.source, "", r.topic, "redriven and deleted dead letters would reappear")
	})
	if err == nil {
		r.checked = r.topicID
	}
	return err
}

// provideTopic is refresh for a writer. It creates the companion topic if it is missing.
func (r *removals) provideTopic(ctx context.Context) error {
	refresh := func() error { return r.refresh(ctx, kmsg.ACLOperationRead, kmsg.ACLOperationWrite) }
	if err := refresh(); !errors.Is(err, kerr.UnknownTopicOrPartition) {
		return err
	}
	_, err := kadm.NewClient(r.broker.client).CreateTopic(ctx, 1, -1, map[string]*string{"cleanup.policy": new("compact")}, r.topic)
	if code, ok := errors.AsType[*kerr.Error](err); ok && !code.Retriable && code != kerr.TopicAlreadyExists {
		return &settle.ConfigError{
			Source: r.source, Reason: fmt.Sprintf("cannot create topic %q, which records redrives and deletions", r.topic), Err: err,
			Fix: "create it with kafka-topics.sh --create --config cleanup.policy=compact --topic " + r.topic,
		}
	} else if err != nil && code != kerr.TopicAlreadyExists {
		return r.broker.connectionError(r.source, err)
	}
	r.broker.noteCreation(r.topic, err)
	defer r.broker.created.Delete(r.topic)
	return r.broker.retry(ctx, refresh)
}

// mark writes a marker for each position in log, and returns one error for each. It also deletes
// some markers whose dead letters retention has erased. The caller holds the lock.
func (r *removals) mark(ctx context.Context, log *topicReader, positions []position) []error {
	const maxObsolete = 1000
	var records []*kgo.Record
	for _, at := range positions {
		records = append(records, &kgo.Record{Topic: r.topic, Key: marker{log.id, at}.key(), Value: []byte("removed")})
	}
	for m := range r.markers {
		if p := log.partitionOf(m); p != nil && m.offset < p.start && len(records) < len(positions)+maxObsolete {
			records = append(records, &kgo.Record{Topic: r.topic, Key: m.key()})
		}
	}
	return r.broker.produce(ctx, records)[:len(positions)]
}

var errMarkersDenied = errors.New("cannot read which dead letters were removed")

// countDeadLetters returns how many dead letters a topic holds. Gaps in its offsets count too.
func (b *Broker) countDeadLetters(ctx context.Context, topic string) (n int64, err error) {
	log, err := b.openReader(ctx, topicName(topic), topic)
	if err != nil {
		return 0, err
	}
	hidden, err := b.removalsOf(topic).hiddenIn(ctx, log)
	if errors.Is(err, kerr.TopicAuthorizationFailed) {
		return 0, fmt.Errorf("%w: %w", errMarkersDenied, err)
	}
	for _, p := range log.partitions {
		n += p.to - p.from
	}
	return n - int64(len(hidden)), err
}
