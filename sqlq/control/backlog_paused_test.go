package control

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ops/symptom"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
)

// pausedQueue is a queue table or a broker's queue.
type pausedQueue interface {
	settle.Source
	Publish(context.Context, ...settle.Message) error
}

func (f *fleet) queueOn(backend string) pausedQueue {
	if backend == "broker" {
		return f.queue
	}
	table := sqlq.Standard("jobs", "emails")
	table.FIFO = backend == "FIFO table"
	return sqltest.Create(f.t, f.db.Database(), table)
}

// watch starts a process with one worker, which reports a stall after a minute.
func (f *fleet) watch(queue settle.Source, h settle.Handler) *replica {
	o := options(1)
	o.Attention.After = time.Minute
	return f.run(New(f.db, Options{Logger: silent}), func(rt *settle.Runtime) *settle.Subscription { return rt.Handle(queue, h, o) })
}

// item returns the first item of a kind, or zero.
func (f *fleet) item(kind settle.SymptomKind, o FleetOptions) Attention {
	for _, a := range f.overview(o).Attention {
		if a.Kind == kind {
			return a
		}
	}
	return Attention{}
}

func TestPauseKey_HidesNoStallOfAnotherKey(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name, backend string
		paused        int
		limited       bool
	}{
		{"table, hung handler", "table", 0, false},
		{"table, hung handler, paused jobs", "table", 3, false},
		{"table, hung handler, several pages of paused jobs", "table", 1100, false},
		{"table, limit", "table", 0, true},
		{"table, limit, paused jobs", "table", 3, true},
		{"broker, hung handler", "broker", 0, false},
		{"broker, hung handler, paused messages", "broker", 3, false},
	} {
		onFakeClock(t, c.name, func(t *testing.T, f *fleet) {
			queue := f.queueOn(c.backend)
			require.NoError(t, f.ctl.PauseKey(t.Context(), NameOf(queue), KeyPause{By: ByHeader("tenant"), Key: "acme"}))
			require.NoError(t, queue.Publish(t.Context(), slices.Repeat([]settle.Message{{Headers: settle.Headers{"tenant": "acme"}}}, c.paused)...))
			require.NoError(t, queue.Publish(t.Context(), slices.Repeat([]settle.Message{{Key: "ann"}}, 5)...))
			m := newMeter()
			want := "The running handlers do not return"
			if c.limited {
				require.NoError(t, f.ctl.SetLimit(t.Context(), NameOf(queue), Limit{By: ByKey, Key: "ann", Rate: 1e-6, Burst: 1}))
				close(m.proceed)
				want = "A limit admits nothing"
			} else {
				defer close(m.proceed)
			}
			f.watch(queue, m.handle)
			f.advance(150 * time.Second)
			stall := f.item(symptom.Stalled, FleetOptions{})
			assert.Contains(t, stall.Text, want)
			assert.Equal(t, settle.SeverityUrgent, stall.Severity)
		})
	}
}

func TestPauseKey_ItsOwnBacklogIsNoStallInAnyProcess(t *testing.T) {
	t.Parallel()
	for _, backend := range []string{"table", "FIFO table", "broker"} {
		onFakeClock(t, backend, func(t *testing.T, f *fleet) {
			queue := f.queueOn(backend)
			require.NoError(t, f.ctl.PauseKey(t.Context(), NameOf(queue), KeyPause{By: ByType, Key: "report"}))
			// In a FIFO table, the second job waits behind the paused one.
			require.NoError(t, queue.Publish(t.Context(), settle.Message{Key: "ann", Type: "report"}, settle.Message{Key: "ann"}))
			f.watch(queue, ack)
			f.watch(queue, ack)
			f.advance(2 * time.Minute)
			assert.Equal(t, []settle.SymptomKind{symptom.Paused}, kinds(f.overview(FleetOptions{})))
		})
	}
}

func TestPauseKey_IsNotBlamedForABlockedKey(t *testing.T) {
	t.Parallel()
	onFakeClock(t, "sqlite", func(t *testing.T, f *fleet) {
		queue := f.queueOn("FIFO table")
		require.NoError(t, f.ctl.PauseKey(t.Context(), NameOf(queue), acmePause))
		require.NoError(t, queue.Publish(t.Context(), settle.Message{Key: "acme"}, settle.Message{Key: "ann"}, settle.Message{Key: "ann"}))
		f.watch(queue, func(context.Context, *settle.Delivery) settle.Outcome { return settle.Snooze(time.Hour) })
		f.advance(150 * time.Second)
		assert.Contains(t, f.item(symptom.Stalled, FleetOptions{}).Text, "Look for a blocked ordering key")
	})
}

func TestPauseKey_WithoutJobsLeavesAGrowingBacklogUrgent(t *testing.T) {
	t.Parallel()
	onFakeClock(t, "sqlite", func(t *testing.T, f *fleet) {
		require.NoError(t, f.ctl.PauseKey(t.Context(), "jobs", acmePause))
		f.watch(f.queue, func(context.Context, *settle.Delivery) settle.Outcome {
			time.Sleep(5 * time.Second)
			return settle.Ack()
		})
		for range 24 {
			f.publish(5, settle.Message{Key: "ann"})
			f.advance(5 * time.Second)
		}
		assert.Equal(t, settle.SeverityUrgent, f.item(symptom.Growing, FleetOptions{}).Severity)
	})
}

func TestPauseKey_HidesNoStallOfWorkersThatDoNotReport(t *testing.T) {
	t.Parallel()
	now := time.Now()
	for known, want := range map[bool]settle.Severity{false: settle.SeverityUrgent, true: settle.SeverityWarning} {
		e := evidence{shared: Queue{Known: known, KeyPauses: []KeyPause{acmePause}}}
		for _, ago := range []time.Duration{5 * time.Minute, 0} {
			e.addDepth(settle.Depth{Ready: new(7), Age: new(time.Hour - ago)}, 1, now.Add(-ago))
		}
		first := e.attention(&Fleet{Now: now})[0]
		assert.Equal(t, symptom.Stalled, first.Kind)
		assert.Equal(t, want, first.Severity, "a worker has obeyed pauses: %t", known)
	}
}
