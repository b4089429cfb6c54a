package settle

import (
	"errors"
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle/internal/format/record"
)

// This file covers a message that starts only once, and whose run could not be settled on a source without
// leases. Such a source redelivers it like a message that was only prefetched, so only the process that
// ran it can prevent a second start.

// lostRunTTL is how long a process expects the redelivery. After that, another process has received it.
const lostRunTTL = 10 * time.Minute

// lostRunKey identifies a message. Messages of several types may share an ID, such as that of an order.
type lostRunKey struct {
	message     uint64
	messageType string
}

func lostRunKeyOf(d *Delivery) lostRunKey { return lostRunKey{messageKey(d), d.Type} }

// lostRuns remembers such messages. The zero value is ready to use.
type lostRuns struct {
	used atomic.Bool // lostAt is not empty

	mu     sync.Mutex // guards the fields below
	lostAt map[lostRunKey]time.Time
	pruned time.Time
}

// noteLostRun records that the verdict of d may never be applied. It ignores a message without an ID,
// which cannot be distinguished from another with the same body.
func (sub *Subscription) noteLostRun(d *Delivery) {
	if d.state.stage.Load() != stageStarted || d.ID == "" || !d.StartsOnce() || record.HasLease(d.Native) {
		return
	}
	r := &sub.lostRuns
	r.mu.Lock()
	defer r.mu.Unlock()
	// A handler can return after its redelivery was dead-lettered. A second note would then affect a redrive.
	if d.state.lostRunNoted {
		return
	}
	d.state.lostRunNoted = true
	if r.lostAt == nil {
		r.lostAt = make(map[lostRunKey]time.Time)
	}
	r.lostAt[lostRunKeyOf(d)] = time.Now()
	r.used.Store(true)
}

// noteLostCalls calls noteLostRun for the running handlers of a lost session. Their messages can be
// redelivered before they return.
func (s *session) noteLostCalls() {
	for _, w := range s.sub.workers {
		if d := w.calling.Load(); d != nil && d.state.sess == s {
			s.sub.noteLostRun(d)
		}
	}
}

// updateLostRuns records the final result of a settlement.
func (sub *Subscription) updateLostRuns(d *Delivery, err error) {
	switch action := d.state.verdict.Action; {
	case action == ActionRelease:
	case err == nil:
		sub.lostRuns.forget(d)
	case action == ActionAck && !errors.Is(err, ErrSessionLost):
		// The server has rejected the ack, which must succeed once the server allows it.
	case action != ActionSnooze:
		sub.noteLostRun(d)
	}
}

// has reports whether this process has lost a run of the message of d.
func (r *lostRuns) has(d *Delivery) bool {
	if !r.used.Load() {
		return false
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if time.Since(r.pruned) > time.Minute {
		r.pruned = time.Now()
		maps.DeleteFunc(r.lostAt, func(_ lostRunKey, at time.Time) bool { return time.Since(at) > lostRunTTL })
		r.used.Store(len(r.lostAt) > 0)
	}
	_, lost := r.lostAt[lostRunKeyOf(d)]
	return lost
}

// forget lets the message of d start again, as it must after a redrive.
func (r *lostRuns) forget(d *Delivery) {
	if !r.used.Load() {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.lostAt, lostRunKeyOf(d))
	r.used.Store(len(r.lostAt) > 0)
}
