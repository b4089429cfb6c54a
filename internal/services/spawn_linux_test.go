package services

import (
	"os/exec"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// A server that nobody can find cannot be stopped, and keeps its port from the next start.
func TestAProcessIsFoundAfterItsStartWasInterrupted(t *testing.T) {
	home := t.TempDir()
	shell := func(commands string) error {
		return exec.Command("bash", "-c", "home=$1; source ../../scripts/services/lib/process.sh; "+commands, "bash", home).Run()
	}
	require.NoError(t, shell("read() { exit 0; }; spawn server sleep 30; exit 1"), "the caller ends when it first reads the pid file")
	require.Eventually(t, func() bool { return shell("running server") == nil }, 20*time.Second, 10*time.Millisecond)
	require.NoError(t, shell("halt server TERM 5"))
}
