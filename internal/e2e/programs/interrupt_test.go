//go:build !basic

package programs

import (
	"os"
	"os/signal"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// A shell starts background commands with SIGINT ignored, which the programs would inherit. They do not
// inherit a handler.
func TestMain(m *testing.M) {
	if signal.Ignored(os.Interrupt) {
		signal.Notify(make(chan os.Signal, 1), os.Interrupt)
	}
	os.Exit(m.Run())
}

func exitsOnASecondInterrupt(t *testing.T, b backend, p *process) {
	b.publish(t, "stuck")
	p.await("stuck is running")
	require.NoError(t, p.cmd.Process.Signal(os.Interrupt))
	p.await("shutdown is waiting")
	for {
		_ = p.cmd.Process.Signal(os.Interrupt) // it fails if the process has just exited
		select {
		case <-p.exited: // without the signal, that happens after DrainTimeout
			require.Equal(t, syscall.SIGINT, p.cmd.ProcessState.Sys().(syscall.WaitStatus).Signal())
			return
		case <-time.After(100 * time.Millisecond): // the program may not have called stop yet
		}
	}
}
