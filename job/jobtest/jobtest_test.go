package jobtest_test

import (
	"context"
	"fmt"
	"runtime"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/job/jobtest"
	"github.com/settlemq/settle/settlemem"
)

var count, greet = job.Define[int]("count"), job.Define[string]("greet")

// fatal records the message of a Fatalf.
type fatal struct {
	testing.TB
	message string
}

func (f *fatal) Fatalf(format string, args ...any) {
	f.message = fmt.Sprintf(format, args...)
	runtime.Goexit()
}

func failure(t *testing.T, check func(testing.TB)) string {
	f := &fatal{TB: t}
	var running sync.WaitGroup
	running.Go(func() { check(f) })
	running.Wait()
	return f.message
}

type opaque struct{ settle.Publisher }

func TestEnqueued_FindsJobsOrFailsTheTest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		queue := new(settlemem.Broker).Queue("jobs")
		for _, n := range []int{3, 0} {
			_, err := count.Enqueue(t.Context(), queue, n, job.Delay(time.Duration(n)*time.Minute))
			require.NoError(t, err)
			<-time.After(time.Minute)
		}
		jobs := jobtest.Enqueued(t, queue, count)
		require.Len(t, jobs, 2)
		assert.Equal(t, []any{3, time.Minute, 0, time.Duration(0)}, []any{jobs[0].Args, jobs[0].Message.Delay, jobs[1].Args, jobs[1].Message.Delay})
		jobtest.RequireNotEnqueued(t, queue, greet)

		for want, check := range map[string]func(testing.TB){
			`found 0 jobs of type "greet", want 1; the queue has these types: map[count:2]`: func(t testing.TB) { jobtest.RequireEnqueued(t, queue, greet) },
			`found 2 jobs of type "count", want 1`:                                          func(t testing.TB) { jobtest.RequireEnqueued(t, queue, count) },
			`found 2 jobs of type "count", want none`:                                       func(t testing.TB) { jobtest.RequireNotEnqueued(t, queue, count) },
			"cannot decode":               func(t testing.TB) { jobtest.Enqueued(t, queue, job.Define[string]("count")) },
			"cannot list its messages":    func(t testing.TB) { jobtest.Enqueued(t, opaque{queue}, count) },
			`no handler for type "count"`: func(t testing.TB) { jobtest.Run(t, job.NewRouter(), count, 1) },
		} {
			assert.Contains(t, failure(t, check), want)
		}
	})
}

func TestRunTx_PassesTheTransaction(t *testing.T) {
	router := job.NewTxRouter[*[]string]()
	job.WorkTx(router, greet, func(_ context.Context, tx *[]string, name string, d *settle.Delivery) error {
		*tx = append(*tx, name, d.Key)
		return nil
	})
	var written []string
	assert.Equal(t, settle.Ack(), jobtest.RunTx(t, router, &written, greet, "ann", job.Key("k")))
	assert.Equal(t, []string{"ann", "k"}, written)
}
