package integration_test

import (
	"context"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq/engine"
)

// pollCounter counts the queries that poll a single queue.
type pollCounter struct {
	engine.DB
	polls *atomic.Int64
}

func (c pollCounter) Query(ctx context.Context, text string, args ...any) (engine.Rows, error) {
	if strings.Contains(text, "settle_a") && !strings.Contains(text, "settle_group") {
		c.polls.Add(1)
	}
	return c.DB.Query(ctx, text, args...)
}

// steady enqueues n jobs in transactions of random processes, at random times with the given mean interval.
func (d *deployment) steady(n int, mean time.Duration, key string) {
	random := rand.New(rand.NewPCG(1, 2))
	var publishing sync.WaitGroup
	for range n {
		time.Sleep(time.Duration(random.ExpFloat64() * float64(mean)))
		queues := d.queues[random.IntN(len(d.queues))]
		q := queues[random.IntN(len(queues))]
		publishing.Go(func() { d.commit(q, timedJob(key)) })
	}
	publishing.Wait()
}

// report logs the calls per job, and returns the polls of single queues per job.
func (d *deployment) report(jobs int) (polls float64) {
	perJob := func(n int64) float64 { return float64(n) / float64(jobs) }
	polls = perJob(d.polls.Load())
	d.t.Logf("per job: %.1f calls, of which %.2f are polls of one queue", perJob(d.calls.Load()), polls)
	return polls
}

func TestLoad_IdleProcessesGetLongJobs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const jobs = 120
		d := deploy(t, sqltest.Postgres, 10, 1)
		d.calls.Store(0)
		d.polls.Store(0)
		d.steady(jobs, time.Second/15, "long")
		waits := d.started(time.Second)
		require.Len(t, waits, jobs)
		d.report(jobs)
		t.Logf("%d jobs started in a busy process; wait p50 %v, max %v", d.crowded.Load(), waits[jobs/2], slices.Max(waits))
		assert.Less(t, int(d.crowded.Load()), jobs/3, "jobs that started in a busy process")
		assert.Less(t, waits[jobs/2], 25*time.Millisecond)
	})
}

func TestLoad_BurstReachesProcessesOnStandby(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const processes = 5
		d := deploy(t, sqltest.Postgres, processes, 1)
		d.steady(40, 50*time.Millisecond, "")
		require.Len(t, d.started(600*time.Millisecond), 40)
		d.commit(d.queues[0][0], slices.Repeat([]settle.Message{timedJob("slow")}, 8*processes)...)
		assert.Len(t, d.started(50*time.Millisecond), 8*processes)
	})
}

// Consumers do not poll after an empty claim, so they must learn of the row in another way.
func TestLoad_DelayedJobCausesPoll(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := deploy(t, sqltest.Postgres, 2, 1)
		producer := d.producer()
		d.steady(10, 50*time.Millisecond, "")
		require.Len(t, d.started(600*time.Millisecond), 10)
		d.polls.Store(0)
		job := timedJob("")
		job.Delay = 5 * time.Second
		require.NoError(t, producer.Publish(t.Context(), job))
		time.Sleep(50 * time.Millisecond)
		assert.Positive(t, d.polls.Load())
	})
}

func TestLoad_FewPollsFollowAJob(t *testing.T) {
	for _, c := range []struct {
		kind      string
		processes int
		most      float64
	}{
		{sqltest.Postgres, 5, 1},
		{sqltest.MySQL, 2, 3}, // without notifications, polls also find the commit
	} {
		t.Run(c.kind, func(t *testing.T) {
			sqltest.ExtendedOnMySQL.Declare(t, c.kind)
			synctest.Test(t, func(t *testing.T) {
				const jobs = 80
				d := deploy(t, c.kind, c.processes, 5)
				d.calls.Store(0)
				d.polls.Store(0)
				d.steady(jobs, time.Second/20, "")
				waits := d.started(600 * time.Millisecond)
				require.Len(t, waits, jobs)
				assert.Less(t, d.report(jobs), c.most)
				assert.Less(t, waits[jobs/2], 30*time.Millisecond)
			})
		})
	}
}
