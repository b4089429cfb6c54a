// Package fakeclock runs a test against a real PostgreSQL server on the fake clock of testing/synctest.
// The server follows that clock, and the clock stands still while the server works. Leases and timeouts
// therefore cost no real time, and a slow machine cannot make them expire. Only tests import the package.
//
// The server's own timeouts, such as lock_timeout, still use real time. A listener gets a notification
// at the fake time of its commit, if the sender is on the same clock.
package fakeclock

import (
	"runtime/debug"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/settlemq/settle/internal/testkit/services"
)

// progress has an *atomic.Bool for the name of each running [Test]. Its [Clock] sets it whenever fake time moves.
var progress sync.Map

// Test is like [synctest.Test], but panics if the test is stuck. The fake clock stands still while a
// goroutine spins or waits for a mutex. A test may take any real time while its [Clock] keeps moving.
func Test(t *testing.T, test func(*testing.T)) {
	moved := new(atomic.Bool)
	progress.Store(t.Name(), moved)
	defer progress.Delete(t.Name())
	checks := time.NewTicker(services.Patience(2 * time.Minute))
	defer checks.Stop()
	done := make(chan struct{})
	defer close(done)
	go func() {
		if getsStuck(checks.C, done, moved) {
			debug.SetTraceback("all")
			panic("the fake clock is stuck in " + t.Name())
		}
	}()
	synctest.Test(t, test)
}

// getsStuck returns true at the first check without a move since the previous one, or false once done is closed.
func getsStuck(checks <-chan time.Time, done <-chan struct{}, moved *atomic.Bool) bool {
	for {
		select {
		case <-done:
			return false
		case <-checks:
			if !moved.Swap(false) {
				return true
			}
		}
	}
}

// noteProgress records that fake time has moved in a test.
func noteProgress(t *testing.T) {
	if moved, ok := progress.Load(t.Name()); ok {
		moved.(*atomic.Bool).Store(true)
	}
}
