// Package notemp starts processes in which SQLite finds no writable temporary directory, as on a
// read-only root file system. It needs no privileges, and has the same effect for root.
package notemp

import (
	"os"
	"os/exec"
	"testing"

	"github.com/stretchr/testify/require"
)

const childVariable = "SETTLE_TEST_NOTEMP"

// Run runs the body of a top-level test in a new process that has no temporary directory.
func Run(t *testing.T, body func()) {
	t.Helper()
	if os.Getenv(childVariable) == "" {
		Restrict(t)
	}
	RunWith(t, nil, body)
}

// RunWith runs the body of a top-level test in a new process with more environment variables. SQLite
// reads its variables only once, so a test cannot change them in its own process.
func RunWith(t *testing.T, env []string, body func()) {
	t.Helper()
	if os.Getenv(childVariable) != "" {
		body()
		return
	}
	program, err := os.Executable()
	require.NoError(t, err)
	child := exec.CommandContext(t.Context(), program, "-test.v", "-test.run=^"+t.Name()+"$")
	child.Env = append(os.Environ(), childVariable+"=1")
	child.Env = append(child.Env, env...)
	out, err := child.CombinedOutput()
	require.NoError(t, err, "%s", out)
	require.Contains(t, string(out), "--- PASS: "+t.Name())
}
