// Package faults provides an in-process TCP proxy that resets, stalls, delays and refuses connections
// on demand. A [Database] also slows down the statements of PostgreSQL, MySQL and MariaDB.
//
// The one proxy library that we know leaks goroutines whenever it cuts a connection under load, which
// would fail every test's leak check.
package faults

import (
	"errors"
	"maps"
	"net"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// Line is a proxy in front of one server. It starts without faults. Its methods are safe for
// concurrent use, and apply to both open and future connections.
type Line struct {
	given    string // the caller's argument: an address, or a URL that contains one
	upstream string // host:port
	listener net.Listener
	database *Database      // nil unless the line belongs to one
	running  sync.WaitGroup // every goroutine of the line
	trips    atomic.Int64

	mu         sync.Mutex // guards the fields below
	conditions conditions
	changed    chan struct{} // closed and replaced when the conditions change
	links      map[*link]struct{}
	closed     bool
}

// conditions are the faults that a line currently injects.
type conditions struct {
	hole      bool
	vanished  bool           // the hole also hides that a side has closed
	lastSent  *regexp.Regexp // the request after which the line vanishes; may be nil
	lostReply *regexp.Regexp // the reply at which the line vanishes; may be nil
	refuse    bool
	delay     time.Duration
	slow      Slowness
}

// Proxy starts a proxy for upstream, which is host:port, or a URL or DSN that contains it. The proxy
// and all its goroutines stop when the test ends.
func Proxy(t testing.TB, upstream string) *Line {
	t.Helper()
	return ProxyAt(t, "127.0.0.1:0", upstream)
}

// ProxyAt is like Proxy, but listens on the given address. Use it for a server that advertises an
// address to its clients.
func ProxyAt(t testing.TB, listen, upstream string) *Line {
	t.Helper()
	l, err := Listen(listen, upstream)
	if err != nil {
		t.Fatalf("faults: %v", err)
	}
	t.Cleanup(l.Close)
	return l
}

// Listen is like ProxyAt for a program other than a test. The caller must close the line.
func Listen(listen, upstream string) (*Line, error) {
	l, err := newLine(listen, upstream)
	if err != nil {
		return nil, err
	}
	l.running.Go(l.accept)
	return l, nil
}

// newLine returns a line that does not accept connections yet.
func newLine(listen, upstream string) (*Line, error) {
	server, ok := address(upstream)
	if !ok {
		return nil, errors.New("there is no host:port in the upstream that was given") // not printed: it may hold a password
	}
	listener, err := net.Listen("tcp", listen)
	if err != nil {
		return nil, err
	}
	return &Line{
		given: upstream, upstream: server, listener: listener,
		changed: make(chan struct{}), links: make(map[*link]struct{}),
	}, nil
}

// Addr returns the host:port that the line listens on.
func (l *Line) Addr() string { return l.listener.Addr().String() }

// URL returns the argument of Proxy, with the line's address in place of the server's.
func (l *Line) URL() string { return strings.Replace(l.given, l.upstream, l.Addr(), 1) }

// Sever resets every open connection and returns their number. New connections are still accepted.
func (l *Line) Sever() int {
	cut := l.open()
	for _, k := range cut {
		k.reset()
	}
	return len(cut)
}

// Silence simulates a failover that clients do not notice. It closes the server's side of every open
// connection, and discards what their clients send. New connections work. Restore does not undo it.
func (l *Line) Silence() {
	for _, k := range l.open() {
		k.silent.Store(true)
		k.server.Close()
	}
}

func (l *Line) open() []*link {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Collect(maps.Keys(l.links))
}

// Refuse resets every new connection. Open connections are not affected.
func (l *Line) Refuse() { l.change(func(w *conditions) { w.refuse = true }) }

// Blackhole simulates a network partition: connections stay open and new ones are accepted, but no
// data passes. A bounded amount of data is buffered and delivered after Restore, as TCP would
// retransmit it.
func (l *Line) Blackhole() { l.change(func(w *conditions) { w.hole = true }) }

// Vanish simulates the loss of the clients' host. It is like Blackhole, but the server's sockets stay open
// even if the clients close theirs or are killed. Sever and Close end them.
func (l *Line) Vanish() {
	l.change(func(w *conditions) {
		w.hole = true
		w.vanished = true
	})
}

// VanishAfter calls Vanish at the first request that matches a regular expression. The server still
// receives that request.
func (l *Line) VanishAfter(request string) {
	l.change(func(w *conditions) { w.lastSent = regexp.MustCompile(request) })
}

// VanishAtReply calls Vanish at the first reply that matches a regular expression. The client does not
// receive that reply.
func (l *Line) VanishAtReply(reply string) {
	l.change(func(w *conditions) { w.lostReply = regexp.MustCompile(reply) })
}

// Vanished reports whether the line has vanished.
func (l *Line) Vanished() bool {
	w, _ := l.now()
	return w.vanished
}

// Delay adds a latency of d in each direction. It does not limit the bandwidth.
func (l *Line) Delay(d time.Duration) { l.change(func(w *conditions) { w.delay = d }) }

// Restore removes all faults.
func (l *Line) Restore() { l.change(func(w *conditions) { *w = conditions{} }) }

// Connections returns the number of open connections.
func (l *Line) Connections() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.links)
}

