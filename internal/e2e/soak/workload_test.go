//go:build !basic

package soak

import (
	"context"
	"fmt"
	"math"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/e2e/history"
)

const (
	workers     = 4
	maxAttempts = 25 // the default of an app
	retryDelay  = 200 * time.Millisecond
	outageCost  = 3 // attempts; a long outage can interrupt a message more than once
)

// workload publishes and handles the messages of one queue. It records them in a file, so that the
// heap stays flat.
type workload struct {
	model   history.Model
	journal *history.Journal

	mu   sync.Mutex // guards runs
	runs []uint8    // handler calls by message id
}

func newWorkload(t *testing.T, backend string) *workload {
	journal, err := history.Open(filepath.Join(t.TempDir(), "journal"), 0)
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, journal.Close()) })
	pulsar := backend == "pulsar"
	return &workload{journal: journal, model: history.Model{
		MaxAttempts: maxAttempts, Capacity: workers, OutageCost: outageCost,
		Broker: pulsar || backend == "rabbitmq" || backend == "kafka", DuplicatesRetries: pulsar, ResetsAttempts: pulsar,
	}}
}

// publish publishes messages until ctx ends.
func (w *workload) publish(ctx context.Context, to settle.Publisher) {
	ticker := time.NewTicker(publishEvery)
	defer ticker.Stop()
	for id := 1; ; id++ {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
		}
		w.journal.Record(history.Event{Kind: history.Publish, ID: id})
		within, cancel := context.WithTimeout(context.WithoutCancel(ctx), 3*time.Second)
		if to.Publish(within, settle.Message{ID: fmt.Sprint(id), Body: fmt.Appendf(nil, `{"ID":%d}`, id)}) == nil {
			w.journal.Record(history.Event{Kind: history.Accepted, ID: id})
		}
		cancel()
	}
}

// countRun returns how often the message has run before.
func (w *workload) countRun(id int) uint8 {
	w.mu.Lock()
	defer w.mu.Unlock()
	for id >= len(w.runs) {
		w.runs = append(w.runs, 0)
	}
	before := w.runs[id]
	w.runs[id] = min(before, math.MaxUint8-1) + 1
	return before
}

// handle fails, delays or dead-letters four of ten messages.
func (w *workload) handle(_ context.Context, d *settle.Delivery) settle.Outcome {
	w.journal.RecordDelivery(d, history.Event{Kind: history.Start})
	id := history.BodyID(d.Body)
	outcome := settle.Ack()
	cause := fmt.Errorf("message %d fails as it should: Łódź, %s", id, time.Now())
	kind := id % 10
	before := w.countRun(id)
	switch {
	case (kind == 1 || kind == 2) && before < 2:
		outcome = settle.Retry(cause)
	case kind == 3 && before < 1:
		outcome = settle.RetryAfter(retryDelay, cause)
	case kind == 4:
		outcome = settle.DeadLetter(cause)
	}
	w.journal.RecordDelivery(d, history.Event{Kind: history.Return, Outcome: history.Outcome(outcome.Action().String()), Delay: outcome.Delay()})
	return outcome
}

// handleDead consumes the dead-letter queue.
func (w *workload) handleDead(_ context.Context, d *settle.Delivery) settle.Outcome {
	w.journal.Record(history.Event{Kind: history.Dead, ID: history.BodyID(d.Body)})
	return settle.Ack()
}

// check calls wait until every message has ended or wait reports false, and then applies the rules.
func (w *workload) check(t *testing.T, name string, wait func() bool) {
	h := history.New(w.model)
	for more := true; more; more = len(h.Pending()) > 0 && wait() {
		require.NoError(t, w.journal.ReadInto(h))
	}
	t.Logf("%s: %d events", name, len(h.Events))
	accepted := func(e history.Event) bool { return e.Kind == history.Accepted }
	assert.True(t, slices.ContainsFunc(h.Events, accepted), "%s: no message was accepted", name)
	for _, v := range h.Check() {
		t.Errorf("%s: %v", name, v)
	}
}

// journals passes each settlement and notice to the journal of its source, if that has one.
type journals map[string]*history.Journal

func (j journals) Received(ctx context.Context, _ *settle.Delivery) context.Context { return ctx }

func (j journals) Settled(ctx context.Context, s settle.Settled) {
	if journal := j[s.Source]; journal != nil {
		journal.Settled(ctx, s)
	}
}

func (j journals) Noticed(n settle.Notice) {
	if journal := j[n.Source]; journal != nil {
		journal.Noticed(n)
	}
}
