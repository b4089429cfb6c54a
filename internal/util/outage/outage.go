// Package outage recognizes connection failures, and retries calls during an outage. It also remembers
// since when something has failed, so that the log shows when that begins and when it is over.
package outage

import (
	"sync/atomic"
	"time"
)

// Memory is what is remembered of one thing that may fail. The zero value says that it goes well. Its methods may be called by several
// goroutines at once, of which one alone is told of each beginning and end.
type Memory struct {
	since atomic.Pointer[time.Time] // nil: it goes well
}

// Begins notes a failure and reports whether it is the first since all went well.
func (m *Memory) Begins() bool {
	if m.since.Load() != nil {
		return false
	}
	now := time.Now()
	return m.since.CompareAndSwap(nil, &now)
}

// Ends notes that all goes well, and returns for how long it did not; 0: it did before. That costs next to nothing.
func (m *Memory) Ends() time.Duration {
	if m.since.Load() == nil {
		return 0
	}
	return m.end()
}

func (m *Memory) end() time.Duration {
	since := m.since.Swap(nil)
	if since == nil { // another was faster
		return 0
	}
	return max(time.Since(*since), 1)
}
