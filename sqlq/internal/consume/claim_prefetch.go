package consume

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/internal/database"
)

// This file claims ahead in a table without ClaimAhead. Its rule is that a row waits in the process only
// if a worker is about to need it. A round is the time in which each worker takes one row. While a backlog
// moves in short rounds, the rows of the next round are claimed early. If one of them is not taken in time,
// they all go back to the table.

const (
	sampleRounds = 4 // consecutive rounds from which their length is estimated
	// A round is short if it takes less than shortRoundClaims claims, and less than maxShortRound.
	shortRoundClaims = 10
	maxShortRound    = 250 * time.Millisecond
	// A row may wait for patienceRounds rounds, or for minPatience if that is longer.
	patienceRounds = 3
	minPatience    = 50 * time.Millisecond
	// lateCall is how long Receive and Stop wait for a background call, whose connection may be silent.
	lateCall = time.Second

	maxPrefetchRows = 512 // per claim, as in a Receive
)

// errNeedsWorker is the error of a claim ahead that was rolled back because of one of its rows.
var errNeedsWorker = errors.New("the next row can be claimed only for an idle worker")

// needsWorker reports whether the row must not be claimed ahead. A crash would dead-letter it unstarted if
// its attempt limit is 1. An interrupted row may crash the process, which would interrupt the waiting rows.
func (r *row) needsWorker() bool {
	limit, known := r.attemptLimit()
	return limit == 1 || !known || r.Crashes > 0
}

// prefetcher claims rows in the background, and keeps them until Receive asks for them. The runtime never
// sees a waiting row, so its limits apply as if the row were still in the table.
//
// It is safe for concurrent use. It is nil in a session that never prefetches.
type prefetcher struct {
	s       *consumer
	claims  *claims
	size    int    // the most rows that may wait
	changed signal // given when a background call ends

	mu       sync.Mutex // guards the fields below
	rows     []*row     // waiting, in the order of their claims
	wanted   int        // rows that running Receive calls have asked for
	claiming int        // rows that running claims may return
	calls    int        // running claims and releases
	sample   claimSample
	patience time.Duration // how long a row may wait; 0 while nothing is claimed ahead
}

// claimSample sums up consecutive claims of a backlog.
type claimSample struct {
	began        time.Time
	rows, claims int
	claimTime    time.Duration
}

// newPrefetcher returns nil if rows must not wait, or would gain nothing. Without MaxCrashes, a crash would
// spend their attempts. MaxCrashes also implies a lease, the built-in claim and no lanes.
func newPrefetcher(s *consumer) *prefetcher {
	r := &s.reg
	size := min(r.Workers, r.Prefetch-r.Workers)
	if size <= 0 || r.MaxCrashes == 0 || r.Batch > 1 || s.layout.ClaimAhead > 0 || s.layout.FIFO || s.transactional || s.queue.DB.OneWriter {
		return nil
	}
	ahead := *s.claims
	ahead.ahead = true
	return &prefetcher{s: s, claims: &ahead, size: size}
}

// observe decides after each claim of the session whether to claim ahead.
func (p *prefetcher) observe(rows []*row, asked int, took time.Duration) {
	if p == nil {
		return
	}
	backlog := len(rows) >= asked || len(rows) > 0 && p.claims.fair.TakesTurns()
	steady := backlog && !p.claims.picker.Excluding() && !slices.ContainsFunc(rows, (*row).needsWorker)
	now := time.Now()
	p.mu.Lock()
	defer p.mu.Unlock()
	sample := &p.sample
	switch {
	case !steady:
		p.reset()
	case sample.began.IsZero():
		sample.began = now
	default:
		sample.rows += len(rows)
		sample.claims++
		sample.claimTime += took
	}
	if workers := p.s.reg.Workers; sample.rows >= sampleRounds*workers {
		round := now.Sub(sample.began) / time.Duration(sample.rows) * time.Duration(workers)
		p.patience = 0
		if round < min(shortRoundClaims*sample.claimTime/time.Duration(sample.claims), maxShortRound) {
			p.patience = max(patienceRounds*round, minPatience)
		}
		*sample = claimSample{began: now}
	}
}

// reset stops claiming ahead until a new sample allows it. The caller holds mu.
func (p *prefetcher) reset() {
	p.patience = 0
	p.sample = claimSample{}
}

// hasRows reports whether rows are waiting, or may be about to.
func (p *prefetcher) hasRows() bool {
	if p == nil {
		return false
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.rows)+p.claiming > 0
}

