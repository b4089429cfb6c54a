package outage

import (
	"cmp"
	"time"

	"github.com/settlemq/settle/internal/util/throttle"
)

// logInterval is the interval between log lines during an outage.
const logInterval = time.Minute

// Log logs both ends of an outage. It is safe for concurrent use.
type Log struct {
	// Failure logs the first error, and then one per minute.
	Failure func(err error)
	// Recovery logs the first success after a logged failure. It may be nil.
	Recovery func(after time.Duration)
	// Shared, if set, throttles several logs together.
	Shared *throttle.Gate

	own    throttle.Gate
	logged Memory
}

// Failed records a failure. It does nothing if l is nil.
func (l *Log) Failed(err error) {
	if l != nil && cmp.Or(l.Shared, &l.own).Allow(logInterval) {
		l.logged.Begins()
		l.Failure(err)
	}
}

// Succeeded records a success. It does nothing if l is nil.
func (l *Log) Succeeded() {
	if l == nil {
		return
	}
	if after := l.logged.Ends(); after > 0 && l.Recovery != nil {
		l.Recovery(after.Round(time.Millisecond))
	}
}
