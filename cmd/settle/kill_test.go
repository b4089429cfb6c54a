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
	"github.com/settlemq/settle/internal/services"
)

// asProgram tells the test binary that it is the command.
const asProgram = "SETTLE_TEST_AS_PROGRAM"

func TestMain(m *testing.M) {
	if os.Getenv(asProgram) != "" {
		main()
	}
	goleak.VerifyTestMain(m)
}

// Sending back is killed in the middle, by kill -9, and called once more: a row is in one place at any time, so that each
// message is there once. Package rabbit and package pulsar have the same for their copies.
func TestSendingBackIsKilled(t *testing.T) {
	t.Parallel()
	n := 1_000
	kills := 1
	if services.All() {
		n = 100_000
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
		sendBack := append(flags[:len(flags):len(flags)], "dead", "send-back", "-all", dead)
		for killed := 0; killed < kills; {
			before := *depth().Ready
			child := exec.Command(os.Args[0], sendBack...)
			child.Env = append(os.Environ(), asProgram+"=yes")
			child.Stderr = os.Stderr
			require.NoError(t, child.Start())
			assert.Eventually(t, func() bool { return *depth().Ready >= min(before+n/10, total) }, deadline, time.Duration(n)*2*time.Microsecond, "the process sends back")
			require.NoError(t, child.Process.Kill())
			_ = child.Wait()
			if *depth().Ready < total {
				killed++
				continue
			}
			// On a busy machine the process can finish before the kill arrives.
			require.Less(t, total, 20*n, "it was never killed in the middle")
			fill()
		}
		// MySQL may still be making true what the process had sent it: those letters are told as somebody else's.
		last := call(t, "", sendBack...)
		assert.Contains(t, []int{exitOK, exitPartial}, last.code, last.errs)
		assert.Eventually(t, func() bool {
			now := depth()
			return *now.Ready == total && *now.Dead == 0
		}, deadline, time.Millisecond, "none is lost, and none is there twice")
	})
}
