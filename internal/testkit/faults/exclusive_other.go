//go:build !unix

package faults

import "testing"

// Exclusive skips the test: servers can be stopped and reconfigured only on Unix.
func Exclusive(t testing.TB, server string) {
	t.Helper()
	t.Skipf("%s cannot be controlled on this system", server)
}