// RoundTrips returns the number of requests so far. All that a client sends before the server's next
// response counts as one request.
func (l *Line) RoundTrips() int64 { return l.trips.Load() }

func (l *Line) change(to func(*conditions)) {
	l.mu.Lock()
	defer l.mu.Unlock()
	to(&l.conditions)
	close(l.changed)
	l.changed = make(chan struct{})
}

// now returns the current conditions and a channel that is closed when they change.
func (l *Line) now() (conditions, <-chan struct{}) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.conditions, l.changed
}

func (l *Line) accept() {
	for {
		client, err := l.listener.Accept()
		if err != nil {
			return
		}
		l.running.Go(func() { l.connect(client) })
	}
}

// connect dials the server for a new client, and forwards data until either side is done.
func (l *Line) connect(client net.Conn) {
	k := &link{client: client, done: make(chan struct{})}
	if w, _ := l.now(); w.refuse {
		k.reset()
		return
	}
	server, err := net.DialTimeout("tcp", l.upstream, 10*time.Second)
	if err != nil {
		k.reset()
		return
	}
	k.server = server
	requests := chunksOf(client)
	replies := chunksOf(server)
	if l.database != nil {
		k.session = newSession(l.database.protocol, client, server)
		requests = k.session.nextRequest
		replies = k.session.nextReply
	}
	if !l.add(k) {
		k.reset()
		return
	}
	defer l.remove(k)
	var directions sync.WaitGroup
	directions.Go(func() { l.carry(k, requests, client, server) })
	directions.Go(func() { l.carry(k, replies, server, client) })
	directions.Wait()
	k.end()
}

func (l *Line) add(k *link) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.closed {
		return false
	}
	l.links[k] = struct{}{}
	return true
}

func (l *Line) remove(k *link) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.links, k)
}

// Close resets all connections and waits for the goroutines of the line.
func (l *Line) Close() {
	l.mu.Lock()
	l.closed = true
	l.mu.Unlock()
	l.listener.Close()
	l.Sever()
	l.running.Wait()
}

// hosts matches the candidates for the address in a URL or DSN: host:port after "//", "@" or "(", or
// at the start.
var hosts = regexp.MustCompile(`(?:^|//|@|\()([^@/()\s]+:\d+)(?:[/)?,]|$)`)

func address(given string) (string, bool) {
	found := hosts.FindAllStringSubmatch(given, -1)
	if found == nil {
		return "", false
	}
	return found[len(found)-1][1], true
}
