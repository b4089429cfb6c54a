//go:build linux && (amd64 || arm64)

package notemp

import (
	"runtime"
	"syscall"
	"testing"
	"unsafe"

	"github.com/stretchr/testify/require"
)

// Constants of the kernel that package syscall lacks.
const (
	accessOnAMD64  = 21 // arm64 has only faccessat
	writeAndSearch = 3  // W_OK|X_OK
	noNewPrivs     = 38
	filterMode     = 2
	allow          = 0x7fff0000
	failWith       = 0x00050000
	firstArgument  = 16 // its offset in struct seccomp_data, which begins with the call's number
)

// Restrict affects the calling goroutine until it ends, and every process that the goroutine starts.
// Call it from the test's own goroutine.
//
// SQLite calls access with W_OK|X_OK for each candidate directory, including SQLITE_TMPDIR. A seccomp
// filter answers that call as a read-only file system does. Databases remain writable.
func Restrict(t testing.TB) {
	t.Helper()
	runtime.LockOSThread() // without an unlock, the thread and its filter end with the goroutine
	filter := rejectAccess(syscall.SYS_FACCESSAT, 2)
	if runtime.GOARCH == "amd64" {
		filter = append(filter, rejectAccess(accessOnAMD64, 1)...)
	}
	filter = append(filter, syscall.SockFilter{Code: syscall.BPF_RET, K: allow})
	program := syscall.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	_, _, errno := syscall.RawSyscall6(syscall.SYS_PRCTL, noNewPrivs, 1, 0, 0, 0, 0)
	require.Zero(t, errno, "giving up new privileges")
	_, _, errno = syscall.RawSyscall(syscall.SYS_PRCTL, syscall.PR_SET_SECCOMP, filterMode, uintptr(unsafe.Pointer(&program)))
	require.Zero(t, errno, "installing the seccomp filter")
}

// rejectAccess returns instructions that fail a system call if its mode argument is writeAndSearch.
func rejectAccess(call, modeArgument uint32) []syscall.SockFilter {
	const load = syscall.BPF_LD | syscall.BPF_W | syscall.BPF_ABS
	const ifEqual = syscall.BPF_JMP | syscall.BPF_JEQ
	return []syscall.SockFilter{
		{Code: load, K: 0},
		{Code: ifEqual, K: call, Jf: 3},
		{Code: load, K: firstArgument + 8*modeArgument},
		{Code: ifEqual, K: writeAndSearch, Jf: 1},
		{Code: syscall.BPF_RET, K: failWith | uint32(syscall.EROFS)},
	}
}
