package connlimit

import (
	"context"
	"log/slog"
	"math"
	"sync"
	"time"

	"github.com/settlemq/settle/internal/util/ctxtime"
	"github.com/settlemq/settle/internal/util/logs"
	"github.com/settlemq/settle/internal/util/outage"
)

// This file sizes the pools that have no explicit size. Such a pool may have a quarter of the connections that
// are available to it, which are its own and the server's free ones. Any number of pools that follow this rule
// end up with equal sizes, and leave some connections free. For example, with 97 connections, the two pools of
// one process keep their full size of 16, and the twenty pools of ten busy processes get three or four each.

// Unlimited is the number of free connections if the server's limit does not apply, as behind a pooler.
const Unlimited = math.MaxInt32 / 2

const (
	shareDivisor = 4
	// recountEvery is how often a process counts while its pools may have to shrink or grow.
	recountEvery = 2 * time.Second
	// A caller whose pool has no connection tries to open one every retryEvery, for up to maxWait.
	retryEvery = 100 * time.Millisecond
	maxWait    = 5 * time.Second
)

var countTask = outage.Task{Name: "counting the server's connections", Effect: "pools shrink only when the server rejects a connection"}

// Count returns how many more connections the server would accept from this account.
type Count func(context.Context) (free int, err error)

// Pool describes a pool to [Server.Add].
type Pool struct {
	Most    int        // its size while the server has room
	Least   func() int // the connections that its workers need
	Open    func() int // its established connections
	Resized func()     // applies [Share.Size], and closes the idle connections beyond it
	// Grown is called after each periodic count, and may block. It is optional.
	Grown func(context.Context)
}

// Server sizes the pools that one process has for a server. It is safe for concurrent use, except for Add.
type Server struct {
	count  Count
	logger *slog.Logger
	shares []*Share
	check  outage.Check

	ctx     context.Context // ends at Close
	cancel  context.CancelFunc
	running sync.WaitGroup

	mu       sync.Mutex // guards the fields below, and Share.size
	free     int        // at the last count
	counting bool       // recount is running
}

// NewServer returns a Server whose periodic counts use count. logger may be nil.
func NewServer(count Count, logger *slog.Logger) *Server {
	s := &Server{count: count, logger: logger, free: Unlimited}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	return s
}

// Add adds a pool, before any pool connects.
func (s *Server) Add(p Pool) *Share {
	share := &Share{pool: p, server: s, size: p.Most}
	s.shares = append(s.shares, share)
	return share
}

// Close ends the periodic counts. s may be nil.
func (s *Server) Close() {
	if s != nil {
		s.mu.Lock()
		s.cancel()
		s.mu.Unlock()
		s.running.Wait()
	}
}

// Share is the size of one pool.
type Share struct {
	pool   Pool
	server *Server
	size   int
}

// Size returns how many connections the pool may have now.
func (p *Share) Size() int {
	p.server.mu.Lock()
	defer p.server.mu.Unlock()
	return p.size
}

// IsReduced reports whether the pool is below its full size.
func (p *Share) IsReduced() bool { return p.Size() < p.pool.Most }

// Connected is called with a new connection that Pool.Open does not include yet. It counts on that connection,
// unless the pool could keep it whatever the result.
func (p *Share) Connected(ctx context.Context, count Count) {
	if p.pool.Open() < p.pool.Least() && !p.IsReduced() {
		return
	}
	s := p.server
	free, err := count(ctx)
	s.check.Record(ctx, logs.For(ctx, s.logger), countTask, err)
	if err != nil {
		free = Unlimited
	}
	s.observe(free, p)
}

// Rejected is called when the server has rejected a connection because of a limit. Until the next count, the pool
// makes do with the connections that it has, and the other pools yield theirs.
func (p *Share) Rejected() {
	for _, other := range p.server.shares {
		size := max(p.pool.Open(), 1)
		if other != p {
			size = min(other.Size(), other.sizeFor(0))
		}
		p.server.resize(other, size)
	}
	p.server.keepCounting()
}

// Retries reports whether a caller should ask its pool again after [Share.Rejected]. If the pool has no connection to
// wait for, Retries first sleeps, and gives up some time after began.
func (p *Share) Retries(ctx context.Context, began time.Time) bool {
	return p.pool.Open() > 0 || time.Since(began) < maxWait && ctxtime.Sleep(ctx, retryEvery)
}

func (p *Share) sizeFor(free int) int {
	return max((max(free, 0)+p.pool.Open())/shareDivisor, p.pool.Least())
}

// mayShrink reports whether the server is so full that the pool is reduced, or soon may be.
func (p *Share) mayShrink(free int) bool { return free < 2*shareDivisor*p.pool.Most }

// observe sizes all pools from a count. connecting is the pool whose new connection has counted, or nil.
func (s *Server) observe(free int, connecting *Share) {
	s.mu.Lock()
	s.free = free
	s.mu.Unlock()
	for _, p := range s.shares {
		if p == connecting {
			s.resize(p, p.sizeFor(free+1))
		} else {
			s.resize(p, p.sizeFor(free))
		}
		if p.mayShrink(free) {
			s.keepCounting()
		}
	}
}

func (s *Server) resize(p *Share, size int) {
	s.mu.Lock()
	p.size = min(size, p.pool.Most)
	s.mu.Unlock()
	p.pool.Resized()
}

// keepCounting starts recount, unless that is running.
func (s *Server) keepCounting() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.counting && s.ctx.Err() == nil {
		s.counting = true
		s.running.Go(s.recount)
	}
}

// recount counts periodically, for as long as a count could change what a pool does.
func (s *Server) recount() {
	for ctxtime.Sleep(s.ctx, recountEvery) && s.needsCount() {
		for _, p := range s.shares { // after a rejection, the count itself may need another connection
			s.resize(p, max(p.Size(), p.pool.Least()))
		}
		ctx, cancel := context.WithTimeout(s.ctx, recountEvery)
		// Connected reports an error that recurs. Any other means that the server is unavailable or the pool is busy.
		if free, err := s.count(ctx); err == nil {
			s.observe(free, nil)
		}
		cancel()
		for _, p := range s.shares {
			p.grown()
		}
	}
}

func (p *Share) grown() {
	if p.pool.Grown != nil {
		ctx, cancel := context.WithTimeout(p.server.ctx, recountEvery)
		defer cancel()
		p.pool.Grown(ctx)
	}
}

// needsCount reports whether a reduced pool is full, or a pool has connections that it may soon have to give up. If not,
// recount must return.
func (s *Server) needsCount() bool {
	s.mu.Lock()
	free := s.free
	s.counting = false // a change from here on starts another recount
	s.mu.Unlock()
	for _, p := range s.shares {
		open := p.pool.Open()
		if p.IsReduced() && open >= p.Size() || open > p.pool.Least() && p.mayShrink(free) {
			s.mu.Lock()
			defer s.mu.Unlock()
			isOnly := !s.counting
			s.counting = true
			return isOnly
		}
	}
	return false
}