// take returns up to most rows. If it returns none and no error, the caller must claim for itself.
func (p *prefetcher) take(ctx context.Context, most int) ([]*row, error) {
	if p == nil {
		return nil, nil
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.wanted += most
	p.await(ctx, func() bool {
		p.refill()
		return len(p.rows) > 0 || p.calls == 0
	})
	p.wanted -= most
	if err := stopError(ctx, p.s.stopped); err != nil {
		return nil, err
	}
	n := min(most, len(p.rows))
	rows := slices.Clone(p.rows[:n])
	p.rows = slices.Delete(p.rows, 0, n)
	for _, r := range rows {
		r.prefetched.Store(false)
	}
	return rows, nil
}

// await blocks until ready reports true or ctx ends. The caller holds mu, which is released during the wait.
func (p *prefetcher) await(ctx context.Context, ready func() bool) {
	for ctx.Err() == nil && !ready() {
		changed := p.changed.next()
		p.mu.Unlock()
		select {
		case <-changed:
		case <-ctx.Done():
		}
		p.mu.Lock()
	}
}

// refill starts a claim once half of the rows are missing, because each claim pays for a commit. The caller
// holds mu.
func (p *prefetcher) refill() {
	n := min(p.size+p.wanted-len(p.rows)-p.claiming, p.s.reg.Workers, maxPrefetchRows)
	if patience := p.patience; patience > 0 && 2*n >= min(p.size, maxPrefetchRows) && p.calls < p.s.traits.Receivers {
		p.start(n, func(ctx context.Context) { p.claim(ctx, n, patience) })
	}
}

// start runs a call in the background that claims up to n rows. A late call no longer counts as running, and
// ends the prefetching. The caller holds mu.
func (p *prefetcher) start(n int, call func(context.Context)) {
	p.calls++
	p.claiming += n
	end := func(late bool) {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.calls--
		p.claiming -= n
		if late {
			p.reset()
		}
		p.changed.give()
	}
	timer := time.AfterFunc(lateCall, func() { end(true) })
	p.s.tasks.start(func(ctx context.Context) {
		call(ctx)
		if timer.Stop() {
			end(false)
		}
	})
}

// claim adds up to n waiting rows. A failure ends the prefetching, so Receive repeats the claim and reports it.
func (p *prefetcher) claim(ctx context.Context, n int, patience time.Duration) {
	rows, _, err := p.s.claimNext(ctx, p.claims, n)
	if err != nil || len(rows) == 0 {
		return
	}
	rows = p.s.startable(ctx, rows)
	p.mu.Lock()
	defer p.mu.Unlock()
	p.rows = append(p.rows, rows...)
	if stopError(ctx, p.s.stopped) != nil {
		p.release()
	} else if len(rows) > 0 {
		last := rows[len(rows)-1]
		p.s.tasks.after(patience, func(context.Context) { p.releaseIfWaiting(last) })
	}
}

// releaseIfWaiting releases all waiting rows if r is among them.
func (p *prefetcher) releaseIfWaiting(r *row) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if slices.Contains(p.rows, r) {
		p.release()
	}
}

// release stops claiming ahead, and returns the waiting rows to the table. The caller holds mu.
func (p *prefetcher) release() {
	p.reset()
	rows := p.rows
	p.rows = nil
	if len(rows) > 0 {
		p.start(0, func(ctx context.Context) {
			p.s.releaseWithheld(ctx, rows)
			p.s.offerAgain(rows)
			p.s.sleeper.standby.callHelp()
		})
	}
}

// offerAgain announces rows whose claim ahead was undone, because other claims have skipped them. They keep their
// turns in a fair queue.
func (s *session) offerAgain(rows []*row) {
	for _, r := range rows {
		s.claims.fair.Returned(r.picked())
	}
	database.WakeQueue(s.shared.Shared, s.queue.Key, 0)
}

// stop releases the waiting rows of a stopped session. Close releases any that remain.
func (p *prefetcher) stop(ctx context.Context) {
	if p == nil {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.release()
	p.await(ctx, func() bool { return p.calls == 0 })
}

// releaseWithheld releases rows that the runtime never received, without spending their attempts.
func (s *consumer) releaseWithheld(ctx context.Context, rows []*row) {
	batch := make([]settle.Settlement, len(rows))
	for i, r := range rows {
		batch[i] = settle.Settlement{Delivery: &r.Delivery, Verdict: settle.Verdict{Action: settle.ActionRelease}}
	}
	s.settleWithheld(ctx, batch)
}
