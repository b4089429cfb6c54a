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

// This file claims rows before a worker is idle, so that workers do not wait for the database and each commit serves
// many jobs. claim_prefetch_size.go decides how many rows may wait, and for how long. If one of them is not taken in
// time, they all go back to the table.

const (
	// lateCall is how long Receive and Stop wait for a background call, whose connection may be silent.
	lateCall = time.Second

	maxPrefetchRows = 512 // per claim, as in a Receive
)

// errNeedsWorker is the error of a claim ahead that was rolled back because of its rows.
var errNeedsWorker = errors.New("the next row can be claimed only for an idle worker")

// needsWorker reports whether the row must not be claimed ahead. A crash would dead-letter it unstarted if
// its attempt limit is 1. An interrupted row may crash the process, which would interrupt the waiting rows. Without
// MaxCrashes, any later attempt may have been interrupted, and a crash costs each waiting row an attempt.
func (r *row) needsWorker() bool {
	limit, known := r.attemptLimit()
	return limit == 1 || !known || r.Crashes > 0 || r.Attempt > 1 && r.sess.reg.MaxCrashes == 0
}

// prefetcher claims rows in the background, and keeps them until Receive asks for them. The runtime never
// sees a waiting row, so its limits apply as if the row were still in the table.
//
// It is safe for concurrent use. It is nil in a session that never prefetches.
type prefetcher struct {
	s       *consumer
	claims  *claims
	changed signal // given when a background call ends

	mu       sync.Mutex // guards the fields below, and row.holdsBack
	rows     []*row     // waiting, in the order of their claims
	wanted   int        // rows that running Receive calls have asked for
	claiming int        // rows that running claims may return
	calls    int        // running claims and releases
	suspects int        // running rows that may crash the process; counted only without MaxCrashes
	prefetchSize
}

// newPrefetcher returns nil if no row may wait.
func newPrefetcher(s *consumer) *prefetcher {
	size := newPrefetchSize(s)
	if size.most <= 0 {
		return nil
	}
	ahead := *s.claims
	ahead.ahead = true
	return &prefetcher{s: s, claims: &ahead, prefetchSize: size}
}

// observe decides after each claim of the session whether to claim ahead.
func (p *prefetcher) observe(rows []*row, asked int, took time.Duration) {
	if p == nil {
		return
	}
	backlog := len(rows) >= asked || len(rows) > 0 && p.claims.fair.TakesTurns()
	steady := backlog && !p.claims.picker.Excluding() && !slices.ContainsFunc(rows, (*row).needsWorker)
	p.mu.Lock()
	defer p.mu.Unlock()
	switch {
	case !steady:
		p.reset()
	case p.isFixed:
		p.patience = never
		p.refill()
	default:
		p.measure(rows, took, time.Now())
	}
}

// delivering notes the rows that Receive returns. While a later attempt runs, nothing is claimed ahead, so that
// repeated crashes of one job do not spend the attempts of ever more rows.
func (p *prefetcher) delivering(rows []*row) {
	for _, r := range rows {
		r.prefetched.Store(false)
	}
	if p == nil || p.s.reg.MaxCrashes > 0 {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, r := range rows {
		if r.holdsBack = r.Attempt > 1; r.holdsBack {
			p.suspects++
		}
	}
}

// handled notes that the handler of a delivery has returned.
func (p *prefetcher) handled(d *settle.Delivery) {
	if p == nil || p.s.reg.MaxCrashes > 0 {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if r, ok := d.Native.(*row); ok && r.sess == p.s.core && r.holdsBack {
		r.holdsBack = false
		p.suspects--
	}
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

// isActive reports whether take may return rows.
func (p *prefetcher) isActive() bool {
	if p == nil {
		return false
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.rows)+p.calls > 0 || p.mayClaim()
}

// mayClaim reports whether rows are being claimed ahead. The caller holds mu.
func (p *prefetcher) mayClaim() bool { return p.patience > 0 && p.suspects == 0 }

// takePrefetched is [prefetcher.take], and gives the rows whatever their form needs for a start.
func (s *consumer) takePrefetched(ctx context.Context, most int) ([]*row, error) {
	if f, ok := s.holder.(*leaseTx); ok {
		return f.takeFrom(ctx, s.prefetcher)
	}
	return s.prefetcher.take(ctx, most)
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
	clear(p.rows[:n])
	p.rows = p.rows[n:]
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
	n := min(p.size+p.wanted-len(p.rows)-p.claiming, max(p.size, p.round), maxPrefetchRows)
	parallel := min(max(p.s.traits.Receivers, 1), concurrentCalls)
	if p.mayClaim() && 2*n >= min(p.size, maxPrefetchRows) && p.calls < parallel {
		patience := p.patience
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
	} else if len(rows) > 0 && patience != never {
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

// releaseWith releases all waiting rows, together with taken rows that cannot start.
func (p *prefetcher) releaseWith(taken []*row) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.rows = slices.Concat(taken, p.rows)
	p.release()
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
