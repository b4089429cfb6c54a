package main

import (
	"os"
	"os/exec"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
)

// asProgram is the environment variable that makes the test binary run main instead of the tests.
const asProgram = "SETTLE_TEST_AS_PROGRAM"

func TestMain(m *testing.M) {
	if os.Getenv(asProgram) != "" {
		main()
	}
	goleak.VerifyTestMain(m)
}

// A child process is killed with SIGKILL during a redrive, and the redrive is then repeated. A row is
// in exactly one queue at any time, so no message may be lost or duplicated. Packages rabbit and
// pulsar, which redrive by copying, have their own versions of this test.
func TestRedrive_SurvivesKill(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	n := 1_000
	kills := 1
	if services.All() {
		n = 20_000
		kills = 2
	}
	eachDatabase(t, func(t *testing.T, flags []string, queue string, q source) {
		dead := queue + deadSuffix
		total := 0
		fill := func() {
			for range n / 1000 {
				batch := make([]settle.Message, 1000)
				for i := range batch {
					batch[i] = settle.Message{To: dead, Body: []byte(strconv.Itoa(total + i))}
				}
				require.NoError(t, q.Publish(t.Context(), batch...))
				total += len(batch)
			}
		}
		fill()
		depth := func() settle.Depth {
			d, err := q.(settle.DepthSource).Depth(t.Context(), dead)
			assert.NoError(t, err)
			return d
		}
		redrive := append(flags[:len(flags):len(flags)], "dead", "redrive", "-all", dead)
		for killed := 0; killed < kills; {
			before := *depth().Ready
			child := exec.Command(os.Args[0], redrive...)
			child.Env = append(os.Environ(), asProgram+"=yes")
			child.Stderr = os.Stderr
			require.NoError(t, child.Start())
			assert.Eventually(t, func() bool { return *depth().Ready >= min(before+n/10, total) }, deadline, time.Duration(n)*2*time.Microsecond, "the child process made no progress")
			require.NoError(t, child.Process.Kill())
			_ = child.Wait()
			if *depth().Ready < total {
				killed++
				continue
			}
			// On a busy machine the process can finish before the kill arrives.
			require.Less(t, total, 20*n, "the child process always finished before the kill")
			fill()
		}
		// MySQL may still be executing statements from the killed process. The second redrive reports
		// those rows as changed by another client, so a partial result is acceptable.
		last := call(t, "", redrive...)
		assert.Contains(t, []int{exitOK, exitPartial}, last.code, last.errs)
		assert.Eventually(t, func() bool {
			now := depth()
			return *now.Ready == total && *now.Dead == 0
		}, deadline, time.Millisecond, "every message must be redriven exactly once")
	})
}
