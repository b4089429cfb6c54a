package faults

import (
	"errors"
	"strings"
	"sync"
	"testing"
	"time"
)

// Database is a [Line] in front of PostgreSQL, MySQL or MariaDB that can also slow down statements.
// Its methods are safe for concurrent use.
//
// A statement is a round trip that executes something: a query, a pipeline or a ping. A slow statement
// waits in the proxy, so it takes its locks and has its effect at the end of its time. These requests
// never wait:
//
//   - A login, including the queries that follow it to set or read the session's variables. See
//     [Slowness.SessionSetUp].
//   - The preparation of a statement, which would double the time of its first execution.
//   - A cancel request or a KILL.
//
// A cancel request fails a waiting statement with PostgreSQL's error 57014. A waiting statement is
// discarded when the server ends its session, as after KILL CONNECTION. It still runs after KILL QUERY,
// and if only its client has left. Connections with TLS or compression are never slow.
type Database struct {
	*Line
	protocol protocol

	mu      sync.Mutex // guards the fields below
	load    Load
	waiting int       // statements
	busy    time.Time // the capacity is taken until then
}

// Slowness describes a slow server. The times of Delay and PerSecond add up.
type Slowness struct {
	// Delay is the time that each statement takes, however many run concurrently.
	Delay time.Duration
	// PerSecond is the number of statements that all connections together complete in a second, in the
	// order of their arrival. A cancelled statement uses its share too. Zero means no limit.
	PerSecond int
	// SessionSetUp treats the queries that set up a new session as statements, so that opening a
	// connection takes several delays.
	SessionSetUp bool
}

// Load is what the clients have sent to a slow server.
type Load struct {
	Statements int
	MostAtOnce int // the most statements that waited concurrently
	Cancels    int // cancel requests and KILLs
	Logins     int
}

// ProxyDatabase is like [Proxy] for a PostgreSQL URL or a MySQL DSN.
func ProxyDatabase(t testing.TB, dsn string) *Database {
	t.Helper()
	d, err := ListenDatabase(dsn)
	if err != nil {
		t.Fatalf("faults: %v", err)
	}
	t.Cleanup(d.Close)
	return d
}

// ListenDatabase is like ProxyDatabase for a program other than a test. The caller must close the proxy.
func ListenDatabase(dsn string) (*Database, error) {
	d := new(Database)
	switch {
	case strings.HasPrefix(dsn, "postgres://"), strings.HasPrefix(dsn, "postgresql://"):
		d.protocol = readPostgres
	case strings.Contains(dsn, "tcp("):
		d.protocol = readMySQL
	default:
		return nil, errors.New("the DSN is neither a postgres:// URL nor a MySQL DSN with tcp(host:port)")
	}
	line, err := newLine("127.0.0.1:0", dsn)
	if err != nil {
		return nil, err
	}
	d.Line = line
	line.database = d
	line.running.Go(line.accept)
	return d, nil
}

// Slow makes the server slow, and resets its Load. Restore ends the slowness, also for the statements
// that are waiting.
func (d *Database) Slow(s Slowness) {
	d.mu.Lock()
	d.load = Load{}
	d.busy = time.Time{}
	d.mu.Unlock()
	d.change(func(w *conditions) { w.slow = s })
}

// Load returns the load from the last call of Slow until now, or until Restore.
func (d *Database) Load() Load {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.load
}

// admit waits until a request may reach the server, and returns what the server gets.
func (d *Database) admit(k *link, request chunk) []byte {
	w, _ := d.now()
	if w.slow == (Slowness{}) {
		return request.bytes
	}
	switch request.kind {
	case statement:
		return d.delay(k, request.bytes, w.slow)
	case setUp:
		if w.slow.SessionSetUp {
			return d.delay(k, request.bytes, w.slow)
		}
	case login:
		d.increment(&d.load.Logins)
	case kill:
		d.increment(&d.load.Cancels)
	case cancelRequest:
		d.increment(&d.load.Cancels)
		for _, other := range d.open() {
			other.session.cancel(request.bytes[cancelKeyOffset:])
		}
	}
	return request.bytes
}

func (d *Database) increment(field *int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	*field++
}

// delay waits for the time of a statement. It returns the statement, its replacement if it was
// cancelled, or nil if its session has ended.
func (d *Database) delay(k *link, request []byte, s Slowness) []byte {
	cancelled := k.session.beginStatement()
	due := time.NewTimer(d.enter(s))
	defer due.Stop()
	defer d.leave()
	for {
		w, changed := d.now()
		if w.slow == (Slowness{}) {
			return request
		}
		select {
		case <-changed:
		case <-due.C:
			return request
		case <-cancelled:
			return cancelledQuery
		case <-k.session.ended:
			return nil
		case <-k.done:
			return nil
		}
	}
}

// enter counts a statement that begins to wait, and returns how long it must wait.
func (d *Database) enter(s Slowness) time.Duration {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.waiting++
	d.load.Statements++
	d.load.MostAtOnce = max(d.load.MostAtOnce, d.waiting)
	if s.PerSecond == 0 {
		return s.Delay
	}
	now := time.Now()
	queued := max(d.busy.Sub(now), 0) + time.Second/time.Duration(s.PerSecond)
	d.busy = now.Add(queued)
	return queued + s.Delay
}

func (d *Database) leave() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.waiting--
}
