//go:build !basic

package programs

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/testkit/services"
)

const (
	crashStatus = 42 // as in testdata/harness.go
	// crashLoop is the number of crashes that fails the test. Isolation takes 6, and the attempt limit 25.
	crashLoop = 15
)

// process runs a program, and restarts it after a crash as a supervisor does.
type process struct {
	t       *testing.T
	binary  string
	args    []string
	log     *os.File // the output of all starts
	cmd     *exec.Cmd
	exited  chan struct{}
	crashes int
}

func newProcess(t *testing.T, binary string, args []string) *process {
	log, err := os.OpenFile(filepath.Join(t.TempDir(), "log"), os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	require.NoError(t, err)
	p := &process{t: t, binary: binary, args: args, log: log}
	t.Cleanup(func() {
		assert.NoError(t, log.Close())
		assert.NotContains(t, p.output(), "DATA RACE")
		t.Logf("%d crashes; output:\n%s", p.crashes, p.output())
	})
	return p
}

// start starts the program, which is killed when the test ends.
func (p *process) start() {
	cmd := exec.CommandContext(p.t.Context(), p.binary, p.args...)
	cmd.Stdout = p.log
	cmd.Stderr = p.log
	require.NoError(p.t, cmd.Start())
	exited := make(chan struct{})
	go func() {
		defer close(exited)
		_ = cmd.Wait() // the callers check ProcessState
	}()
	p.t.Cleanup(func() { <-exited })
	p.cmd = cmd
	p.exited = exited
}

// terminate sends SIGTERM, and expects an exit with status 0.
func (p *process) terminate() {
	require.NoError(p.t, p.cmd.Process.Signal(syscall.SIGTERM))
	select {
	case <-p.exited:
		require.Zero(p.t, p.cmd.ProcessState.ExitCode(), "exit status after SIGTERM")
	case <-time.After(services.Patience(time.Minute)):
		p.t.Fatal("the program ignores SIGTERM")
	}
}

func (p *process) output() string { return read(p.t, p.log.Name()) }

// await keeps the program running until it has printed text.
func (p *process) await(text string) {
	p.until(text, 100*time.Millisecond, func() bool { return strings.Contains(p.output(), text) })
}

// until keeps the program running until condition holds.
func (p *process) until(what string, every time.Duration, condition func() bool) {
	deadline := time.After(services.Patience(3 * time.Minute))
	poll := time.Tick(every)
	for !condition() {
		select {
		case <-p.exited:
			require.Equal(p.t, crashStatus, p.cmd.ProcessState.ExitCode(), "exit status while waiting for %q", what)
			p.crashes++
			require.Less(p.t, p.crashes, crashLoop, "the program is in a crash loop")
			p.start()
		case <-deadline:
			p.t.Fatalf("timed out waiting for %q", what)
		case <-poll:
		}
	}
}
