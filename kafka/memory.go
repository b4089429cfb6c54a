package kafka

import (
	"bytes"
	"slices"

	"github.com/twmb/franz-go/pkg/kgo"
)

// This file applies Subscription.MaxWaitingBytes. Records that cannot move to RetryTopic, such as those in
// the ledger of a newly assigned partition, can exceed it.

// recordOverhead is the approximate memory of a fetched record, without its contents.
const recordOverhead = 200

const memoryFullReason = "is paused because its waiting records have reached Subscription.MaxWaitingBytes; raise it, or use shorter delays"

// waitingMemory counts the bytes of a session's waiting records. consumer.mu guards it.
type waitingMemory struct {
	limit, used int
	partitions  int
	retryTopic  string
}

func (m *waitingMemory) share() int { return max(1, m.limit/max(1, m.partitions)) }

// memoryFull reports whether p must not take more records. A partition below its share always may, so
// the failures of one partition do not pause another. So may one that overflows into the retry topic.
func (p *partition) memoryFull() bool {
	overflows := p.memory.retryTopic != "" && p.memory.retryTopic != p.topic
	return !overflows && p.memory.used >= p.memory.limit && p.held >= p.memory.share()
}

// memoryCrowded reports whether keeping r in p would exceed half of both the limit and the share of p.
func (p *partition) memoryCrowded(r *kgo.Record) bool {
	size := recordSize(r)
	return p.memory.used+size > p.memory.limit/2 && p.held+size > p.memory.share()/2
}

// restoreBlocked reports whether p has no memory for the rest of the ledger that it took over.
func (p *partition) restoreBlocked() bool { return p.missing != nil && p.memoryFull() }

func (p *partition) hold(size int) {
	p.held += size
	p.memory.used += size
}

// detach replaces the record of e by a copy, which counts as waiting until e is finished. A fetched
// record keeps its whole fetch response in memory.
func (p *partition) detach(e *entry) {
	if e.held > 0 {
		return
	}
	r := *e.record
	r.Key = bytes.Clone(r.Key)
	r.Value = bytes.Clone(r.Value)
	r.Headers = slices.Clone(r.Headers)
	for i, h := range r.Headers {
		r.Headers[i] = kgo.RecordHeader{Key: string([]byte(h.Key)), Value: bytes.Clone(h.Value)}
	}
	e.record = &r
	e.held = recordSize(&r)
	p.hold(e.held)
}

func recordSize(r *kgo.Record) int {
	n := recordOverhead + len(r.Key) + len(r.Value)
	for i := range r.Headers {
		n += len(r.Headers[i].Key) + len(r.Headers[i].Value)
	}
	return n
}
