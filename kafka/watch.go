package kafka

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/hook"
	"github.com/settlemq/settle/internal/util/outage"
)

// This file warns of records that retention can delete while they wait, and reports those that it has
// deleted. It also notices a deleted topic, about which the client library is silent.

// expiresBy reports whether retention.ms lets the broker delete a record before it is due.
func (t *topicInfo) expiresBy(written time.Time, due int64) bool {
	return t.retention >= 0 && written.UnixMilli() >= 0 && due-written.UnixMilli() >= t.retention
}

// warnOfDeletion warns, once per topic and session, if the broker may delete a record during its delay, and
// no renewal prevents that. The caller holds mu.
func (c *consumer) warnOfDeletion(name string, written time.Time, due int64, delay time.Duration) {
	t := c.topics[name]
	long := delay >= cmp.Or(c.source.LongDelay, defaultLongDelay)
	var cause, fix string
	switch {
	case t.warned || delay <= 0:
		return
	case t.expiresBy(written, due) && c.source.RetryTopic == "":
		cause = fmt.Sprintf("retention.ms (%d)", t.retention)
		fix = "raise it"
	case long && t.sizeLimited:
		cause = "retention.bytes"
		fix = "remove that limit"
	case long && t.compacted:
		cause = "compaction"
		fix = "raise min.compaction.lag.ms"
	default:
		return
	}
	if c.source.RetryTopic == "" && !c.source.ordered() {
		fix += ", set Subscription.RetryTopic"
	}
	t.warned = true
	c.notify(settle.Notice{Kind: settle.NoticeWeakened, Delay: delay, Err: fmt.Errorf(
		"kafka: %s of topic %q can delete a waiting record before it is due; %s, or use shorter delays", cause, name, fix)})
}

var topicsTask = outage.Task{Name: "checking the topics", Effect: "deleted topics and records are not reported"}

// runWatcher checks the topics and ledgers after each assignment, and three times per session timeout.
func (c *consumer) runWatcher() {
	interval := c.source.sessionTimeout() / 3
	var transactions transactionWatch
	var topics outage.Check
	for {
		select {
		case <-c.assigned:
		case <-time.After(interval):
		case <-c.ctx.Done():
			return
		}
		var errs []error
		for name, t := range c.topics {
			errs = append(errs, c.checkTopic(name, t))
			c.client.ResumeFetchTopics(name) // after a denied fetch
		}
		topics.Record(c.ctx, c.reg.Logger, topicsTask, errors.Join(errs...))
		c.checkLedgers(interval)
		transactions.check(c, interval)
	}
}

// checkLedgers reports the partitions that have had no space for their next record for some time.
func (c *consumer) checkLedgers(patience time.Duration) {
	c.mu.Lock()
	defer c.unlock()
	for _, p := range c.partitions {
		switch {
		case p.first == nil || p.fullMark != p.mark || time.Since(p.fullSince) < patience || c.stopped:
		case p.serial:
			c.reportFull(p, "is paused because OrderByPartition waits for the record at its committed offset; fix its failure, or dead-letter it")
		case p.memoryFull():
			c.reportFull(p, memoryFullReason)
		case !p.crowded(c.capacity()) && p.missing == nil:
			c.reportFull(p, "is paused because its ledger is full of unfinished records; look for a handler that hangs, or for rejected dead letters")
		}
	}
}

// checkTopic ends the session if the topic was deleted, and reports unfinished records that are no longer
// in its log. It returns the error of a failed request.
func (c *consumer) checkTopic(name string, t *topicInfo) error {
	b := c.source.Broker
	ctx, cancel := context.WithTimeout(c.ctx, b.config.OperationTimeout)
	defer cancel()
	metadata, err := b.describeTopic(ctx, c.source.Name(), hook.SettingTopic, name)
	var starts kadm.ListedOffsets
	var startsErr error
	if err == nil {
		starts, startsErr = listed(kadm.NewClient(b.client).ListStartOffsets(ctx, name))
	}
	c.mu.Lock()
	defer c.unlock()
	if config, ok := errors.AsType[*settle.ConfigError](err); ok && config.Setting == hook.SettingTopic && !c.deniesCopies(name, err) {
		c.lose(err)
	} else if err == nil && metadata.TopicID != t.id {
		c.lose(c.source.groupError(errRecreated))
	}
	for number, start := range starts[name] {
		p := c.byID[partitionID{name, number}]
		if p == nil || start.Err != nil || c.lost != nil {
			continue
		}
		if p.next < 0 { // startOffsets failed
			p.startAt(start.Offset)
		}
		if deleted := p.dropMissing(start.Offset, nil); len(deleted) > 0 {
			c.reportDeleted(p, deleted[0], len(deleted), true)
			signal(c.deliverable)
		}
		if from, count := p.skipDeleted(start.Offset); count > 0 { // no fetch reveals this until a new record arrives
			c.reportDeleted(p, from, count, true)
		}
		var held []int64
		for e := p.first; e != nil && e.offset < start.Offset; e = e.next {
			if e.offset >= p.deletedEnd {
				held = append(held, e.offset)
			}
		}
		if len(held) > 0 {
			p.deletedEnd = held[len(held)-1] + 1
			c.reportDeleted(p, held[0], len(held), false)
		}
	}
	return cmp.Or(err, startsErr)
}

// reportDeleted reports unfinished records that the broker has deleted, from an offset on. lost is false
// if this session still has them in memory. The caller holds mu.
func (c *consumer) reportDeleted(p *partition, offset int64, count int, lost bool) {
	const fix = "raise the topic's retention, consume its backlog sooner, or use shorter delays"
	attrs := []any{"topic", p.topic, "partition", p.number, "offset", offset, "count", count, "hint", fix}
	result := "they are lost"
	switch {
	case lost:
	case c.source.RetryTopic == "" && c.reg.DeadLetter == "":
		result = "they are lost if this consumer stops before it has handled them"
	default:
		result = "they are lost if this consumer crashes before it has handled or copied them"
	}
	c.reports = append(c.reports, func() {
		if lost {
			c.reg.Logger.Error("unfinished records lost: the broker deleted them", attrs...)
		} else {
			c.reg.Logger.Warn("unfinished records exist only in memory: the broker deleted them", attrs...)
		}
	})
	c.notify(settle.Notice{Kind: settle.NoticeWeakened, Count: count, Err: fmt.Errorf(
		"kafka: the broker deleted unfinished records of topic %q, so %s; %s", p.topic, result, fix)})
}
