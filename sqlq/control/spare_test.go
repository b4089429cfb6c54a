package control

import (
	"math/rand/v2"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/hook"
)

func TestSpare_DistantLimitDelaysNothing(t *testing.T) {
	t.Parallel()
	for _, limit := range []Limit{{Rate: 10_000}, {Concurrency: 1000}, {By: ByType, Rate: 10_000, Concurrency: 1000}} {
		onFakeClock(t, limit.String(), func(t *testing.T, f *fleet) {
			const processes, jobs = 20, 200
			f.limit(limit)
			var reads atomic.Int64
			db := f.open(f.url)
			db.Database().DB = slowDB{db.Database().DB, func(string) time.Duration {
				reads.Add(1)
				return 5 * time.Millisecond
			}}
			ctl := New(db, Options{Logger: silent})
			delays := func(p hook.Pass[*settle.Delivery]) bool {
				defer p.Release()
				began := time.Now()
				p.Acquire(t.Context(), []*settle.Delivery{{Type: "mail"}}, began)
				delayed := time.Since(began) > 0
				f.advance(10 * time.Millisecond)
				return delayed
			}
			passes := make([]hook.Pass[*settle.Delivery], processes)
			for i := range passes {
				g, err := ctl.Join(t.Context(), hook.GateMember[*settle.Delivery]{Queue: "jobs", Workers: 8, Batch: 1, Logger: silent, Pause: func(bool) {}})
				require.NoError(t, err)
				defer g.Close()
				passes[i] = g.Pass()
				require.True(t, delays(passes[i]), "the first message needs the database")
			}
			reads.Store(0)
			random := rand.New(rand.NewPCG(1, 2))
			delayed := 0
			for range jobs {
				if delays(passes[random.IntN(processes)]) {
					delayed++
				}
			}
			t.Log(delayed, "delayed,", reads.Load(), "reads")
			assert.Less(t, delayed, jobs/20)
			assert.Less(t, reads.Load(), int64(3*jobs/2))
		})
	}
}

func TestSpare_AllowsNoLargerBurst(t *testing.T) {
	limit := Limit{Rate: 10_000, Burst: 1000}
	u := new(usageState)
	now := time.Now()
	take := func(id string, need demand) int {
		s := &scope{limit: limit, used: now}
		p, _ := s.plan(u, &queueGate{id: id, control: &Control{lease: defaultLease}}, need, false, now, now.UnixMicro())
		return p.tokens
	}
	spare := take("a", nil) + take("b", nil)
	require.Positive(t, spare)
	now = now.Add(5 * time.Second)
	backlog := make(demand, 2*limit.Burst)
	for i := range backlog {
		backlog[i] = 1
	}
	assert.Equal(t, limit.Burst, spare+take("c", backlog))
}
