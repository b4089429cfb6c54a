package kafka

import (
	"context"
	"math"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/backend"
)

// This file counts crashes for Options.MaxCrashes.
//
// A record can kill the process before any commit mentions it. So an owner commits its ledger as unclean
// from before its first delivery until it gives the partition up. An owner that inherits an unclean
// ledger counts one crash for every record that may have been running. It commits these records as
// suspects some time before they start, so that their handlers rarely wait for a commit.

const (
	// lookAhead is how many records of a recovering partition get their entries before they are needed.
	lookAhead = 64
	// dueSlack is how far in the future a record can be due although it was running, or was deferred.
	dueSlack = 5 * time.Second
)

// crashState is the part of a partition that only Options.MaxCrashes uses.
type crashState struct {
	guarded bool // handlers may run, so commits must anticipate a crash
	// The previous owner may have started the next recoveryLeft records, if they are below recoveryEnd.
	recoveryLeft int
	recoveryEnd  int64
}

func (p *partition) recovering() bool { return p.recoveryLeft > 0 && p.mark < p.recoveryEnd }

// interrupted returns the state of a record whose previous owner may have crashed.
func (p progress) interrupted() progress {
	if p.due <= time.Now().Add(dueSlack).UnixMilli() {
		p.crashes = max(p.crashes, 1)
	}
	return p
}

// anticipated returns the crash count that a guarded partition commits for a record.
func anticipated(crashes int32) int32 {
	if crashes == 1 {
		return backend.SuspectCrashes
	}
	return crashes
}

// anticipateCrash turns l into what the next owner must find if this is the last commit.
func (p *partition) anticipateCrash(l *ledger) {
	l.unclean = p.guarded || p.recovering()
	for i, state := range l.unfinished {
		if p.guarded {
			l.unfinished[i].crashes = anticipated(state.crashes)
		} else if state.crashes == 1 {
			l.unclean = true
		}
	}
}

// admitAhead keeps lookAhead entries ready while p recovers.
func (p *partition) admitAhead(capacity int) {
	for p.recovering() && p.counts[entryReady] < lookAhead {
		e, _ := p.admit(capacity)
		if e == nil {
			return
		}
		p.schedule(e)
	}
}

func (p *partition) setCrashes(e *entry, crashes int32) {
	if e.crashes == crashes {
		return
	}
	if anticipated(e.crashes) != anticipated(crashes) {
		p.changes++
		e.countedAt = p.changes
	}
	e.crashes = crashes
	p.resize(e)
}

// endsAfterCrash returns the end offsets of the topics that have an unclean ledger, as far as their
// leaders are available.
func (c *consumer) endsAfterCrash(commits map[partitionID]kmsg.OffsetFetchResponseGroupTopicPartition) kadm.ListedOffsets {
	var topics []string
	for id, commit := range commits {
		if c.reg.MaxCrashes == 0 || commit.Metadata == nil || slices.Contains(topics, id.topic) {
			continue
		}
		if l, _ := decodeLedger(commit.Offset, *commit.Metadata); l.unclean {
			topics = append(topics, id.topic)
		}
	}
	if len(topics) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(c.ctx, c.lookupTimeout())
	defer cancel()
	ends, _ := kadm.NewClient(c.source.Broker.client).ListEndOffsets(ctx, topics...)
	return ends
}

// startGuard sets the crash counts of a new partition. Without MaxCrashes, it discards them. The caller
// holds mu.
func (c *consumer) startGuard(p *partition, unclean bool, ends kadm.ListedOffsets) {
	if c.reg.MaxCrashes == 0 {
		for e := p.first; e != nil; e = e.next {
			p.setCrashes(e, 0)
		}
		return
	}
	p.guarded = true
	p.changes++
	if !unclean {
		return
	}
	for e := p.first; e != nil; e = e.next {
		p.setCrashes(e, e.interrupted().crashes)
	}
	const undelivered = 800 // a ledger of records that were blocked or not due
	p.recoveryLeft = min(c.maxUncommitted, math.MaxInt-undelivered) + undelivered
	p.recoveryEnd = math.MaxInt64
	if end, ok := ends.Lookup(p.topic, p.number); ok && end.Err == nil {
		p.recoveryEnd = end.Offset
	}
}

// endGuard prepares the last commit of the partitions that this process gives up while it is alive.
func (c *consumer) endGuard(givesUp func(*partition) bool) {
	c.mu.Lock()
	defer c.unlock()
	for _, p := range c.partitions {
		if !p.guarded || !givesUp(p) {
			continue
		}
		p.guarded = false
		p.changes++
		for e := p.first; e != nil; e = e.next {
			if e.delivery != nil {
				p.setCrashes(e, min(e.crashes, e.delivery.crashes))
			}
		}
	}
}

// storeCrashes implements settle.Traits.StoreCrashes.
func (c *consumer) storeCrashes(ctx context.Context, of *settle.Delivery, n int) error {
	d, _ := of.Native.(*delivery)
	c.mu.Lock()
	err := c.checkOwner(d)
	if err == nil && (d.withdrawn || !d.partition.guarded) {
		err = errRevoked
	}
	if err != nil {
		c.unlock()
		return err
	}
	d.marked = true
	d.partition.setCrashes(d.entry, int32(n))
	changes := d.entry.countedAt
	c.unlock()
	return c.awaitCommit(ctx, d.partition, changes)
}

// commitSuspects waits until the verdicts of suspects are committed. The next suspect starts when Settle
// returns, and its crash must not count against these or duplicate their dead letters.
func (c *consumer) commitSuspects(ctx context.Context, batch []settle.Settlement) {
	pending := make(map[*partition]uint64)
	c.mu.Lock()
	for _, s := range batch {
		d, _ := s.Delivery.Native.(*delivery)
		if d != nil && d.owner == c && d.crashes >= backend.SuspectCrashes && (d.marked || s.Verdict.Action == settle.ActionDeadLetter) {
			pending[d.partition] = d.partition.changes
		}
	}
	c.unlock()
	for p, changes := range pending {
		_ = c.awaitCommit(ctx, p, changes) // the verdict is applied either way, and the fence ends a long outage
	}
}
