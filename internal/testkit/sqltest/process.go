package sqltest

import (
	"bufio"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"
)

// This file runs the test binary as child processes, which tests can kill.

// The environment variables that give a child process its role and a JSON list of arguments.
const (
	childRole = "SETTLE_TEST_CHILD"
	childArgs = "SETTLE_TEST_CHILD_ARGS"
)

// Main implements TestMain. It runs the tests and checks for leaked goroutines. In a child process
// started by [Spawn], it runs the requested role instead.
func Main(m *testing.M, roles map[string]func(args []string) error) {
	role := os.Getenv(childRole)
	if role == "" {
		goleak.VerifyTestMain(m)
		return
	}
	var args []string
	err := json.Unmarshal([]byte(os.Getenv(childArgs)), &args)
	if err == nil {
		err = roles[role](args)
	}
	if err != nil {
		fmt.Println("error:", err)
		os.Exit(1)
	}
	os.Exit(0)
}

// Process is a child process started by [Spawn].
type Process struct {
	cmd *exec.Cmd
	out *bufio.Scanner
}

// Spawn starts a process, which is killed when the test ends.
func Spawn(t testing.TB, role string, args ...string) *Process {
	t.Helper()
	return SpawnFrom(t, os.Args[0], role, args...)
}

// SpawnFrom is like [Spawn] for another build of the tests.
func SpawnFrom(t testing.TB, program, role string, args ...string) *Process {
	t.Helper()
	list, err := json.Marshal(args)
	require.NoError(t, err)
	cmd := exec.Command(program)
	cmd.Env = append(os.Environ(), childRole+"="+role, childArgs+"="+string(list))
	cmd.Stderr = t.Output() // so that a failure shows a panic or a data race of the process
	out, err := cmd.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	p := &Process{cmd: cmd, out: bufio.NewScanner(out)}
	t.Cleanup(p.Kill)
	return p
}

// Kill sends SIGKILL and waits for the process to exit.
func (p *Process) Kill() {
	_ = p.cmd.Process.Kill()
	_ = p.cmd.Wait()
}

// Stop sends SIGTERM and waits for the process to end. It kills a process that takes too long.
func (p *Process) Stop() error {
	defer time.AfterFunc(Deadline, func() { _ = p.cmd.Process.Kill() }).Stop()
	_ = p.cmd.Process.Signal(syscall.SIGTERM) // Wait reports a process that has ended already
	return p.cmd.Wait()
}

// Wait waits for the process to end by itself.
func (p *Process) Wait() error { return p.cmd.Wait() }

// Signal sends a signal to the process.
func (p *Process) Signal(s os.Signal) error { return p.cmd.Process.Signal(s) }

// Lines reads up to n lines of the process's output. It returns fewer if the process exits, and
// kills the process after Deadline.
func (p *Process) Lines(n int) []string {
	defer time.AfterFunc(Deadline, func() { _ = p.cmd.Process.Kill() }).Stop()
	var all []string
	for len(all) < n && p.out.Scan() {
		all = append(all, p.out.Text())
	}
	return all
}

// Line reads the next line, and reports false if there is none.
func (p *Process) Line() bool { return p.out.Scan() }
