package sqltest

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// This file holds the connection faults that the PostgreSQL and MySQL tests share. In each
// function, handled returns the number of handler calls so far.

// WaitForHandled waits until handlers have been called n times.
func WaitForHandled(t *testing.T, handled func() int, n int) {
	t.Helper()
	require.Eventually(t, func() bool { return handled() >= n }, Deadline, time.Millisecond)
}

// FaultyProxy is a proxy between the consumer and the database that can break connections.
type FaultyProxy interface {
	Sever() int
	Refuse()
	Restore()
}

// SeverRepeatedly returns a fault that cuts all connections after each step handler calls.
func SeverRepeatedly(t *testing.T, proxy FaultyProxy, times, step int) func(handled func() int) {
	return func(handled func() int) {
		for i := range times {
			WaitForHandled(t, handled, step*(i+1))
			proxy.Sever()
		}
	}
}

// FailOverTwice returns a fault that imitates two failovers behind a proxy, step handler calls
// apart. Each cuts all connections and rejects new ones for 200 ms.
func FailOverTwice(t *testing.T, proxy FaultyProxy, step int) func(handled func() int) {
	return func(handled func() int) {
		for i := range 2 {
			WaitForHandled(t, handled, step*(i+1))
			proxy.Refuse()
			proxy.Sever()
			time.Sleep(200 * time.Millisecond)
			proxy.Restore()
		}
	}
}
