package rabbit

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

const (
	sizeTTL       = 30 * time.Second // how long a size limit is trusted
	targetTTL     = 2 * time.Second  // how long the rejection of an exchange or key is trusted
	maxRejections = 256
)

// rejectionCache holds the recent rejections of one Broker. Each rejection closes a channel with all
// its unconfirmed messages, so a message that would be rejected again fails without being sent.
//
// An entry expires, because the limit or permission may change. The next matching message is then
// sent in isolation, and removes the entry if the server accepts it.
type rejectionCache struct {
	nonEmpty atomic.Bool // entries is not empty

	mu      sync.Mutex // guards entries
	entries []cachedRejection
}

type cachedRejection struct {
	*rejection
	until time.Time
}

// add caches r if it identifies the affected messages.
func (l *rejectionCache) add(r *rejection) {
	if !r.identifies() {
		return
	}
	until := time.Now().Add(targetTTL)
	if r.size > 0 {
		until = time.Now().Add(sizeTTL)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.entries = slices.DeleteFunc(l.entries, func(b cachedRejection) bool { return b.same(r) })
	if len(l.entries) == maxRejections {
		l.entries = slices.Delete(l.entries, 0, 1)
	}
	l.entries = append(l.entries, cachedRejection{r, until})
	l.nonEmpty.Store(true)
}

// lookup returns the rejection that applies to o, or nil, and whether it has expired.
func (l *rejectionCache) lookup(o *outgoing) (r *rejection, expired bool) {
	if !l.nonEmpty.Load() {
		return nil, false
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	now := time.Now()
	for _, b := range l.entries {
		switch {
		case !b.appliesTo(o):
		case now.Before(b.until):
			return b.rejection, false
		default:
			r = b.rejection
			expired = true
		}
	}
	return r, expired
}

// accepted removes the entries that apply to a message which the server has accepted.
func (l *rejectionCache) accepted(o *outgoing) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.entries = slices.DeleteFunc(l.entries, func(b cachedRejection) bool { return b.appliesTo(o) })
	l.nonEmpty.Store(len(l.entries) > 0)
}

// expireAll expires all entries after a reconnect, because the server or its settings may differ.
func (l *rejectionCache) expireAll() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for i := range l.entries {
		l.entries[i].until = time.Time{}
	}
}
