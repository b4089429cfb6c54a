// Package fakeclock runs a test against a real PostgreSQL server on the fake clock of testing/synctest.
// The server follows that clock, and the clock stands still while the server works. Leases and timeouts
// therefore cost no real time, and a slow machine cannot make them expire. Only tests import the package.
//
// The server's own timeouts, such as lock_timeout, still use real time. A listener gets a notification
// at the fake time of its commit, if the sender is on the same clock.
package fakeclock

import (
	"runtime/debug"
	"testing"
	"testing/synctest"
	"time"

	"github.com/settlemq/settle/internal/testkit/services"
)

// Test is like [synctest.Test], but panics if the test is stuck. The fake clock stands still while a
// goroutine spins or waits for a mutex.
func Test(t *testing.T, test func(*testing.T)) {
	watchdog := time.AfterFunc(services.Patience(2*time.Minute), func() {
		debug.SetTraceback("all")
		panic("the fake clock is stuck in " + t.Name())
	})
	defer watchdog.Stop()
	synctest.Test(t, test)
}
