package engine

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle"
)

// Database is what a driver package passes to [NewQueue]. Set its fields before first use.
type Database struct {
	// Dialect provides the SQL.
	Dialect Dialect
	// DB runs claims and settlements.
	DB DB
	// Durable runs transactions that must be on disk when they commit, such as publishes.
	Durable DB
	// OneWriter is true if the database allows one writer at a time. A consumer then groups its
	// writes on one connection.
	OneWriter bool
	// Room is the connection budget of DB. Nil means unlimited.
	Room *Room
	// Lent is true if DB is the application's pool, which handlers can exhaust.
	Lent bool
	// Home is the schema of tables that do not name one, if it is known without asking a
	// connection. A handler can change the default schema of its connection.
	Home string
	// Poll is the interval at which an idle consumer checks for messages.
	Poll time.Duration
	// Middleware wraps every publish to a queue or an outbox.
	Middleware []settle.PublishMiddleware
	// Shared returns the state shared by all users of this database in the process. It may query
	// the database to identify it.
	Shared func(ctx context.Context) (*Shared, error)
	// Server is the first configured host, for telemetry. It is zero if unknown.
	Server settle.Server
	// OnError is called with the error of a failed transaction, including a publish in a caller's
	// transaction. A driver package uses it to discard connections to a server that has become
	// read-only. It may be nil and is called concurrently.
	OnError func(error)

	homes   sync.Map // from the name of a table without a schema to the schema it is bound to
	rounds  rounds
	unheard atomic.Int64 // when a row was found that nobody had told of, in Unix nanoseconds
}

// Through calls publish through the Middleware.
func (db *Database) Through(ctx context.Context, to settle.Place, msgs []settle.Message, publish func(context.Context, []settle.Message) error) error {
	if len(db.Middleware) == 0 || len(msgs) == 0 {
		return publish(ctx, msgs)
	}
	return settle.PublishThrough(settle.WithServer(ctx, db.Server), db.Middleware, to, msgs, func(ctx context.Context, _ settle.Place, msgs []settle.Message) error {
		return publish(ctx, msgs)
	})
}

// observe passes a non-nil error to OnError.
func (db *Database) observe(err error) {
	if err != nil && db.OnError != nil {
		db.OnError(err)
	}
}

// bound is [session.bound] for calls that belong to no session.
func (db *Database) bound(ctx context.Context) context.Context {
	if db.OneWriter {
		return context.Background()
	}
	return ctx
}

// Shared is the state shared by all users of one database in a process.
type Shared struct {
	// Gate serializes writers. It is nil for a database with concurrent writers.
	Gate *Gate
	// Exclude reserves the advisory locks of a table for this process, and returns a function that
	// releases the reservation. It is nil if the database holds the locks.
	Exclude func(ctx context.Context, db DB, schema, table string) (release func() error, err error)

	// Bell carries wake-ups between processes. It may be nil.
	Bell Bell

	hub         hub
	missed      signal // something that others told of may not have been heard
	locks       locks
	uncounted   uncounted
	quarantines quarantines
}

// Bell sends and receives notifications about new rows between processes.
type Bell interface {
	// Ring announces that a queue has a new row that is due now or soon. It does not block.
	Ring(schema, table, group string)
	// Within returns the statements that make the announcement when a transaction commits. It
	// returns none if an announcement was just made, because listeners then poll several times; see
	// [Shared.WakeIf].
	Within(schema, table, group string) []Step
	// Hears reports whether notifications are being received. Consumers then poll less often.
	Hears() bool
	// Listen calls [Shared.WakeIf] for notifications about the table, until stop is called.
	Listen(schema, table string) (stop func())
}

// WakeIf makes the consumers of the queues selected by which poll now. If more is true they poll
// several more times, to find rows of transactions that are about to commit without a notification.
func (s *Shared) WakeIf(more bool, which func(schema, table, group string) bool) {
	for _, l := range s.hub.lines() {
		if which(l.schema, l.table, l.group) {
			if more {
				s.hub.expect(l)
			}
			s.hub.wake(l, 0)
		}
	}
}

// Missed reports that notifications may have been lost. It triggers one poll per table.
func (s *Shared) Missed() {
	s.missed.give()
	s.hub.missed()
}

// signal is given to all who wait for it then.
type signal struct {
	mu sync.Mutex    // guards ch
	ch chan struct{} // nil: nobody waits
}

// next returns what closes when the signal is given.
func (s *signal) next() <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.ch == nil {
		s.ch = make(chan struct{})
	}
	return s.ch
}

func (s *signal) give() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.ch != nil {
		close(s.ch)
		s.ch = nil
	}
}

const (
	// seldom is how long it is from one look at a table that has nothing to the next while others tell of what they put there.
	seldom = 5 * time.Second
	// soon is the delay from which on others are not told of a row: they look at the table in good time by themselves.
	soon = seldom + time.Second
	// talkative is how long looks come each Poll after one has found a row that nobody had told of.
	talkative = time.Minute
)

// rest is how long it is until the next look at a table that had nothing.
func (db *Database) rest(shared *Shared) time.Duration {
	if !shared.hears() || time.Since(time.Unix(0, db.unheard.Load())) < talkative {
		return db.Poll
	}
	return max(db.Poll, seldom)
}

// found is told if a claim got a row that a look had found, and nobody had told of. If others should have, some do not.
func (db *Database) found(shared *Shared) {
	if shared.hears() {
		db.unheard.Store(time.Now().UnixNano())
	}
}

func (s *Shared) hears() bool { return s.Bell != nil && s.Bell.Hears() }

// wake says here and to others that a row was put into a queue, due after the given time.
func (s *Shared) wake(l queueKey, after time.Duration) {
	s.hub.wake(l, after)
	if s.Bell != nil && after < soon {
		s.Bell.Ring(l.schema, l.table, l.group)
	}
}

// join has sleepers of a queue woken, until leave.
func (s *Shared) join(l queueKey, sleeper *sleeper) (leave func()) {
	s.hub.join(l, sleeper)
	if s.Bell == nil {
		return func() { s.hub.leave(l, sleeper) }
	}
	stop := s.Bell.Listen(l.schema, l.table)
	return func() {
		stop()
		s.hub.leave(l, sleeper)
	}
}

// starved is what is told of a session whose handlers may leave it no connection to
// renew leases with; nil if that cannot be.
func (s *Database) starved(source string, r settle.Registration) error {
	room, need := s.Room.most(), r.Workers+spare
	if !s.Lent || room == 0 || room >= need {
		return nil
	}
	return fmt.Errorf("%s: the pool has only %d connections, so handlers can exhaust it and block lease renewal; raise its size to %d or more", source, room, need)
}

// locks are the advisory locks that this process holds itself.
type locks struct {
	mu   sync.Mutex // guards held
	held map[lockName]struct{}
}

type lockName struct{ schema, table, name string }

// acquire takes a lock if it is free.
func (l *locks) acquire(name lockName) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if _, taken := l.held[name]; taken {
		return false
	}
	if l.held == nil {
		l.held = make(map[lockName]struct{})
	}
	l.held[name] = struct{}{}
	return true
}

func (l *locks) free(name lockName) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.held, name)
}

// of returns the names of the locks that are held on a table.
func (l *locks) of(schema, table string) []string {
	l.mu.Lock()
	defer l.mu.Unlock()
	all := make([]string, 0, len(l.held))
	for n := range l.held {
		if n.schema == schema && n.table == table {
			all = append(all, n.name)
		}
	}
	return all
}
