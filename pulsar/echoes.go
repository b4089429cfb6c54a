package pulsar

// This file keeps a message from a second handler if the broker sends it twice. A busy broker does that to what it delivers again on Shared, some
// milliseconds apart and with the same count (seen on 4.0.7). The second is an echo: the broker waits for one settlement of the two.

// maxEchoes is how many acknowledgements a session remembers.
const maxEchoes = 1024

// echoes are the entries that a session has acknowledged last. Each has one slot, and takes it from an older one.
type echoes []entryID

func (e echoes) slot(at entryID) *entryID { return &e[uint64(at.entry+389*at.ledger)%maxEchoes] }

// mayEcho reports whether it is the broker that delivers the message of d again, by itself: see redeliver.go.
func (w *work) mayEcho(d *delivery) bool { return w.shared && alone(d.native.ID()) }

// acknowledged spends the token of d, whose acknowledgement the broker has. The caller holds mu.
func (w *work) acknowledged(d *delivery) {
	w.leave(d)
	if !w.mayEcho(d) {
		return
	}
	if w.acked == nil {
		w.acked = make(echoes, maxEchoes)
		for i := range w.acked {
			w.acked[i].entry = -1 // which no message has
		}
	}
	at := entryOf(d.native.ID())
	*w.acked.slot(at) = at
}

// echo reports whether the message of d is in work already, or was acknowledged a moment ago. The caller holds mu.
func (w *work) echo(d *delivery) (inWork, acked bool) {
	if !w.mayEcho(d) {
		return false, false
	}
	at, _ := d.place()
	return w.owners.alone[at] != nil, w.acked != nil && *w.acked.slot(at.entry) == at.entry
}
