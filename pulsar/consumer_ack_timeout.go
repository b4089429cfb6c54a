package pulsar

import "time"

// This file implements AckTimeout, which the client library lacks. All deliveries have the same
// timeout, so the oldest always expires first and one timer is enough.

// watch starts the timeout of d. The caller holds mu.
func (w *tracker) watch(d *delivery, now int64) {
	if w.timeout == 0 {
		return
	}
	d.extra = &deliveryExtra{since: now, older: w.newest, timed: true}
	if w.newest == nil {
		w.oldest = d
	} else {
		w.newest.extra.newer = d
	}
	w.newest = d
	switch {
	case w.ended:
	case w.timer == nil:
		w.timer = time.AfterFunc(w.timeout, w.expire)
	case w.oldest == d:
		w.timer.Reset(w.timeout)
	}
}

// unwatch stops the timeout of d. The caller holds mu.
func (w *tracker) unwatch(d *delivery) {
	if w.timeout == 0 || !d.extra.timed {
		return
	}
	r := d.extra
	r.timed = false
	if r.older == nil {
		w.oldest = r.newer
	} else {
		r.older.extra.newer = r.newer
	}
	if r.newer == nil {
		w.newest = r.older
	} else {
		r.newer.extra.older = r.older
	}
	r.older = nil
	r.newer = nil
}

// held stops the timeout of a delivery whose handler has finished and that now waits for its delay.
func (w *tracker) held(d *delivery) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.unwatch(d)
}

// expire revokes the deliveries whose timeout has passed.
func (w *tracker) expire() {
	w.mu.Lock()
	if w.ended {
		w.mu.Unlock()
		return
	}
	now := int64(time.Since(w.start))
	var revoked []*delivery
	for w.oldest != nil {
		d := w.oldest
		if left := time.Duration(d.extra.since-now) + w.timeout; left > 0 {
			w.timer.Reset(left)
			break
		}
		w.finish(d)
		revoked = append(revoked, d)
	}
	w.firing.Add(1)
	defer w.firing.Done()
	w.mu.Unlock()
	if len(revoked) > 0 {
		w.expired(revoked)
	}
}
