package kafka

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/settlemq/settle"
)

// This file moves records from the client into the partitions' buffers. The buffers are bounded,
// whatever the handlers do.

const (
	stockSize    = 512 << 10 // bytes; a partition with a smaller buffer needs records
	bufferBudget = 16 << 20  // bytes; see bufferLimit
	// pollPatience is how long a partition that needs records waits for the buffers of the others to
	// drain. That usually avoids pausing them, which discards the records that the client has read ahead.
	pollPatience = 100 * time.Millisecond
	// A new owner seeks past finished records if they are more than minSeek, and more than seekFetches
	// fetches would return. A seek interrupts the fetches of all partitions.
	minSeek     = 10_000
	seekFetches = 4
)

// fetchOptions are defaults that Config.ClientOptions can override.
var fetchOptions = []kgo.Opt{
	kgo.FetchIsolationLevel(kgo.ReadCommitted()),
	kgo.FetchMaxWait(250 * time.Millisecond), // a resumed or new partition waits for the running fetch
	kgo.FetchMaxBytes(16 << 20),
	kgo.MetadataMaxAge(30 * time.Second), // how soon new partitions are found
}

var errRecreated = errors.New("a topic was deleted and created again")

// poll is one call of PollFetches.
type poll struct {
	cancel context.CancelFunc
	done   chan struct{}                        // closed when its records are in the partitions, and its seeks are made
	seeks  map[string]map[int32]kgo.EpochOffset // only the fetching goroutine uses it
}

func (p *partition) stocked() bool { return p.buffered >= stockSize }

// runFetches polls the client until the session ends.
func (c *consumer) runFetches() {
	var reported time.Time
	for c.awaitDemand() {
		ctx, cancel := context.WithCancel(c.ctx)
		current := &poll{cancel: cancel, done: make(chan struct{})}
		c.mu.Lock()
		c.poll = current
		c.unlock()
		fetches := c.client.PollFetches(ctx)
		cancel()
		for _, fetch := range fetches {
			for _, t := range fetch.Topics {
				for i := range t.Partitions {
					c.mu.Lock()
					if err := c.accept(t.Topic, t.TopicID, &t.Partitions[i]); err != nil && time.Since(reported) > time.Minute {
						reported = time.Now()
						c.notify(settle.Notice{Kind: settle.NoticeReceiveFailed, Err: err})
					}
					c.unlock()
				}
			}
		}
		c.client.SetOffsets(current.seeks)
		close(current.done)
		signal(c.deliverable)
	}
	c.mu.Lock()
	defer c.unlock()
	c.lose(closedError(c.source.Name())) // unless the session has already ended
}

// bufferLimit returns the buffer size from which a partition is not fetched. The caller holds mu.
func (c *consumer) bufferLimit() int { return max(stockSize, bufferBudget/max(2, len(c.partitions))) }

// awaitDemand waits until each partition needs records or is paused, or until one has needed records for
// pollPatience. It returns false when the session has ended.
func (c *consumer) awaitDemand() bool {
	var patience <-chan time.Time
	for overdue := false; c.ctx.Err() == nil; {
		var needy, stocked bool
		c.mu.Lock()
		for _, p := range c.partitions {
			delayed := p.crowded(c.capacity()) // its buffer drains only as delays end, so the others do not wait for that
			if !p.paused && ((overdue || delayed) && p.buffered >= c.bufferLimit() || p.restoreBlocked()) {
				p.paused = true
				c.client.PauseFetchPartitions(map[string][]int32{p.topic: {p.number}})
			}
			needy = needy || !p.stocked() && !p.paused
			stocked = stocked || p.stocked() && !p.paused && !delayed
		}
		lost := c.lost != nil
		c.unlock()
		if lost || overdue || !stocked {
			return !lost
		}
		if needy && patience == nil {
			patience = time.After(pollPatience)
		}
		select {
		case <-c.hungry:
		case <-patience:
			overdue = true
		case <-c.ctx.Done():
		}
	}
	return false
}

// refill lets the client fetch p again. The caller holds mu.
func (c *consumer) refill(p *partition) {
	if p.paused {
		p.paused = false
		c.client.ResumeFetchPartitions(map[string][]int32{p.topic: {p.number}})
	}
	signal(c.hungry)
}

// finishPoll ends the running poll and waits for it. Its records and seeks for one assignment of a
// partition must not reach the next assignment.
func (c *consumer) finishPoll() {
	c.mu.Lock()
	current := c.poll
	c.unlock()
	if current != nil {
		current.cancel()
		<-current.done
	}
}

