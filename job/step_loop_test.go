package job_test

import (
	"context"
	"crypto/sha256"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/format/steplog"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
)

var largeResult = strings.Repeat("x", 50_000)

// chargeAll runs a loop with one step for each name. It records the key of each iteration's step.
func chargeAll(ctx context.Context, names []string, result string, keys map[int]string) error {
	return errOf(job.Loop(ctx, "invoices", 0, func(ctx context.Context, i int) (int, bool, error) {
		_, err := job.Step(ctx, names[i], func(ctx context.Context) (string, error) {
			keys[i] = job.IdempotencyKey(ctx)
			return result, nil
		})
		return i + 1, i+1 < len(names), err
	}))
}

func invoiceNames(n int) (names []string) {
	for i := range n {
		names = append(names, fmt.Sprint("charge-", i))
	}
	return names
}

func keyOf(storedName string) string {
	return fmt.Sprintf("%.16x", sha256.Sum256([]byte("s 0 "+storedName)))
}

// The stored log is that of a release which keeps every result, and has no capacity for another.
func TestLoop_DropsTheResultsOfFinishedIterations(t *testing.T) {
	eachShop(t, time.Minute, func(t *testing.T, s *shop) {
		const stored, distinct = 20, 45
		names := append(invoiceNames(distinct), "charge-0", "charge-30")
		log := steplog.Log{Header: steplog.Header{Seed: "s"}, Entries: []steplog.Entry{
			{Name: "invoices", Kind: steplog.Loop, At: time.Now(), Value: fmt.Append(nil, stored), Iterations: stored, More: true, Scope: "/"},
		}}
		want := map[int]string{distinct: keyOf("invoices[45]/charge-0"), distinct + 1: keyOf("invoices[46]/charge-30")}
		for i, name := range names[:distinct] {
			if i >= stored {
				want[i] = keyOf(name)
				continue
			}
			log.Entries = append(log.Entries, steplog.Entry{
				Name: name, Kind: steplog.Step, At: time.Now(), Value: fmt.Appendf(nil, "%q", largeResult), Scope: fmt.Sprintf("invoices[%d]/", i),
			})
		}
		column, err := log.Encode()
		require.NoError(t, err)
		keys := map[int]string{}
		id := s.submit(t, func(ctx context.Context, _ *settle.Delivery) error { return chargeAll(ctx, names, largeResult, keys) })
		sqltest.Exec(t, s.Database(), fmt.Sprintf("UPDATE jobs SET steps = '%s'", column))
		stop := s.start(t, false)
		require.NoError(t, errOf(wait[struct{}](t, s, id)))
		stop()
		assert.Equal(t, want, keys)

		info, err := s.queue.Get(t.Context(), id)
		require.NoError(t, err)
		assert.Less(t, len(info.Steps), 1500)
		log, err = steplog.Parse(info.Steps)
		require.NoError(t, err)
		assert.Len(t, log.Marks, distinct)
	})
}

func TestLoop_RemembersADroppedNameInLaterRuns(t *testing.T) {
	keys := map[int]string{}
	r := runnerOf(t, func(ctx context.Context) error { return chargeAll(ctx, []string{`"é"`, "b", `"é"`, "b"}, "", keys) })
	for range 3 {
		r.InterruptAfter("invoices")
	}
	require.Equal(t, settle.Ack(), r.Run())
	require.Len(t, keys, 4)
	assert.NotEqual(t, keys[0], keys[2])
	assert.NotEqual(t, keys[1], keys[3])
}

func TestLoop_DropsTheResultsOfAnUnfinishedInnerLoop(t *testing.T) {
	r := runnerOf(t, func(ctx context.Context) error {
		return errOf(job.Loop(ctx, "outer", 0, func(ctx context.Context, i int) (int, bool, error) {
			_, err := job.Loop(ctx, "inner", 0, func(ctx context.Context, j int) (int, bool, error) {
				assert.NoError(t, errOf(job.Step(ctx, fmt.Sprint("step ", i, j), constant(1))))
				return j + 1, true, []error{nil, errDeclined}[j]
			})
			assert.ErrorIs(t, err, errDeclined)
			return i + 1, i < 2, nil
		}))
	})
	require.Equal(t, settle.Ack(), r.Run())
	assert.Equal(t, []string{"outer"}, r.Steps())
}

func TestLoop_AllocatesLinearly(t *testing.T) {
	allocations := func(iterations int) float64 {
		names := invoiceNames(iterations)
		return testing.AllocsPerRun(1, func() {
			r := runnerOf(t, func(ctx context.Context) error { return chargeAll(ctx, names, "", map[int]string{}) })
			require.Equal(t, settle.Ack(), r.Run())
		})
	}
	assert.Less(t, allocations(2000), 15*allocations(200))
}

func BenchmarkLoop(b *testing.B) {
	for _, iterations := range []int{100, 1000} {
		b.Run(fmt.Sprint(iterations), func(b *testing.B) {
			names := invoiceNames(iterations)
			for b.Loop() {
				r := runnerOf(b, func(ctx context.Context) error { return chargeAll(ctx, names, largeResult[:5000], map[int]string{}) })
				require.Equal(b, settle.Ack(), r.Run())
			}
		})
	}
}
