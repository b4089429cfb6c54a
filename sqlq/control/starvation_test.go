package control

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/internal/util/ctxtime"
	"github.com/settlemq/settle/sqlq"
)

// noisyTenants is a backlog of rate-limited tenants.
type noisyTenants struct {
	count       int
	rate        float64 // per tenant
	jobs        int     // per tenant
	interleaved bool
}

func (n noisyTenants) backlog() []settle.Message {
	all := make([]settle.Message, n.count*n.jobs)
	for i := range all {
		tenant := i / n.jobs
		if n.interleaved {
			tenant = i % n.count
		}
		all[i].Key = strconv.Itoa(tenant)
	}
	return all
}

// quietWait returns how long five jobs of a quiet tenant wait after the backlog has run for 2 s. The
// workers can handle 260 jobs a second, and each query takes 15 ms.
func quietWait(t *testing.T, f *fleet, noisy noisyTenants) time.Duration {
	f.limit(Limit{By: ByKey, Rate: noisy.rate})
	f.limit(Limit{By: ByKey, Key: "quiet", Rate: 5})
	db := f.open(f.url)
	db.Database().DB = slowDB{db.Database().DB, func(string) time.Duration { return 15 * time.Millisecond }}
	queue := sqltest.Create(t, db.Database(), sqlq.Standard("jobs", ""))
	require.NoError(t, queue.Publish(t.Context(), noisy.backlog()...))
	var quiet atomic.Int64
	handle := func(ctx context.Context, d *settle.Delivery) settle.Outcome {
		if d.Key == "quiet" {
			quiet.Add(1)
		}
		ctxtime.Sleep(ctx, 30*time.Millisecond)
		return settle.Ack()
	}
	f.run(New(db, Options{Logger: silent}), func(rt *settle.Runtime) *settle.Subscription {
		return rt.Handle(queue, handle, settle.Options{Workers: 8})
	})
	ctxtime.Sleep(t.Context(), 2*time.Second)
	began := time.Now()
	require.NoError(t, queue.Publish(t.Context(), slices.Repeat([]settle.Message{{Key: "quiet"}}, 5)...))
	for quiet.Load() < 5 && time.Since(began) < 5*time.Second {
		ctxtime.Sleep(t.Context(), tick)
	}
	return time.Since(began)
}

func TestFairness_RateLimitedTenantsDoNotStarveAQuietOne(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for _, noisy := range []noisyTenants{
		{count: 600, rate: 0.05, jobs: 12},
		{count: 60, rate: 1, jobs: 40},
		{count: 100, rate: 1, jobs: 30, interleaved: true},
	} {
		onFakeClock(t, fmt.Sprintf("%+v", noisy), func(t *testing.T, f *fleet) {
			assert.Less(t, quietWait(t, f, noisy), 3*time.Second)
		})
	}
}