// accept adds the fetched records of one partition. It returns an error that the session survives. The
// caller holds mu.
func (c *consumer) accept(name string, topicID [16]byte, fetched *kgo.FetchPartition) error {
	p := c.byID[partitionID{name, fetched.Partition}]
	records := fetched.Records
	if p == nil || p.phase != phaseOwned || len(records) == 0 {
		return c.fetchError(name, p, fetched.Err)
	}
	p.resumeAt(records[0].Offset)
	switch {
	case topicID != p.id && topicID != [16]byte{}:
		c.lose(c.source.groupError(errRecreated))
		return nil
	case !p.verified && fetched.HighWatermark < p.mark:
		c.truncate(p, p.next)
	case p.skippedFrom > 0 && records[0].Offset >= p.skippedFrom && p.diverges(records[0]): // at an unknown offset
		c.truncate(p, p.skippedFrom)
		c.seek(p, p.next, -1)
		p.skippedFrom = 0
		return nil
	}
	p.verified = true
	p.skippedFrom = 0
	first := records[0].Offset
	if p.next < 0 {
		p.startAt(first)
	}
	if from, to := max(p.next, p.mark), min(fetched.LogStartOffset, first); from >= 0 && from < to {
		c.reportDeleted(p, from, int(to-from), true)
	}
	for len(records) > 0 {
		var deleted []int64
		if deleted, records = p.add(records); len(deleted) > 0 {
			c.reportDeleted(p, deleted[0], len(deleted), true)
		}
		if len(records) > 0 {
			c.truncate(p, records[0].Offset)
		}
	}
	if needed := p.nextNeeded(); needed-p.next > max(minSeek, seekFetches*(p.next-first)) {
		p.skippedFrom = p.next
		c.seek(p, needed, -1)
	}
	return c.fetchError(name, p, fetched.Err)
}

// seek makes the next fetch of p start at an offset. epoch is the leader epoch of the record before it, or -1.
// The fetching goroutine calls it, and holds mu.
func (c *consumer) seek(p *partition, offset int64, epoch int32) {
	if c.poll.seeks == nil {
		c.poll.seeks = make(map[string]map[int32]kgo.EpochOffset)
	}
	if c.poll.seeks[p.topic] == nil {
		c.poll.seeks[p.topic] = make(map[int32]kgo.EpochOffset)
	}
	c.poll.seeks[p.topic][p.number] = kgo.EpochOffset{Offset: offset, Epoch: epoch}
	p.next = offset
}

// fetchError processes the error of a fetch, which may be nil, and returns it if the session survives
// it. p may be nil. The caller holds mu.
func (c *consumer) fetchError(topic string, p *partition, err error) error {
	if err == nil || errors.Is(err, context.Canceled) || errors.Is(err, kgo.ErrClientClosed) {
		return nil
	}
	if loss, ok := errors.AsType[*kgo.ErrDataLoss](err); ok {
		if p != nil {
			c.truncate(p, loss.ResetTo)
			if p.next == loss.ResetTo { // the poll may have returned records from there on before this error
				c.seek(p, p.next, loss.ResetToEpoch)
			}
		}
		return nil
	}
	err = c.topicError(topic, err)
	if c.deniesCopies(topic, err) {
		c.client.PauseFetchTopics(topic) // the client would retry without backoff; the watcher resumes it
		return err
	}
	if endsSession(err) || errors.As(err, new(*kgo.ErrGroupSession)) {
		c.lose(err)
		return nil
	}
	if p != nil {
		err = fmt.Errorf("%w (%v)", err, p.partitionID)
	}
	return err
}

// truncate continues p from an offset at which the broker has lost records. The ledger would otherwise
// skip the new records that get their offsets. The caller holds mu.
func (c *consumer) truncate(p *partition, offset int64) {
	err := fmt.Errorf("kafka: the log of topic %q was truncated, so the broker has lost records and others may be repeated; "+
		"disable unclean leader election, and publish with acks=all", p.topic)
	for _, d := range p.truncate(offset) {
		d.entry = nil
		c.notify(settle.Notice{Kind: settle.NoticeLeaseLost, Delivery: &d.Delivery, Err: err})
	}
	if !p.stocked() {
		c.refill(p)
	}
	c.notify(settle.Notice{Kind: settle.NoticeWeakened, Err: err})
	c.reports = append(c.reports, func() {
		c.reg.Logger.Warn("log truncated: ledger discarded", "topic", p.topic, "partition", p.number, "offset", offset,
			"hint", "every record from this offset on is delivered as a first attempt")
	})
}
