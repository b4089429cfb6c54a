package services

import (
	"os/exec"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// The script exits while it spawns a process. A later call must still find the process. Otherwise the
// server could not be stopped, and would block its port at the next start.
func TestSpawn_RecordsTheProcessWhenInterrupted(t *testing.T) {
	home := t.TempDir()
	shell := func(commands string) error {
		return exec.Command("bash", "-c", "home=$1; source ../../../scripts/services/lib/process.sh; "+commands, "bash", home).Run()
	}
	require.NoError(t, shell("read() { exit 0; }; spawn server sleep 30; exit 1"), "the caller ends when it first reads the pid file")
	require.Eventually(t, func() bool { return shell("running server") == nil }, 20*time.Second, 10*time.Millisecond)
	require.NoError(t, shell("halt server TERM 5"))
}
