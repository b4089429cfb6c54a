//go:build unix

package faults

import (
	"os"
	"path/filepath"
	"syscall"
	"testing"
)

// Exclusive blocks until no other test, in any process, holds the named server, and holds it until
// the test ends. Tests of different packages that stop or reconfigure the same server call it first.
func Exclusive(t testing.TB, server string) {
	t.Helper()
	f, err := os.OpenFile(filepath.Join(os.TempDir(), "settle-test-"+server+".lock"), os.O_RDONLY|os.O_CREATE, 0o644)
	if err != nil {
		t.Fatalf("faults: %v", err)
	}
	t.Cleanup(func() { _ = f.Close() })
	for err = syscall.EINTR; err == syscall.EINTR; {
		err = syscall.Flock(int(f.Fd()), syscall.LOCK_EX)
	}
	if err != nil {
		t.Fatalf("faults: %v", err)
	}
}
