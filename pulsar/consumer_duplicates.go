package pulsar

// This file keeps a duplicate delivery from reaching a second handler. On Shared subscriptions, a busy
// broker can send a redelivery twice, milliseconds apart and with the same count (seen on 4.0.7). The
// broker expects only one settlement for the two.

// maxRecentAcks is how many acks a session remembers.
const maxRecentAcks = 1024

// recentAcks is a fixed-size hash table of the entries that a session acknowledged most recently. On a
// collision, the newer entry replaces the older one.
type recentAcks []entryID

func (e recentAcks) slot(at entryID) *entryID {
	return &e[uint64(at.entry+389*at.ledger)%maxRecentAcks]
}

// mayDuplicate reports whether the broker, rather than the session, redelivers d.
// See consumer_redeliver.go.
func (w *tracker) mayDuplicate(d *delivery) bool { return w.shared && isSingleEntry(d.native.ID()) }

// acknowledged finishes d after the broker has confirmed its ack. The caller holds mu.
func (w *tracker) acknowledged(d *delivery) {
	w.finish(d)
	if !w.mayDuplicate(d) {
		return
	}
	if w.acked == nil {
		w.acked = make(recentAcks, maxRecentAcks)
		for i := range w.acked {
			w.acked[i].entry = -1 // matches no message
		}
	}
	at := entryOf(d.native.ID())
	*w.acked.slot(at) = at
}

// duplicate reports whether the message of d is already in flight, or was recently acknowledged. The
// caller holds mu.
func (w *tracker) duplicate(d *delivery) (inFlight, acked bool) {
	if !w.mayDuplicate(d) {
		return false, false
	}
	at, _ := d.key()
	return w.owners.single[at] != nil, w.acked != nil && *w.acked.slot(at.entry) == at.entry
}
