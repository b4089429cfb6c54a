package connlimit

import (
	"context"
	"slices"
	"time"

	"github.com/settlemq/settle/internal/util/ctxtime"
	"github.com/settlemq/settle/internal/util/logs"
)

// This file checks the pools of a process periodically. It counts again while the server is crowded, and grows
// a pool whose callers keep waiting.

const (
	// A pool grows by one connection in each checkEvery, once a caller has waited for growAfter.
	checkEvery = time.Second
	growAfter  = 2 * time.Second
	// recountEvery is how often a process counts while its pools may have to shrink or grow.
	recountEvery = 2 * time.Second
	// warnEvery is how often one pool may warn that it cannot grow.
	warnEvery = time.Hour
)

// keepWatching starts watch, or keeps it running for another check.
func (s *Server) keepWatching() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.changed = true
	if !s.watching && s.ctx.Err() == nil {
		s.watching = true
		s.running.Go(s.watch)
	}
}

// watch checks the pools for as long as a check could change what a pool does.
func (s *Server) watch() {
	counted := time.Now()
	for s.continuesWatching() && ctxtime.Sleep(s.ctx, checkEvery) {
		starved := slices.DeleteFunc(slices.Clone(s.shares), func(p *Share) bool { return p.pool.Waited() < growAfter })
		// Other processes may have taken the spare connections, so each growth needs a new count.
		mayGrow := s.lastCount().spare > 0 && slices.ContainsFunc(starved, func(p *Share) bool { return p.IsReduced() && p.mayBeFull() })
		if mayGrow || time.Since(counted) >= recountEvery && slices.ContainsFunc(s.shares, (*Share).needsCount) {
			counted = time.Now()
			s.recount()
		}
		for _, p := range s.shares {
			p.review(slices.Contains(starved, p))
		}
	}
}

// continuesWatching reports whether another check is needed. If not, watch must return. Only a new or rejected
// connection can end that state, and both call keepWatching.
func (s *Server) continuesWatching() bool {
	needed := slices.ContainsFunc(s.shares, func(p *Share) bool { return p.mayBeFull() || p.needsCount() })
	s.mu.Lock()
	defer s.mu.Unlock()
	s.watching = needed || s.changed
	s.changed = false
	return s.watching
}

func (s *Server) lastCount() Capacity {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.capacity
}

// mayBeFull reports whether the pool's size can keep callers waiting. That begins with one connection to go,
// because a pool's line keeps its last slot for other tables.
func (p *Share) mayBeFull() bool {
	open := p.pool.Open()
	return open > 0 && open+1 >= p.Size()
}

// needsCount reports whether the pool is reduced and full, or has connections that it may soon have to give up.
func (p *Share) needsCount() bool {
	open := p.pool.Open()
	isCrowded := p.server.lastCount().free < 2*shareDivisor*p.pool.Most
	return p.IsReduced() && open >= p.Size() || open > p.pool.Least() && isCrowded
}

func (s *Server) recount() {
	for _, p := range s.shares { // after a rejection, the count itself may need another connection
		p.resize(max(p.Size(), p.pool.Least()))
	}
	ctx, cancel := context.WithTimeout(s.ctx, checkEvery)
	defer cancel()
	// Connected reports an error that recurs. Any other means that the server is unavailable or the pool is busy.
	// The last count then remains in force, and the next new connection replaces it.
	if capacity, err := s.count(ctx); err == nil {
		s.observe(capacity, nil)
	}
}

// review ends a periodic check. It grows a starved pool by one connection, or warns that it cannot.
func (p *Share) review(isStarved bool) {
	s := p.server
	open := p.pool.Open()
	s.mu.Lock()
	// A pool with fewer connections than its size is still connecting, so a larger size would not help.
	isBlocked := isStarved && (open >= p.size || p.rejected)
	grows := isBlocked && open < p.pool.Most && s.capacity.spare > 0 && !p.rejected
	p.rejected = false
	if grows {
		p.grown = open + 1
		s.capacity = s.capacity.plus(-1)
	}
	s.mu.Unlock()

	if grows {
		p.resize(open + 1)
	} else if isBlocked {
		p.warn(open)
	}
	if p.pool.Grown != nil {
		ctx, cancel := context.WithTimeout(s.ctx, recountEvery)
		defer cancel()
		p.pool.Grown(ctx)
	}
}

func (p *Share) warn(size int) {
	if !p.warnings.Allow(warnEvery) {
		return
	}
	hint := "the server is near its connection limit; raise that limit, or set Options.MaxConns for a fixed size"
	if size >= p.pool.Most {
		hint = "the pool has its full default size; set a larger Options.MaxConns, or hold fewer connections at a time"
	}
	s := p.server
	logs.For(s.ctx, s.logger).Warn("connection pool is exhausted and cannot grow", "pool", p.pool.Name, "size", size, "hint", hint)
}
