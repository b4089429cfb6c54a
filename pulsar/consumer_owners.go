package pulsar

import (
	"iter"

	client "github.com/apache/pulsar-client-go/pulsar"
)

// messageKey identifies a message within a session. It is kept small, because each unsettled message
// has one.
type messageKey struct {
	entry  entryID
	index  int32 // the batch index
	origin int32 // origin.number
}

// entryID is the storage position of a message or batch. Ledger IDs are unique in a cluster.
type entryID struct{ ledger, entry int64 }

// key returns the key of d's message, and whether its batch is large enough to be stored in pages.
func (d *delivery) key() (at messageKey, paged bool) {
	id := d.native.ID()
	return messageKey{entry: entryOf(id), index: id.BatchIdx(), origin: d.from.number}, id.BatchSize() >= pageSize
}

func (e entryID) before(other entryID) bool {
	return e.ledger < other.ledger || e.ledger == other.ledger && e.entry < other.entry
}

func entryOf(id client.MessageID) entryID { return entryID{id.LedgerID(), id.EntryID()} }

// owners maps each unsettled message to its current delivery. It is guarded by tracker.mu. The
// messages of a large batch are added and removed in order, so they are stored in pages, and
// consecutive messages share one map lookup.
type owners struct {
	single  map[messageKey]*delivery
	pages   map[messageKey]*page // by the key of their first message
	last    *page                // the page that was looked up last
	lastKey messageKey           // the key of last
}

const pageSize = 32

// page holds pageSize consecutive messages of a batch.
type page struct {
	slots [pageSize]*delivery
	n     int // the number of non-nil slots
}

func newOwners() owners {
	return owners{single: make(map[messageKey]*delivery), pages: make(map[messageKey]*page)}
}

// page returns the page for a key, or nil if there is none, and the key's index in the page.
func (o *owners) page(at messageKey) (*page, int) {
	i := int(at.index) % pageSize
	at.index -= int32(i)
	if o.last == nil || at != o.lastKey {
		o.lastKey = at
		o.last = o.pages[at]
	}
	return o.last, i
}

// set makes d the owner of its message, and returns the previous owner or nil.
func (o *owners) set(d *delivery) (old *delivery) {
	at, paged := d.key()
	if !paged {
		old = o.single[at]
		o.single[at] = d
		return old
	}
	p, i := o.page(at)
	if p == nil {
		p = new(page)
		o.last = p
		o.pages[o.lastKey] = p
	}
	if old = p.slots[i]; old == nil {
		p.n++
	}
	p.slots[i] = d
	return old
}

// remove deletes d, unless another delivery owns the message by now.
func (o *owners) remove(d *delivery) {
	at, paged := d.key()
	if !paged {
		if o.single[at] == d {
			delete(o.single, at)
		}
		return
	}
	p, i := o.page(at)
	if p == nil || p.slots[i] != d {
		return
	}
	p.slots[i] = nil
	if p.n--; p.n == 0 {
		delete(o.pages, o.lastKey)
		o.last = nil
	}
}

// all iterates over the deliveries that own a message.
func (o *owners) all() iter.Seq[*delivery] {
	return func(yield func(*delivery) bool) {
		for _, d := range o.single {
			if !yield(d) {
				return
			}
		}
		for _, p := range o.pages {
			for _, d := range p.slots {
				if d != nil && !yield(d) {
					return
				}
			}
		}
	}
}
