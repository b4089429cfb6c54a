package kafka

import (
	"context"
	"math"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/twmb/franz-go/pkg/kgo"
)

// This file bounds the abandoned records, which the library still holds although their calls have
// returned. It cannot drop a record that the broker may have stored, or any behind it, so they pile up
// while a partition is unavailable.
//
// The library's own limit is shared by all partitions, and is therefore lifted. Above an allowance, a
// partition that has abandoned records accepts no others. Those wait in their calls instead.

const (
	// unlimitedBuffer replaces the default of kgo.MaxBufferedRecords. The records of a running call are in
	// memory with or without a limit.
	unlimitedBuffer = math.MaxInt32
	// abandonedAllowance keeps occasional cancellations from delaying a healthy partition.
	abandonedAllowance = 1000
)

// allowanceOf returns how many abandoned records a client may hold before any partition is blocked. A
// buffer that Config.ClientOptions limits has no capacity to spare.
func allowanceOf(client *kgo.Client) int64 {
	if client.OptValue(kgo.MaxBufferedRecords) != int64(unlimitedBuffer) || client.OptValue(kgo.MaxBufferedBytes) != int64(0) {
		return 0
	}
	return abandonedAllowance
}

// partitionChoice is a partition as a partitioner sees it: an index among some candidates. The index is
// not always the partition's number, because a record without a key skips those that have no leader.
// Only topic is set while a record waits for the topic's metadata.
type partitionChoice struct {
	topic             string
	index, candidates int
}

// blockedError is the result of a record that was not sent, because its partition is blocked.
type blockedError struct{ partitionChoice }

func (blockedError) Error() string { return "earlier records of the partition are still unconfirmed" }

// abandonedRecords counts the abandoned records of a producer. It is safe for concurrent use.
type abandonedRecords struct {
	allowance int64
	total     atomic.Int64

	mu      sync.Mutex // guards the fields below
	counts  map[partitionChoice]int
	drained chan struct{} // closed when a count reaches zero; nil if no call waits
}

func (a *abandonedRecords) add(at partitionChoice) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.counts == nil {
		a.counts = make(map[partitionChoice]int)
	}
	a.counts[at]++
	a.total.Add(1)
}

func (a *abandonedRecords) remove(at partitionChoice) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.total.Add(-1)
	a.counts[at]--
	if a.counts[at] > 0 {
		return
	}
	delete(a.counts, at)
	if a.drained != nil {
		close(a.drained)
		a.drained = nil
	}
}

func (a *abandonedRecords) exceedAllowance() bool { return a != nil && a.total.Load() > a.allowance }

// block reports whether a partition accepts no records at present.
func (a *abandonedRecords) block(at partitionChoice) bool {
	if !a.exceedAllowance() {
		return false
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.counts[at] > 0
}

// awaitAny returns when one of the partitions accepts records again, or when ctx ends.
func (a *abandonedRecords) awaitAny(ctx context.Context, partitions []partitionChoice) {
	for {
		drained := a.nextDrain()
		if slices.ContainsFunc(partitions, func(at partitionChoice) bool { return !a.block(at) }) {
			return
		}
		select {
		case <-drained:
		case <-ctx.Done():
			return
		}
	}
}

// nextDrain returns a channel that is closed when the last abandoned record of any partition is removed.
func (a *abandonedRecords) nextDrain() <-chan struct{} {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.drained == nil {
		a.drained = make(chan struct{})
	}
	return a.drained
}
