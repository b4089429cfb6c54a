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
	"github.com/settlemq/settle/internal/util/throttle"
)

// This file sizes the pools that have no explicit size. Such a pool may have a quarter of the connections that
// are available to it, which are its own and the server's free ones. Any number of pools that follow this rule
// end up with equal sizes, and leave some connections free. For example, with 97 connections, the two pools of
// one process keep their full size of 16, and the twenty pools of ten busy processes get three or four each.
//
// That quarter can be too small, for example if each caller takes a second connection while it holds one. A pool
// whose callers keep waiting therefore grows beyond it, as long as a tenth of the server's limit stays free.
// watch.go has that rule.

const (
	shareDivisor   = 4
	reserveDivisor = 10
	// A caller whose pool has no connection tries to open one every retryEvery, for up to maxWait. That
	// outlasts a usual table lock, during which no other pool returns a connection.
	retryEvery = 100 * time.Millisecond
	maxWait    = 30 * time.Second
)

var countTask = outage.Task{Name: "counting the server's connections", Effect: "pools shrink only when the server rejects a connection"}

// Capacity is how many more connections the server would accept from this account.
type Capacity struct {
	free  int
	spare int // without the tenth of each limit that stays free; may be negative
}

// Unlimited is the capacity if no limit applies, as behind a pooler.
var Unlimited = Capacity{free: math.MaxInt32 / 2, spare: math.MaxInt32 / 2}

// Within returns the capacity that is left under a further limit, of which used connections are open.
func (c Capacity) Within(limit, used int) Capacity {
	reserve := (limit + reserveDivisor - 1) / reserveDivisor
	return Capacity{free: min(c.free, limit-used), spare: min(c.spare, limit-used-reserve)}
}

// plus returns the capacity after n connections have closed.
func (c Capacity) plus(n int) Capacity { return Capacity{free: c.free + n, spare: c.spare + n} }

// Count asks the server for its capacity.
type Count func(context.Context) (Capacity, error)

// Pool describes a pool to [Server.Add].
type Pool struct {
	Name    string     // for the log
	Most    int        // its size while the server has room
	Least   func() int // the connections that its workers need
	Open    func() int // its established connections
	Resized func()     // applies [Share.Size], and closes the idle connections beyond it
	// Waited returns for how long a caller has been waiting for a connection, or 0. Only one goroutine
	// calls it.
	Waited func() time.Duration
	// Grown is called after each periodic check, and may block. It is optional.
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

	mu       sync.Mutex // guards the fields below, and those of each Share
	capacity Capacity   // at the last count
	watching bool       // watch is running
	changed  bool       // a pool has connected or was rejected since watch last checked
}

// NewServer returns a Server whose periodic counts use count. logger may be nil.
func NewServer(count Count, logger *slog.Logger) *Server {
	s := &Server{count: count, logger: logger, capacity: Unlimited}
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
	pool     Pool
	server   *Server
	warnings throttle.Gate

	size     int
	grown    int  // the size to which waiting callers have raised the pool, or 0
	rejected bool // the server has rejected a connection since watch last checked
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
	s := p.server
	defer s.keepWatching()
	if p.pool.Open() < p.pool.Least() && !p.IsReduced() {
		return
	}
	capacity, err := count(ctx)
	s.check.Record(ctx, logs.For(ctx, s.logger), countTask, err)
	if err != nil {
		capacity = Unlimited
	}
	s.observe(capacity, p)
}

// Rejected is called when the server has rejected a connection because of a limit. Until the next count, the pool
// makes do with the connections that it has, and the other pools yield theirs.
func (p *Share) Rejected() {
	s := p.server
	s.mu.Lock()
	p.rejected = true
	s.mu.Unlock()
	for _, other := range s.shares {
		size := min(other.Size(), other.fit(Capacity{}))
		if other == p {
			size = max(p.pool.Open(), 1)
		}
		other.resize(size)
	}
	s.keepWatching()
}

// Retries reports whether a caller should ask its pool again after [Share.Rejected]. If the pool has no connection to
// wait for, Retries first sleeps, and gives up some time after began.
func (p *Share) Retries(ctx context.Context, began time.Time) bool {
	return p.pool.Open() > 0 || time.Since(began) < maxWait && ctxtime.Sleep(ctx, retryEvery)
}

// fit returns the pool's size for a capacity. The pool keeps what it has grown by, or its callers would soon
// wait again. It loses that growth once it no longer uses its quarter, and as far as other pools have
// taken the connections that must stay free.
func (p *Share) fit(c Capacity) int {
	open := p.pool.Open()
	quarter := max((max(c.free, 0)+open)/shareDivisor, p.pool.Least())
	p.server.mu.Lock()
	defer p.server.mu.Unlock()
	p.grown = min(p.grown, open+c.spare)
	if open < quarter || c.free <= 0 {
		p.grown = 0
	}
	return max(quarter, p.grown)
}

// observe sizes all pools from a count. connecting is the pool whose new connection has counted, or nil.
func (s *Server) observe(c Capacity, connecting *Share) {
	s.mu.Lock()
	s.capacity = c
	s.mu.Unlock()
	for _, p := range s.shares {
		if p == connecting {
			p.resize(p.fit(c.plus(1)))
		} else {
			p.resize(p.fit(c))
		}
	}
}

func (p *Share) resize(size int) {
	p.server.mu.Lock()
	p.size = min(size, p.pool.Most)
	p.server.mu.Unlock()
	p.pool.Resized()
}
