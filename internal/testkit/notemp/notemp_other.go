//go:build !linux || !(amd64 || arm64)

package notemp

import "testing"

// Restrict skips the test on this platform.
func Restrict(t testing.TB) {
	t.Skip("hiding the temporary directories needs Linux on amd64 or arm64")
}
