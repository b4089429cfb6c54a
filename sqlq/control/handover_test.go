package control

import (
	"context"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/util/ctxtime"
)

func TestKeys_MoveQuicklyBetweenProcesses(t *testing.T) {
	t.Parallel()
	onFakeClock(t, "sqlite", func(t *testing.T, f *fleet) {
		const keys, workers, takes = 12, 2, 20 * time.Millisecond
		f.limit(Limit{By: ByKey, Concurrency: 1})
		m := newMeter()
		handle := func(ctx context.Context, d *settle.Delivery) settle.Outcome {
			m.add(d.Key, 1)
			defer m.add(d.Key, -1)
			ctxtime.Sleep(ctx, takes)
			return settle.Ack()
		}
		a := f.start(handle, options(workers))
		b := f.start(func(ctx context.Context, d *settle.Delivery) settle.Outcome {
			ctxtime.Sleep(ctx, time.Millisecond) // so that no key stays with one process
			return handle(ctx, d)
		}, options(workers+1))
		for i := range 600 {
			f.publish(1, settle.Message{Key: strconv.Itoa(i % keys)})
		}
		f.advance(time.Second)
		before := acks(a, b)
		f.advance(time.Second)
		assert.Greater(t, acks(a, b)-before, (2*workers+1)*int(time.Second/takes)*85/100)
		for key := range keys {
			assert.Equal(t, 1, m.get(m.peak, strconv.Itoa(key)))
		}
	})
}

// Each write leaves a dead row version, which an open transaction on PostgreSQL keeps.
func TestPermits_StayWhileAKeyIsInUse(t *testing.T) {
	now := time.Now()
	g := &queueGate{id: "me", control: &Control{lease: time.Minute}}
	g.member.Workers = 64
	held := holder{Held: 4, Expires: 1}
	plan := func(started int) (allowed int, store bool) {
		s := &scope{limit: Limit{Concurrency: 4}, allowed: 4, peak: 1, started: started, stored: held, written: now}
		p, store := s.plan(&usageState{Holders: map[string]holder{"me": held}}, g, nil, false, now, 0)
		return p.allowed, store
	}
	allowed, store := plan(1)
	assert.Equal(t, 4, allowed)
	assert.False(t, store)

	allowed, _ = plan(0)
	assert.Equal(t, 2, allowed, "one long handler does not keep the surplus")

	g.contested = now
	allowed, store = plan(1)
	assert.Equal(t, 2, allowed, "while processes compete, the surplus is returned")
	assert.True(t, store)
}

func TestPermits_ReleaseDoesNotPostponeARenewal(t *testing.T) {
	g := &queueGate{contested: time.Now()}
	s := &scope{scopeKey: scopeKey{ByKey, "k"}, limit: Limit{Concurrency: 2}, allowed: 2, running: 1, due: time.Now()}
	due := s.due
	g.release(s)
	assert.True(t, s.returning)
	assert.Equal(t, due, s.due)
}
