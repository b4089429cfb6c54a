package consume

import (
	"time"

	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file decides how many rows a [prefetcher] keeps waiting. Table.ClaimAhead fixes that number. Otherwise a row
// waits only if a worker is about to need it. A round is the time in which each worker takes one row. While a backlog
// moves in short rounds, the rows that the process starts within a window are claimed early, and at least one round.
// For example, 8 workers that finish 20,000 jobs a second keep 200 to 400 rows waiting.

const (
	// The window lasts windowClaims claims, so that a claim returns before the other rows are used up. Its maximum is
	// how long a new job of a higher priority may have to wait. That job also waits for a claim, so if even the fastest
	// claim takes longer, as across a slow network, the maximum is one and a half of those.
	windowClaims = 3
	minWindow    = 10 * time.Millisecond
	maxWindow    = 20 * time.Millisecond

	maxWaitingRows  = 1024    // unless a round has more
	maxWaitingBytes = 4 << 20 // of bodies, unless a round has more

	sampleRounds = 4 // consecutive rounds from which their length is estimated
	// A round is short if it takes less than shortRoundClaims claims, and less than maxShortRound.
	shortRoundClaims = 10
	maxShortRound    = 250 * time.Millisecond
	// A row may wait for patienceRounds rounds, two windows or minPatience, whichever is longest.
	patienceRounds = 3
	minPatience    = 50 * time.Millisecond
)

// prefetchSize is the part of a [prefetcher] that does no I/O.
type prefetchSize struct {
	round   int // the rows of one round
	most    int // the limit of size
	isFixed bool

	size     int           // the rows that may wait
	patience time.Duration // how long a row may wait; 0 while nothing is claimed ahead
	fastest  time.Duration // of the backlog's claims
	sample   claimSample
}

// claimSample sums up consecutive claims of a backlog.
type claimSample struct {
	began               time.Time
	rows, bytes, claims int
	claimTime           time.Duration
}

// newPrefetchSize returns the zero value if rows must not wait by default, or would gain nothing. Without MaxCrashes, a
// crash would spend their attempts. MaxCrashes also implies a lease, the built-in claim and no lanes.
func newPrefetchSize(s *consumer) prefetchSize {
	r := &s.reg
	z := prefetchSize{round: r.Workers * r.Batch, most: max(r.Workers, maxWaitingRows)}
	switch fixed := s.layout.ClaimAhead; {
	case fixed > 0:
		return prefetchSize{round: z.round, most: fixed, size: fixed, isFixed: true}
	case r.MaxCrashes == 0 || r.Batch > 1 || s.layout.FIFO || s.queue.DB.OneWriter:
		return prefetchSize{}
	case !r.DefaultPrefetch:
		z.most = min(z.most, r.Prefetch-r.Workers)
	}
	z.reset()
	return z
}

// reset stops claiming ahead until a new sample allows it.
func (z *prefetchSize) reset() {
	z.patience = 0
	z.fastest = never
	z.sample = claimSample{}
	if !z.isFixed {
		z.size = min(z.round, z.most)
	}
}

// measure adds a claim of a backlog to the sample, and applies a complete sample. The size at most doubles, because a
// few claims in quick succession say little about the workers.
func (z *prefetchSize) measure(rows []*row, took time.Duration, now time.Time) {
	z.fastest = min(z.fastest, took)
	sample := &z.sample
	if sample.began.IsZero() {
		sample.began = now
		return
	}
	sample.rows += len(rows)
	sample.bytes += bodyBytes(rows)
	sample.claims++
	sample.claimTime += took
	if sample.rows < max(sampleRounds*z.round, 2*z.size) {
		return
	}
	perRow := max(now.Sub(sample.began)/time.Duration(sample.rows), 1)
	perClaim := sample.claimTime / time.Duration(sample.claims)
	window := min(max(windowClaims*perClaim, minWindow), max(maxWindow, 3*z.fastest/2), maxShortRound)
	z.patience = 0
	if round := perRow * time.Duration(z.round); round < min(shortRoundClaims*perClaim, maxShortRound) {
		z.patience = max(patienceRounds*round, 2*window, minPatience)
	}
	// Rounding up lets a size of 1 grow if the claims are what limits the rate.
	wanted := min(int((window+perRow-1)/perRow), 2*z.size, maxWaitingBytes/(1+sample.bytes/sample.rows))
	z.size = min(max(wanted, z.round), z.most)
	*sample = claimSample{began: now}
}

func bodyBytes(rows []*row) (n int) {
	for _, r := range rows {
		n += len(r.Body)
	}
	return n
}

// isOversized reports whether a claim ahead has met much larger bodies than those for which it was sized.
func (s *core) isOversized(rows, bytes int) bool {
	return s.layout.ClaimAhead == 0 && rows > s.reg.Workers && bytes > 2*maxWaitingBytes
}

// boundedRows ends the result of a claim ahead once it is oversized. The claim is then rolled back.
type boundedRows struct {
	driver.Rows
	s           *core
	scan        *schema.Scanner // has the last row
	rows, bytes int
}

func (b *boundedRows) Next() bool {
	if b.rows > 0 {
		b.bytes += len(b.scan.Payload)
	}
	b.rows++
	return !b.s.isOversized(b.rows-1, b.bytes) && b.Rows.Next()
}
