package kafka

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/settlemq/settle/deadletter"
)

// This file erases the records of deleted dead letters. Kafka can only truncate a partition, so a record
// stays until every older one is redriven or deleted.

// truncation is the new start of a partition.
type truncation struct {
	offset int64
	reason string // why the records from offset on remain; empty at the end of the partition
}

// erase truncates each partition up to its oldest remaining dead letter, and reports the deleted records
// that are still readable. A failure does not fail the walk, whose dead letters are hidden already.
func (w *walk) erase(ctx context.Context) {
	starts, err := w.truncate(ctx)
	var readable int
	var reasons []string
	for _, at := range w.deleted {
		start, isTruncated := starts[at.partition]
		if isTruncated && at.offset < start.offset {
			continue
		}
		readable++
		if !isTruncated {
			start.reason = whyNotErased(w.topic, err)
		}
		if !slices.Contains(reasons, start.reason) {
			reasons = append(reasons, start.reason)
		}
	}
	const maxReasons = 3 // each partition can have its own
	if readable > 0 && w.query.OnReadable != nil {
		w.query.OnReadable(readable, strings.Join(reasons[:min(len(reasons), maxReasons)], "; "))
	}
}

// whyNotErased explains an error of truncate.
func whyNotErased(topic string, err error) string {
	switch {
	case errors.Is(err, kerr.TopicAuthorizationFailed):
		return fmt.Sprintf("the Delete permission on topic %q is missing; grant it, and repeat the deletion", topic)
	case errors.Is(err, kerr.PolicyViolation):
		return fmt.Sprintf("topic %q cannot be truncated; set its cleanup.policy to delete, and repeat the deletion", topic)
	}
	return fmt.Sprintf("topic %q was not truncated (%v); repeat the deletion", topic, err)
}

// truncate returns the start of each partition that it has truncated, or that needed no truncation. The
// error concerns the other partitions.
func (w *walk) truncate(ctx context.Context) (map[int32]truncation, error) {
	log, err := w.broker.openReader(ctx, w.Name(), w.topic, kmsg.ACLOperationDelete)
	if err != nil {
		return nil, err
	}
	if log.id != w.log.id {
		return nil, errRecreated
	}
	hidden, err := w.removals.hiddenIn(ctx, log)
	if err != nil {
		return nil, err
	}
	starts := make(map[int32]truncation)
	var failed error
	for i, p := range log.partitions {
		number := int32(i)
		start, err := w.findStart(ctx, log.clone(), number, hidden)
		if err == nil && start.offset > p.start {
			err = w.broker.deleteRecords(ctx, partitionID{w.topic, number}, start.offset)
		}
		if err == nil {
			starts[number] = start
		}
		failed = cmp.Or(failed, err)
	}
	return starts, failed
}

// findStart returns the first record of a partition that must stay. It reads the log, because the offsets of
// transaction markers and aborted records are never hidden.
//
// A live message stays even if Filter.AllowLive has hidden it, because other groups may not have read it.
// As in [deadletter.Guard], a topic that is named like a dead-letter queue has no live messages.
func (w *walk) findStart(ctx context.Context, log *topicReader, partition int32, hidden map[position]bool) (truncation, error) {
	mayBeLive := !deadletter.IsQueueName(w.topic)
	from, end := log.partitions[partition].from, log.partitions[partition].to
	for !mayBeLive && hidden[position{partition, from}] {
		from++
	}
	log.restrict(partition, from, end)
	for {
		r, err := log.next(ctx, false)
		if r == nil {
			return truncation{offset: end}, err
		}
		switch at := (position{partition, r.Offset}); {
		case mayBeLive && readLetter(r).Live:
			return truncation{r.Offset, fmt.Sprintf("message %v is live, so other groups may still need it", at)}, nil
		case !hidden[at]:
			return truncation{r.Offset, fmt.Sprintf("Kafka erases only the oldest records, and dead letter %v remains", at)}, nil
		}
	}
}

// deleteRecords erases the records of a partition below an offset.
func (b *Broker) deleteRecords(ctx context.Context, id partitionID, offset int64) error {
	var offsets kadm.Offsets
	offsets.AddOffset(id.topic, id.number, offset, -1)
	return b.redact(b.retry(ctx, func() error {
		results, err := kadm.NewClient(b.client).DeleteRecords(ctx, offsets)
		return cmp.Or(err, results.Error())
	}))
}
