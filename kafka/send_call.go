package kafka

import (
	"context"
	"slices"
	"sync"

	"github.com/twmb/franz-go/pkg/kgo"
)

// This file follows the records of one send through the library, which can outlast the send.

// sendCall collects the results of one send.
type sendCall struct {
	context.Context
	placement placement
	abandoned *abandonedRecords // of its producer

	mu       sync.Mutex // guards the fields below, and those of the slots
	slots    []sendSlot
	started  bool // the library will report each record that has no result yet
	returned bool
	// blocked has the partitions that have turned a record away. Later records must not overtake it.
	blocked map[partitionChoice]bool
}

// sendSlot is the context of one record, and holds its result.
type sendSlot struct {
	*sendCall
	partition partitionChoice
	answered  bool
	err       error
}

type sendSlotKey struct{}

func (s *sendSlot) Value(key any) any {
	if key == (sendSlotKey{}) {
		return s
	}
	return s.Context.Value(key)
}

// slotOf returns the slot of a record that a producer is sending, or nil.
func slotOf(r *kgo.Record) *sendSlot {
	slot, _ := r.Context.Value(sendSlotKey{}).(*sendSlot)
	return slot
}

// newSendCall gives each record a slot.
func newSendCall(ctx context.Context, abandoned *abandonedRecords, records []*kgo.Record) *sendCall {
	call := &sendCall{Context: ctx, abandoned: abandoned, slots: make([]sendSlot, len(records))}
	call.placement, _ = ctx.Value(placementKey{}).(placement)
	for i, r := range records {
		call.slots[i].sendCall = call
		call.slots[i].partition.topic = r.Topic
		r.Context = &call.slots[i]
	}
	return call
}

// start returns the records that the caller must pass to the library. It leaves out those of a topic whose
// abandoned records still wait for its metadata.
func (c *sendCall) start(records []*kgo.Record) []*kgo.Record {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.returned {
		return nil
	}
	c.started = true
	if !c.abandoned.exceedAllowance() {
		return records
	}
	return slices.DeleteFunc(slices.Clone(records), func(r *kgo.Record) bool {
		return slotOf(r).failIfBlocked(partitionChoice{topic: r.Topic})
	})
}

// assign records the partition of a record, and reports whether the library may buffer it there.
func (s *sendSlot) assign(to partitionChoice) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.returned || s.failIfBlocked(to) {
		return false
	}
	s.partition = to
	return true
}

// failIfBlocked sets the result of a record whose partition is blocked. The caller holds mu.
func (s *sendSlot) failIfBlocked(to partitionChoice) bool {
	if !s.blocked[to] && !s.abandoned.block(to) {
		return false
	}
	if s.blocked == nil {
		s.blocked = make(map[partitionChoice]bool)
	}
	s.blocked[to] = true
	s.answered = true
	s.err = blockedError{to}
	return true
}

// answer stores the library's result, unless the record was blocked.
func (s *sendSlot) answer(err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.answered {
		return
	}
	s.answered = true
	s.err = err
	if s.returned {
		s.abandoned.remove(s.partition)
	}
}

// finish sets errs, with the result of fallback for each record that has none. Those that the library
// holds are abandoned from now on.
func (c *sendCall) finish(errs []error, fallback func() error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.returned = true
	for i, slot := range c.slots {
		if slot.answered {
			errs[i] = slot.err
			continue
		}
		errs[i] = fallback()
		if c.started {
			c.abandoned.add(slot.partition)
		}
	}
}
