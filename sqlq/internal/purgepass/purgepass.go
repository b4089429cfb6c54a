// Package purgepass paces the deletion of old rows. It sizes the transactions, and limits the cost of
// rows that the database protects.
package purgepass

import (
	"time"

	"github.com/settlemq/settle/internal/util/backoff"
)

const (
	// MaxRejected is the number of rejected deletions that interrupts a round. Each costs about two
	// transactions.
	MaxRejected = 1000
	// fewRejected is the number of rejected deletions that every round can afford.
	fewRejected = 100
	// The pause after an interrupted round doubles from firstPurgePause to longestPurgePause.
	firstPurgePause   = time.Second
	longestPurgePause = time.Minute
	// A new pass begins rewindRounds or rewindAfter after the last interruption, whichever comes first.
	rewindRounds = 60
	rewindAfter  = time.Hour
)

// Pass limits the cost of rows that a foreign key or trigger protects. A pass goes over the old
// rows of a table once, oldest first, and may take many rounds of a service. Its owner keeps the
// position, so that a protected row is tried once per pass. The zero value is a new pass.
type Pass struct {
	// OneRound is for a caller that waits for the whole pass, which is then never interrupted.
	OneRound bool
	// Rejection is the reason why the latest protected row was not deleted, or nil.
	Rejection error
	// Rejected is the number of rejected deletions.
	Rejected int

	earlier       int // the value of Rejected when the round began
	interruptions int
	rounds        int // since the last interruption
}

// Reject records that the database has rejected the deletion of one row.
func (p *Pass) Reject(err error) {
	p.Rejection = err
	p.Rejected++
}

// Interrupted reports whether the round must end. The next one continues at its position.
func (p *Pass) Interrupted() bool { return !p.OneRound && p.Rejected-p.earlier >= MaxRejected }

// CheapToRepeat reports whether the next round may start a new pass, and so notice immediately when the
// protected rows can be deleted.
func (p *Pass) CheapToRepeat() bool { return p.Rejected <= fewRejected }

// Pause returns the time until the next round of a service whose usual interval is every.
func (p *Pass) Pause(every time.Duration) time.Duration {
	if !p.Interrupted() {
		return every
	}
	return min(every, backoff.Double(firstPurgePause, longestPurgePause, p.interruptions))
}

// NextRound begins a round, and reports whether the pass has expired. The owner then starts a new one
// at the oldest row.
func (p *Pass) NextRound(every time.Duration) (expired bool) {
	p.rounds++
	if p.Interrupted() {
		p.interruptions++
		p.rounds = 0
	}
	p.earlier = p.Rejected
	return p.rounds >= rewindRounds || time.Duration(p.rounds)*every >= rewindAfter
}
