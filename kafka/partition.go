package kafka

import (
	"container/heap"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// partitionID names a partition.
type partitionID struct {
	topic  string
	number int32
}

func (id partitionID) String() string {
	return fmt.Sprintf("partition %d of topic %q", id.number, id.topic)
}

// partition is the state of one assigned partition: its fetched records, and an entry for each
// unfinished record below the mark. It lives from assignment to revocation; a partition that returns
// gets a new one. It does no I/O, and consumer.mu guards it.
type partition struct {
	partitionID
	*topicInfo
	idPrefix string // of the records that have no ID

	mark  int64 // each record below it is finished or has an entry; -1 while the start is unknown
	epoch int32 // the leader epoch of the last record below mark, or -1
	next  int64 // the lowest offset that was not fetched

	skippedFrom int64 // the value of next before a seek that no record has followed yet, or 0
	// lostFrom and lostEnd are the offsets that skipDeleted has passed since the last fetched record.
	// lostEnd is 0 if there are none.
	lostFrom, lostEnd int64

	buffer   []*kgo.Record // fetched records from mark on
	buffered int           // their approximate size in bytes

	first, last *entry // by offset
	missing     *entry // the first entry whose record was not fetched yet; all later ones are missing too
	unused      *entry // finished entries, for reuse
	counts      [entryStates]int
	reserved    int // characters of the ledger that the entries may need
	held        int // bytes of the detached records
	memory      *waitingMemory

	ready   []*entry
	unsaved []*entry
	timers  dueHeap
	keys    map[string]*entry // the newest entry of each key; nil if records are not ordered
	serial  bool              // OrderByPartition: all records count as having the same key

	changes, saved uint64 // the partition needs a commit while these differ
	uncommitted    int    // settled deliveries that no commit covers
	committed      int64  // the offset of the latest commit, or where the partition started

	refreshed time.Time // when the latest commit with snapshot.refresh was sent

	crashState

	phase        partitionPhase
	verified     bool      // the mark was compared with the end of the log
	paused       bool      // the client does not fetch it
	fullMark     int64     // the mark at which the ledger was last full; 0 if it never was
	fullSince    time.Time // when it became full at that mark
	reportedFull time.Time // when a full ledger was last reported
	deletedEnd   int64     // deleted records below this offset were reported
}

// partitionPhase is how far the revocation of a partition has come.
type partitionPhase uint8

const (
	phaseOwned    partitionPhase = iota
	phaseRevoking                // running handlers may finish
	phaseExpired                 // running handlers were cancelled
)

// entry is one unfinished record of a partition.
type entry struct {
	progress
	state      entryState
	size       int         // its part of partition.reserved
	record     *kgo.Record // nil while it is missing
	held       int         // its part of partition.held; 0 while record shares memory with a fetch
	delivery   *delivery   // while it is running or stalled
	prev, next *entry
	nextOfKey  *entry
	countedAt  uint64 // partition.changes when its crash count last changed
}

// entryState is the reason why an entry is unfinished.
type entryState uint8

const (
	entryRemoved entryState = iota // it is no longer in the partition; queues skip it
	entryMissing                   // it is known only from the ledger
	entryBlocked                   // an earlier record with its key is unfinished
	entryUnsaved                   // its new counts must be committed before it is redelivered
	entryWaiting                   // it is not due yet
	entryReady
	entryRunning // the runtime has its delivery
	entryStalled // the runtime has its delivery, and the last settlement failed
	entryStray   // it is a copy for another subscription of the group
	entryMoving  // moveWaiting is publishing its copy
	entryStates
)

// newPartition returns a partition that resumes from l. Fetching must start at l.offset().
func newPartition(id partitionID, t *topicInfo, l ledger, orderByKey bool) *partition {
	p := &partition{partitionID: id, topicInfo: t, mark: l.mark, epoch: l.epoch, next: l.offset(), committed: l.offset()}
	p.memory = &waitingMemory{limit: math.MaxInt, partitions: 1}
	p.idPrefix = t.recordIDPrefix(id)
	if orderByKey {
		p.keys = make(map[string]*entry)
	}
	for _, unfinished := range l.unfinished {
		p.setState(p.link(unfinished), entryMissing)
	}
	p.missing = p.first
	return p
}

// ledger returns the state to commit.
func (p *partition) ledger() ledger {
	l := ledger{mark: p.mark, epoch: p.epoch}
	for e := p.first; e != nil; e = e.next {
		l.unfinished = append(l.unfinished, e.progress)
	}
	p.anticipateCrash(&l)
	return l
}

func (p *partition) setState(e *entry, s entryState) {
	p.counts[e.state]--
	p.counts[s]++
	e.state = s
}

// link appends an entry.
func (p *partition) link(unfinished progress) *entry {
	e := p.unused
	if e == nil {
		e = new(entry)
	}
	p.unused = e.next
	e.next = nil
	e.progress = unfinished
	e.prev = p.last
	if p.last == nil {
		p.first = e
	} else {
		p.last.next = e
	}
	p.last = e
	p.resize(e)
	return e
}

// unlink removes an entry.
func (p *partition) unlink(e *entry) {
	if e.prev == nil {
		p.first = e.next
	} else {
		e.prev.next = e.next
	}
	if e.next == nil {
		p.last = e.prev
	} else {
		e.next.prev = e.prev
		p.resize(e.next)
	}
	p.reserved -= e.size
	p.hold(-e.held)
	p.changes++
	p.setState(e, entryRemoved)
	*e = entry{}
}

// resize updates the space that is reserved for e, after a change of its counts or its predecessor.
func (p *partition) resize(e *entry) {
	p.reserved -= e.size
	e.size = e.sizeAfter(e.prev)
	p.reserved += e.size
}

func (p progress) sizeAfter(previous *entry) int {
	if previous == nil {
		return p.reservedSize(p.offset - 1)
	}
	return p.reservedSize(previous.offset)
}

// add takes fetched records. It skips those that the ledger marks as finished. It returns the offsets
// of entries whose records are no longer in the log. If it meets a record that replaces an earlier
// one at the same offset, it returns that record and the later ones; call truncate, then add again.
func (p *partition) add(records []*kgo.Record) (deleted []int64, diverged []*kgo.Record) {
	for i, r := range records {
		if p.diverges(r) {
			return deleted, records[i:]
		}
		p.next = r.Offset + 1
		if p.missing != nil {
			deleted = p.dropMissing(r.Offset, deleted)
		}
		if r.Offset >= p.mark {
			p.buffer = append(slices.Grow(p.buffer, len(records)-i), r)
			p.buffered += recordSize(r)
		} else if e := p.missing; e != nil && e.offset == r.Offset {
			p.missing = e.next
			e.record = r
			p.detach(e)
			if p.enterKey(e) {
				p.schedule(e)
			}
		}
	}
	return deleted, nil
}

// diverges reports whether r has replaced a record that was fetched, or that the ledger covers.
func (p *partition) diverges(r *kgo.Record) bool {
	return r.Offset < p.next || r.Offset < p.mark && p.epoch >= 0 && r.LeaderEpoch > p.epoch
}

// nextNeeded returns the offset up to which a restored ledger lets the fetch skip. The last record below
// the mark is needed for its epoch.
func (p *partition) nextNeeded() int64 {
	if p.missing != nil {
		return p.missing.offset
	}
	return p.mark - 1
}

// dropMissing removes the missing entries below an offset, and appends their offsets to deleted.
func (p *partition) dropMissing(below int64, deleted []int64) []int64 {
	for e := p.missing; e != nil && e.offset < below; e = p.missing {
		deleted = append(deleted, e.offset)
		p.missing = e.next
		p.unlink(e)
	}
	return deleted
}

// skipDeleted advances the mark to the start of the log, if the broker has deleted records that were
// not fetched. It returns their first offset and their number. It waits for the buffer to drain.
func (p *partition) skipDeleted(start int64) (from int64, count int) {
	from = max(p.next, p.mark)
	if from >= start || len(p.buffer) > 0 || p.phase != phaseOwned {
		return 0, 0
	}
	if p.lostEnd == 0 {
		p.lostFrom = p.mark
	}
	p.lostEnd = start
	p.mark = start
	p.next = start
	p.epoch = -1
	p.changes++
	return from, int(start - from)
}

// resumeAt prepares for a fetch that starts at an offset. It undoes skipDeleted if the client had read
// those records just before their deletion.
func (p *partition) resumeAt(offset int64) {
	if offset < p.lostEnd {
		p.mark = min(p.mark, p.lostFrom)
		p.next = min(p.next, offset)
		p.changes++
	}
	p.lostEnd = 0
}

// truncate forgets everything from an offset on, because the log has lost those records and reuses
// their offsets. It returns the deliveries that were in flight among them.
func (p *partition) truncate(offset int64) (revoked []*delivery) {
	if p.missing != nil && p.missing.offset >= offset {
		p.missing = nil
	}
	for p.last != nil && p.last.offset >= offset {
		if d := p.last.delivery; d != nil {
			revoked = append(revoked, d)
		}
		p.unlink(p.last)
	}
	for n := len(p.buffer); n > 0 && p.buffer[n-1].Offset >= offset; n-- {
		p.buffered -= recordSize(p.buffer[n-1])
		p.buffer = slices.Delete(p.buffer, n-1, n)
	}
	clear(p.keys)
	for e := p.first; e != p.missing && p.keys != nil; e = e.next {
		if key := p.orderKey(e); len(key) > 0 {
			p.keys[string(key)] = e
		}
		if e.nextOfKey != nil && e.nextOfKey.state == entryRemoved {
			e.nextOfKey = nil
		}
	}
	p.mark = min(p.mark, offset)
	p.next = min(p.next, offset)
	p.epoch = -1
	p.changes++
	return revoked
}

// wakeDue makes the entries ready that are due by now, in Unix milliseconds.
func (p *partition) wakeDue(now int64) {
	for len(p.timers) > 0 && p.timers[0].due <= now {
		if e := heap.Pop(&p.timers).(timer).entry; e.state == entryWaiting {
			e.due = 0
			p.schedule(e)
		}
	}
}

// take returns the next entry to deliver, in the state entryRunning, or nil. Retries come before new
// records. A new record gets an entry only if the ledger then needs at most capacity characters, and
// if the memory limit and OrderByPartition allow it. Otherwise full is true.
func (p *partition) take(capacity int) (e *entry, full bool) {
	p.admitAhead(capacity)
	for len(p.ready) > 0 {
		e = p.ready[0]
		p.ready[0] = nil
		p.ready = p.ready[1:]
		if e.state == entryReady {
			p.setState(e, entryRunning)
			return e, false
		}
	}
	return p.admit(capacity)
}

// admit is take for new records. It gives entries to buffered records until one of them can run.
func (p *partition) admit(capacity int) (e *entry, full bool) {
	for len(p.buffer) > 0 {
		r := p.buffer[0]
		state, wanted := p.progressOf(r)
		recovering := p.recovering()
		if recovering {
			state = state.interrupted()
		} else if !p.guarded {
			state.crashes = 0
		}
		blocked := p.serial && (!recovering || p.counts[entryBlocked] >= lookAhead)
		if wanted && p.last != nil && (blocked || p.memoryFull() || p.reserved+state.sizeAfter(p.last) > capacity) {
			return nil, true
		}
		p.buffer[0] = nil
		p.buffer = p.buffer[1:]
		p.buffered -= recordSize(r)
		p.mark = r.Offset + 1
		p.epoch = r.LeaderEpoch
		if !wanted {
			p.changes++
			continue
		}
		e = p.link(state)
		e.record = r
		if recovering {
			p.recoveryLeft--
		}
		if recovering || e.crashes > 0 {
			p.changes++
			e.countedAt = p.changes
		}
		switch {
		case !p.enterKey(e):
			p.detach(e)
		case e.due != 0:
			p.detach(e)
			p.schedule(e)
		default:
			p.setState(e, entryRunning)
			return e, false
		}
		p.changes++ // so that operators see the waiting record
	}
	return nil, p.restoreBlocked()
}

var serialKey = []byte{0}

// orderKey returns the key that orders e. An empty key orders nothing.
func (p *partition) orderKey(e *entry) []byte {
	if p.serial {
		return serialKey
	}
	return e.record.Key
}

// enterKey reports whether e is the oldest unfinished record with its key. If not, it blocks e.
func (p *partition) enterKey(e *entry) bool {
	if p.keys == nil || len(p.orderKey(e)) == 0 {
		return true
	}
	key := string(p.orderKey(e))
	previous := p.keys[key]
	p.keys[key] = e
	if previous != nil {
		previous.nextOfKey = e
		p.setState(e, entryBlocked)
	}
	return previous == nil
}

// schedule queues e for delivery at its due time.
func (p *partition) schedule(e *entry) {
	if e.due == 0 {
		p.setState(e, entryReady)
		p.ready = append(p.ready, e)
		return
	}
	p.setState(e, entryWaiting)
	heap.Push(&p.timers, timer{e.due, e})
}

// finish removes the entry of a delivery that needs no more handling, and unblocks its key.
func (p *partition) finish(e *entry) {
	if e.nextOfKey != nil {
		p.schedule(e.nextOfKey)
	} else if p.keys != nil {
		delete(p.keys, string(p.orderKey(e)))
	}
	p.unlink(e)
	e.next = p.unused
	p.unused = e // no queue refers to the entry of a delivery
}

// requeue returns the entry of a delivery to the partition, with the given state. If its counts
// change, it is not scheduled before markSaved.
func (p *partition) requeue(e *entry, state progress) {
	counted := state.failures != e.failures || state.snoozes != e.snoozes
	e.progress = state
	e.delivery = nil
	p.detach(e)
	p.resize(e)
	p.changes++
	if !counted {
		p.schedule(e)
		return
	}
	p.setState(e, entryUnsaved)
	p.unsaved = append(p.unsaved, e)
}

// markSaved schedules the first n unsaved entries, after a commit has covered them.
func (p *partition) markSaved(n int) {
	for _, e := range p.unsaved[:n] {
		if e.state == entryUnsaved {
			p.schedule(e)
		}
	}
	p.unsaved = slices.Delete(p.unsaved, 0, n)
}

// crowded reports whether records that wait for a delay, and the records that these block, take
// about half of the capacity or more.
func (p *partition) crowded(capacity int) bool {
	const typicalSize = 5
	waiting := p.counts[entryWaiting] + p.counts[entryUnsaved]
	return waiting > 0 && 2*typicalSize*(waiting+p.counts[entryBlocked]) >= capacity
}

// timer is the due time of a waiting entry. It outlives an entry that truncate removes.
type timer struct {
	due   int64
	entry *entry
}

// dueHeap implements heap.Interface. The earliest timer is first.
type dueHeap []timer

func (h dueHeap) Len() int           { return len(h) }
func (h dueHeap) Less(i, j int) bool { return h[i].due < h[j].due }
func (h dueHeap) Swap(i, j int)      { h[i], h[j] = h[j], h[i] }
func (h *dueHeap) Push(x any)        { *h = append(*h, x.(timer)) }

func (h *dueHeap) Pop() any {
	n := len(*h) - 1
	last := (*h)[n]
	*h = slices.Delete(*h, n, n+1)
	return last
}
