package services

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// patience is the timeout of one command on a service. The slowest command starts a broker.
const patience = 5 * time.Minute

// externalServer is the exit code of scripts/services.sh for a server that it did not start.
const externalServer = 77

// Kill sends SIGKILL to the server and waits until its process has exited.
func Kill(t testing.TB, s Service) {
	t.Helper()
	control(t, "kill", s)
}

// Stop stops the server gracefully and waits until its process has exited.
func Stop(t testing.TB, s Service) {
	t.Helper()
	control(t, "halt", s)
}

// Freeze suspends all processes of a PostgreSQL server until Stop. Its connections stay open.
func Freeze(t testing.TB, s Service) {
	t.Helper()
	control(t, "freeze", s)
}

// Start starts the server if it is not running, and waits until it is ready.
func Start(t testing.TB, s Service) {
	t.Helper()
	control(t, "start", s)
}

// Restart stops the server gracefully, starts it, and waits until it is ready.
func Restart(t testing.TB, s Service) {
	t.Helper()
	control(t, "restart", s)
}

// Ctl runs the server's admin command and returns its output. On RabbitMQ that is rabbitmqctl, with
// arguments such as add_vhost or set_vm_memory_high_watermark.
func Ctl(t testing.TB, s Service, arguments ...string) string {
	t.Helper()
	return control(t, "ctl", s, arguments...)
}

// control runs scripts/services.sh. It works only on servers that the script started. For an external
// server, it skips the test with the script's message, or fails it in CI.
func control(t testing.TB, verb string, s Service, arguments ...string) string {
	t.Helper()
	// Do not use the test's context: cleanups restore servers after it is cancelled.
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	cmd := exec.CommandContext(ctx, "bash", append([]string{script(t), verb, string(s)}, arguments...)...)
	var said strings.Builder
	cmd.Stderr = &said
	printed, err := cmd.Output()
	if cmd.ProcessState.ExitCode() == externalServer && !inCI() {
		t.Skipf("%s", said.String())
	}
	if err != nil {
		t.Fatalf("services: %s %s %s: %v\n%s%s", verb, s, strings.Join(arguments, " "), err, printed, said.String())
	}
	return string(printed)
}

// script finds scripts/services.sh in a parent of the test's working directory.
func script(t testing.TB) string {
	t.Helper()
	folder, err := os.Getwd()
	if err != nil {
		t.Fatalf("services: %v", err)
	}
	for at := folder; ; at = filepath.Dir(at) {
		path := filepath.Join(at, "scripts", "services.sh")
		if _, err := os.Stat(path); err == nil {
			return path
		}
		if at == filepath.Dir(at) {
			t.Fatalf("services: no scripts/services.sh above %s: Kill, Start, Restart and Ctl work in a checkout only", folder)
		}
	}
}
