package kafka

import (
	"cmp"
	"context"
	"slices"

	"github.com/settlemq/settle/internal/util/panics"
)

// This file reports assignments and revocations to the log and to the application.

// Assignment is a partition that a consumer gains or gives up; see [Subscription].OnAssigned. Its topic
// can also be the subscription's RetryTopic or RedriveTopic.
type Assignment struct {
	Topic     string
	Partition int32
	// Offset is the committed offset, which is that of the oldest unfinished record. Without a commit,
	// it is where the consumer starts, or -1 if the partition's leader is unavailable.
	Offset int64
	// Lost reports that the session was lost or the last commit failed. Another consumer may already own
	// the partition, and may repeat handled records. It is false in OnAssigned.
	Lost bool
}

// announceAssigned reports the partitions that were added since its last call.
func (c *consumer) announceAssigned() {
	c.callbackTurn <- struct{}{}
	defer func() { <-c.callbackTurn }()
	var added []Assignment
	c.mu.Lock()
	for _, p := range c.partitions {
		if c.announced[p.partitionID] == nil {
			added = append(added, Assignment{Topic: p.topic, Partition: p.number, Offset: p.committed})
			attrs := []any{"topic", p.topic, "partition", p.number, "offset", p.committed, "unfinished", p.counts[entryMissing], "next_offset", p.mark}
			c.reports = append(c.reports, func() { c.reg.Logger.Info("partition assigned", attrs...) })
		}
		c.announced[p.partitionID] = p
	}
	c.unlock()
	ctx, cancel := context.WithTimeout(c.ctx, c.source.rebalanceTimeout()*2/3)
	defer cancel()
	c.runCallback(ctx, "Subscription.OnAssigned", c.source.OnAssigned, added)
}

// announceRevoked reports the partitions that were dropped since its last call. commitErr is the result
// of their last commit.
func (c *consumer) announceRevoked(ctx context.Context, commitErr error) {
	c.callbackTurn <- struct{}{}
	defer func() { <-c.callbackTurn }()
	var dropped []Assignment
	c.mu.Lock()
	lost := commitErr != nil || c.lost != nil && c.lost != errSessionClosed
	for id, p := range c.announced {
		if c.byID[id] == nil {
			delete(c.announced, id)
			dropped = append(dropped, Assignment{Topic: p.topic, Partition: p.number, Offset: p.committed, Lost: lost})
		}
	}
	c.unlock()
	for _, a := range dropped {
		c.reg.Logger.Info("partition revoked", "topic", a.Topic, "partition", a.Partition, "offset", a.Offset, "lost", a.Lost)
	}
	c.runCallback(ctx, "Subscription.OnRevoked", c.source.OnRevoked, dropped)
}

// announceClose is announceRevoked for Close. It waits for a running callback only until ctx ends.
func (c *consumer) announceClose(ctx context.Context, commitErr error) {
	stop := context.AfterFunc(ctx, c.cancel)
	defer stop()
	c.announceRevoked(ctx, commitErr)
}

func (c *consumer) runCallback(ctx context.Context, name string, callback func(context.Context, []Assignment), partitions []Assignment) {
	if callback == nil || len(partitions) == 0 {
		return
	}
	slices.SortFunc(partitions, func(a, b Assignment) int {
		return cmp.Or(cmp.Compare(a.Topic, b.Topic), cmp.Compare(a.Partition, b.Partition))
	})
	_, err := panics.Await(ctx, name, func() (struct{}, error) {
		callback(ctx, partitions)
		return struct{}{}, nil
	})
	if err != nil {
		c.reg.Logger.Error("rebalance callback failed", "error", err, "hint", "the consumer continues without waiting for it")
	}
}
