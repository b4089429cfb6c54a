package job_test

import (
	"context"
	"fmt"
	"runtime"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/job"
)

// manySteps returns a runner for a job with n steps, every tenth of which is nested and sets the job's result.
func manySteps(t testing.TB, n int) func() settle.Outcome {
	result := constant(strings.Repeat("x", 100))
	return runnerOf(t, func(ctx context.Context) (err error) {
		for i := 0; i < n && err == nil; i++ {
			name := fmt.Sprint("item ", i)
			if i%10 > 0 {
				err = errOf(job.Step(ctx, name, result))
				continue
			}
			err = inStep(name, inStep(name+" inner", func(ctx context.Context) error { return job.SetResult(ctx, i) }))(ctx)
		}
		return err
	}).Run
}

// Copying or encoding the earlier steps for each new one would show in the allocated bytes.
func TestSteps_AllocateLinearly(t *testing.T) {
	allocated := func(n int) uint64 {
		run := manySteps(t, n)
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		require.Equal(t, settle.Ack(), run())
		require.Equal(t, settle.Ack(), run())
		runtime.ReadMemStats(&after)
		return after.TotalAlloc - before.TotalAlloc
	}
	assert.Less(t, allocated(3000), 15*allocated(300))
}

func BenchmarkSteps(b *testing.B) {
	for _, n := range []int{300, 3000} {
		b.Run(fmt.Sprint(n), func(b *testing.B) {
			for b.Loop() {
				require.Equal(b, settle.Ack(), manySteps(b, n)())
			}
		})
	}
}
