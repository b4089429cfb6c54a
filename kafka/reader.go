package kafka

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/settlemq/settle/internal/util/ctxtime"
)

const (
	readBytes  = 256 << 10 // per fetch; the broker always returns at least one batch
	readWindow = 100       // offsets per step of a backward read
	readWait   = 500       // milliseconds that the broker may take to find records, as in tiered storage
)

// topicReader reads a topic without a consumer group, up to the end that it had when it was opened.
// It is not safe for concurrent use.
type topicReader struct {
	broker        *Broker
	source, topic string
	id            [16]byte
	partitions    []partitionReader // by partition number
}

// partitionReader is the unread range of one partition.
type partitionReader struct {
	leader   int32
	start    int64         // the first offset of the log
	from, to int64         // the offsets that remain to be fetched; to is exclusive
	fetched  []*kgo.Record // in the order of reading
}

// openReader returns a reader for all records of a topic, on which the client must have the given
// permissions.
func (b *Broker) openReader(ctx context.Context, source, topic string, needs ...kmsg.ACLOperation) (*topicReader, error) {
	t, err := b.describeTopic(ctx, source, "", topic, needs...)
	if err != nil {
		return nil, err
	}
	var starts, ends kadm.ListedOffsets
	admin := kadm.NewClient(b.client)
	err = b.retry(ctx, func() (err error) {
		if starts, err = admin.ListStartOffsets(ctx, topic); err == nil {
			ends, err = admin.ListCommittedOffsets(ctx, topic)
		}
		if err == nil && min(len(starts[topic]), len(ends[topic])) < len(t.Partitions) {
			err = kerr.LeaderNotAvailable // the library's cached metadata is older than t
		}
		return errors.Join(err, starts.Error(), ends.Error())
	})
	if err != nil {
		return nil, b.connectionError(source, err)
	}
	r := &topicReader{broker: b, source: source, topic: topic, id: t.TopicID, partitions: make([]partitionReader, len(t.Partitions))}
	for _, p := range t.Partitions {
		start := starts[topic][p.Partition].Offset
		r.partitions[p.Partition] = partitionReader{leader: p.Leader, start: start, from: start, to: ends[topic][p.Partition].Offset}
	}
	return r, nil
}

// clone returns an independent reader for the same range. r must not have been read yet.
func (r *topicReader) clone() *topicReader {
	other := *r
	other.partitions = slices.Clone(r.partitions)
	return &other
}

// restrict limits the reader to some offsets of one partition. to is exclusive.
func (r *topicReader) restrict(partition int32, from, to int64) {
	for i := range r.partitions {
		p := &r.partitions[i]
		p.from = max(p.from, from)
		p.to = min(p.to, to)
		if i != int(partition) {
			p.to = p.from
		}
	}
}

// retry repeats a request while it fails with a temporary error, such as a change of leaders causes,
// for at most OperationTimeout.
func (b *Broker) retry(ctx context.Context, request func() error) error {
	for deadline := time.Now().Add(b.config.OperationTimeout); ; {
		err := request()
		if !kerr.IsRetriable(err) || time.Now().After(deadline) {
			return err
		}
		if !ctxtime.Sleep(ctx, 100*time.Millisecond) {
			return fmt.Errorf("%w: %w", context.Cause(ctx), err)
		}
	}
}

// next returns the oldest unread record or, with backward, the newest. It merges the partitions by
// timestamp, and returns nil at the end.
func (r *topicReader) next(ctx context.Context, backward bool) (*kgo.Record, error) {
	var best *partitionReader
	for i := range r.partitions {
		p := &r.partitions[i]
		for len(p.fetched) == 0 && p.from < p.to {
			if err := r.fill(ctx, int32(i), backward); err != nil {
				return nil, r.broker.connectionError(r.source, err)
			}
		}
		if len(p.fetched) > 0 && (best == nil || p.fetched[0].Timestamp.Before(best.fetched[0].Timestamp) != backward) {
			best = p
		}
	}
	if best == nil {
		return nil, nil
	}
	record := best.fetched[0]
	best.fetched = best.fetched[1:]
	return record, nil
}

// fill shrinks the unread range of a partition, and stores the records that it passes.
func (r *topicReader) fill(ctx context.Context, partition int32, backward bool) (err error) {
	p := &r.partitions[partition]
	if !backward {
		p.from, err = r.fetch(ctx, partition, p.from)
		return err
	}
	from := max(p.from, p.to-readWindow)
	for at := from; at < p.to && err == nil; {
		at, err = r.fetch(ctx, partition, at)
	}
	slices.Reverse(p.fetched)
	p.to = from
	return err
}

// fetch stores the committed records of one response, and returns the offset to continue from. It
// follows a new leader, and skips records that retention has deleted meanwhile.
func (r *topicReader) fetch(ctx context.Context, partition int32, offset int64) (next int64, err error) {
	p := &r.partitions[partition]
	err = r.broker.retry(ctx, func() error {
		if next, err = r.fetchOnce(ctx, partition, max(offset, p.start)); err == nil || ctx.Err() != nil {
			return err
		}
		now, openErr := r.broker.openReader(ctx, r.source, r.topic, kmsg.ACLOperationRead)
		switch {
		case openErr != nil:
			return fmt.Errorf("reading was interrupted: %v", openErr) // not wrapped, so that it is not retried
		case now.id != r.id:
			return fmt.Errorf("topic %q was recreated while it was being read", r.topic)
		}
		moved := now.partitions[partition]
		if moved.leader != p.leader || moved.start > max(offset, p.start) {
			err = kerr.NotLeaderForPartition
		}
		p.leader = moved.leader
		p.start = moved.start
		return err
	})
	return next, err
}

func (r *topicReader) fetchOnce(ctx context.Context, partition int32, offset int64) (next int64, err error) {
	p := &r.partitions[partition]
	if offset >= p.to {
		return offset, nil
	}
	want := kmsg.NewFetchRequestTopicPartition()
	want.Partition = partition
	want.FetchOffset = offset
	want.PartitionMaxBytes = readBytes
	request := kmsg.NewPtrFetchRequest()
	request.IsolationLevel = 1 // read committed
	request.MinBytes = 1
	request.MaxWaitMillis = readWait
	request.Topics = []kmsg.FetchRequestTopic{{Topic: r.topic, TopicID: r.id, Partitions: []kmsg.FetchRequestTopicPartition{want}}}
	response, err := request.RequestWith(ctx, r.broker.client.Broker(int(p.leader)))
	if err != nil {
		return 0, err
	}
	if len(response.Topics) != 1 || len(response.Topics[0].Partitions) != 1 { // as when the client is throttled
		return 0, kerr.RequestTimedOut
	}
	raw := &response.Topics[0].Partitions[0]
	options := kgo.ProcessFetchPartitionOpts{Offset: offset, IsolationLevel: kgo.ReadCommitted(), Topic: r.topic, Partition: partition}
	result, next := kgo.ProcessFetchPartition(options, raw, kgo.DefaultDecompressor(), nil)
	switch {
	case result.Err != nil:
		return 0, result.Err
	case next <= offset:
		// A new leader is catching up, or storage is slow. Compaction cannot be the cause, because it keeps
		// the last batch of the range that it cleans, even if that batch is empty.
		return 0, fmt.Errorf("%v returned no records from offset %d, although it ends at %d; try again, or raise Config.OperationTimeout: %w",
			partitionID{r.topic, partition}, offset, p.to, kerr.OffsetNotAvailable)
	}
	p.fetched = append(p.fetched, slices.DeleteFunc(result.Records, func(record *kgo.Record) bool { return record.Offset >= p.to })...)
	return next, nil
}
