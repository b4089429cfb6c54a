package kafka

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/backend"
)

// ageTimeout limits the search for the oldest due record, so that slow storage costs only the age.
const ageTimeout = time.Second

// detailedDepth divides the backlog by the due times in the ledgers, for [backend.ReadDepth].
func (s *Subscription) detailedDepth(ctx context.Context, details *backend.DepthDetails) (settle.Depth, error) {
	partitions, err := s.readPartitions(ctx)
	if err != nil {
		return settle.Depth{}, err
	}
	members, err := s.readMembers(ctx)
	if err != nil {
		return settle.Depth{}, err
	}
	members = slices.DeleteFunc(members, func(m groupMember) bool {
		return !slices.ContainsFunc(m.allTopics(), s.hasSource) && len(m.topics) > 0 // a rebalance hides them
	})
	now := time.Now()
	split := backlogSplit{oldest: now, next: make(map[string]map[int32]int64)}
	for _, p := range partitions {
		split.add(s, p, now)
	}
	details.Consumers = new(len(members))
	details.UnknownGroup = len(members) == 0 && !slices.ContainsFunc(partitions, (*storedPartition).hasPosition)
	details.Retrying = &split.retrying
	d := settle.Depth{Ready: &split.ready, Delayed: &split.delayed}
	if len(members) == 0 || split.ready == 0 {
		d.InWork = new(0)
	}
	if split.readTimestamps(ctx, s) == nil { // it needs the Read permission, unlike the counts
		d.Age = new(now.Sub(split.oldest))
	}
	return d, nil
}

// backlogSplit counts the unfinished records of a group by state.
type backlogSplit struct {
	ready, delayed, retrying int
	oldest                   time.Time                  // the earliest due time so far
	next                     map[string]map[int32]int64 // each partition's first offset that was never delayed
}

func (b *backlogSplit) add(s *Subscription, p *storedPartition, now time.Time) {
	next := max(p.ledger.mark, p.start)
	delayed := 0
	for _, r := range p.waiting() {
		switch {
		case r.Due.After(now):
			delayed++
			b.retrying += min(r.Attempts, 1)
		case !r.Due.IsZero():
			b.dueAt(r.Due)
		case delayed > 0 && s.ordered(): // it probably waits for a delayed record with its key
			delayed++
		case r.Attempts+r.Snoozes == 0:
			next = min(next, r.Offset)
		}
	}
	if delayed > 0 && s.OrderByPartition {
		b.delayed += int(p.backlog())
		return
	}
	b.delayed += delayed
	b.ready += int(p.backlog()) - delayed
	if next < p.end {
		if b.next[p.topic] == nil {
			b.next[p.topic] = make(map[int32]int64)
		}
		b.next[p.topic][p.number] = next
	}
}

func (b *backlogSplit) dueAt(due time.Time) {
	if due.Before(b.oldest) {
		b.oldest = due
	}
}

// readTimestamps fetches the record at each offset of b.next, and includes its due time in b.oldest.
func (b *backlogSplit) readTimestamps(ctx context.Context, s *Subscription) error {
	ctx, cancel := context.WithTimeout(ctx, ageTimeout)
	defer cancel()
	for topic, offsets := range b.next {
		log, err := s.Broker.openReader(ctx, s.Name(), topic, kmsg.ACLOperationRead)
		if err != nil {
			return err
		}
		for partition, offset := range offsets {
			reader := log.clone()
			reader.restrict(partition, offset, offset+readWindow) // the first may be a transaction marker
			record, err := reader.next(ctx, false)
			if err != nil {
				return err
			}
			if record != nil && record.Timestamp.UnixMilli() > 0 {
				b.dueAt(time.UnixMilli(max(record.Timestamp.UnixMilli(), headerNumber(record, HeaderDue, maxDelay))))
			}
		}
	}
	return nil
}

// allTopics returns the topics that the member subscribes to, by name or by pattern.
func (m groupMember) allTopics() []string {
	return slices.AppendSeq(slices.Clone(m.topics), maps.Keys(m.assigned))
}
