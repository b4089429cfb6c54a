package outbox

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ops/symptom"
	"github.com/settlemq/settle/internal/util/outage"
	"github.com/settlemq/settle/sqlq/internal/database"
)

var _ settle.Service = (*Relay)(nil)

// Name implements [settle.Service].
func (r *Relay) Name() string {
	if r.Box == nil {
		return "outbox: relay"
	}
	return r.Box.name + ": relay"
}

// databaseFailure returns the error to report for a failed statement, or nil for nil. Only an unreachable
// database fails readiness.
func (r *Relay) databaseFailure(ctx context.Context, err error) error {
	if err == nil || !database.Reachable(ctx, r.Box.db) {
		return err
	}
	return symptom.Tolerate(err)
}

// publisherFailure returns the error to report for a record that was not accepted. Only an unreachable
// broker fails readiness, and a publisher whose settings have never worked. A rejection or a full queue
// may concern only the destinations of some records.
func (r *Relay) publisherFailure(err error) error {
	kind := classify(err)
	switch {
	case errors.Is(err, settle.ErrUnroutable), settle.IsRefused(err):
	case errors.Is(err, settle.ErrBlocked):
		return symptom.Outage("No record is sent, because the broker blocks publishers.", err)
	case kind.Unanswered(), outage.IsConnectionFailure(err):
		return symptom.Outage("No record is sent, because the broker is unreachable or does not answer.", err)
	case isConfigError(err) && !r.health.confirmed.Load():
		return err
	}
	return symptom.Tolerate(err)
}

// health combines the results of claiming and sending into the report of one Serve call.
type health struct {
	report    func(error)
	confirmed atomic.Bool // the publisher has confirmed a record

	mu       sync.Mutex // guards the fields below
	database error
	sending  error     // from reading or publishing the records
	sent     time.Time // when sending was set
}

func (h *health) setDatabase(err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.database = err
	h.report(h.joined())
}

func (h *health) setSending(err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.sending = err
	h.sent = time.Now()
	h.report(h.joined())
}

// idle records a poll that found nothing to send. It forgets a sending error that has not recurred
// for the given time, because another relay may have sent the records since.
func (h *health) idle(stale time.Duration) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.database = nil
	if time.Since(h.sent) > stale {
		h.sending = nil
	}
	h.report(h.sending)
}

// failing reports whether the relay has a current error.
func (h *health) failing() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.database != nil || h.sending != nil
}

// joined returns both errors, and is tolerated if each of them is. The caller holds mu.
func (h *health) joined() error {
	both := errors.Join(h.database, h.sending)
	for _, err := range []error{h.database, h.sending} {
		if err != nil && !symptom.IsTolerated(err) {
			return both
		}
	}
	return symptom.Tolerate(both)
}
