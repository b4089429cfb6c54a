package outbox

import (
	"errors"
	"sync"
	"time"

	"github.com/settlemq/settle"
)

var _ settle.Service = (*Relay)(nil)

// Name implements [settle.Service].
func (r *Relay) Name() string {
	if r.Box == nil {
		return "outbox: relay"
	}
	return r.Box.name + ": relay"
}

// health combines the states of the database and the publisher into the report of one Serve call.
type health struct {
	report func(error)

	mu        sync.Mutex // guards the fields below
	database  error
	publisher error
	published time.Time // when publisher was set
}

func (h *health) setDatabase(err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.database = err
	h.report(errors.Join(h.database, h.publisher))
}

func (h *health) setPublisher(err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.publisher = err
	h.published = time.Now()
	h.report(errors.Join(h.database, h.publisher))
}

// idle records a poll that found nothing to send. It forgets a publisher's error that has not recurred
// for the given time, because another relay may have sent the records since.
func (h *health) idle(stale time.Duration) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.database = nil
	if time.Since(h.published) > stale {
		h.publisher = nil
	}
	h.report(h.publisher)
}
