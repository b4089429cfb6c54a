package consume

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

func TestLeasedWrite_Limits(t *testing.T) {
	const ms, s = time.Millisecond, time.Second
	for name, c := range map[string]struct {
		change func(*leasedWrite) // of a first try with 24 s of a lease of 30 s left
		want   writeLimits
	}{
		"first try":        {func(*leasedWrite) {}, writeLimits{s, 6 * s, 16 * s}},
		"second try":       {func(w *leasedWrite) { w.timeouts = 1 }, writeLimits{s, 18 * s, 16 * s}},
		"third try":        {func(w *leasedWrite) { w.timeouts = 2 }, writeLimits{2 * s, 0, 16 * s}},
		"tenth try":        {func(w *leasedWrite) { w.timeouts = 9 }, writeLimits{10 * s, 0, 16 * s}},
		"slow server":      {func(w *leasedWrite) { w.latency = s }, writeLimits{2 * s, 6 * s, 16 * s}},
		"very slow server": {func(w *leasedWrite) { w.latency = 10 * s }, writeLimits{5 * s, 6 * s, 16 * s}},
		"slow claim":       {func(w *leasedWrite) { w.claimTook = 3 * s }, writeLimits{3 * s, 6 * s, 16 * s}},
		"slow table":       {func(w *leasedWrite) { w.share.took = 5 * s }, writeLimits{s, 10 * s, 16 * s}},
		"expired lease":    {func(w *leasedWrite) { w.share = leaseShare{} }, writeLimits{s, 0, 0}},
		"lease of 5 s":     {withLease(5 * s), writeLimits{500 * ms, minTry, 5 * s * 2 / 3}},
		"lease of 2.4 s":   {withLease(2400 * ms), writeLimits{250 * ms, minTry, 1600 * ms}},
		"lease of 1.2 s":   {withLease(1200 * ms), writeLimits{150 * ms, minTry, 800 * ms}},

		"third try with the server's own lock timeout": {func(w *leasedWrite) {
			w.limitsLocks = false
			w.timeouts = 2
		}, writeLimits{s, 0, 16 * s}},
		"the client ends a lock wait": {func(w *leasedWrite) {
			w.limitsLocks = false
			w.reportsLocks = false
			w.claimTook = 3 * s
		}, writeLimits{3 * s, s, 16 * s}},
		"the client ends a lock wait on a slow table": {func(w *leasedWrite) {
			w.limitsLocks = false
			w.reportsLocks = false
			w.share.took = 2 * s
		}, writeLimits{s, 4 * s, 16 * s}},
		"the client ends only the first lock wait": {func(w *leasedWrite) {
			w.limitsLocks = false
			w.reportsLocks = false
			w.timeouts = 1
		}, writeLimits{s, 18 * s, 16 * s}},
	} {
		w := leasedWrite{lease: 30 * s, share: leaseShare{left: 24 * s, fresh: true}, limitsLocks: true, reportsLocks: true}
		c.change(&w)
		assert.Equal(t, c.want, w.limits(), name)
	}
}

// withLease gives a write a new lease of the given length.
func withLease(lease time.Duration) func(*leasedWrite) {
	return func(w *leasedWrite) {
		w.lease = lease
		w.share.left = lease
	}
}
