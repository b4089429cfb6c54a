package engine

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle"
)

// Database is an opened database as a dialect's package hands it to [NewQueue].
type Database struct {
	Dialect Dialect
	// DB runs claims and settlements.
	DB DB
	// Durable runs what must be on the disk when it has committed: new messages.
	Durable DB
	// OneWriter says that the database has room for one writer at a time, so
	// that a session puts all it writes through one connection, in groups.
	OneWriter bool
	// Room is that of DB. Nil: it can have any number of connections.
	Room *Room
	// Lent says that DB is the user's own pool, whose connections handlers may use up.
	Lent bool
	// Home is the schema of tables that name none, if that is known whatever connection a statement comes by: a handler may leave
	// one with another. Empty: the connection says.
	Home string
	// Poll is how long a session waits before it looks again at a table that
	// had nothing for it.
	Poll time.Duration
	// Middleware is passed by all that is published, in queues and outboxes.
	Middleware []settle.PublishMiddleware
	// Shared returns what all who have this database open in this process share.
	// It may ask the database which it is.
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

// Through has messages published by way of the Middleware.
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

// Shared is what all who have one database open in this process share.
type Shared struct {
	// Gate is nil for a database with room for several writers.
	Gate *Gate
	// Exclude takes the right to hold advisory locks on a table in this process
	// alone, and returns what gives it back. Nil if the database holds the locks.
	Exclude func(ctx context.Context, db DB, schema, table string) (release func() error, err error)

	// Bell carries wake-ups to other processes and from them; nil: there is none.
	Bell Bell

	hub         hub
	missed      signal // something that others told of may not have been heard
	locks       locks
	uncounted   uncounted
	quarantines quarantines
}

// Bell tells the consumers of other processes that a queue has a row for them,
// and those here what others tell.
type Bell interface {
	// Ring says that a queue has a new row, due now or soon. It does not wait.
	Ring(schema, table, group string)
	// Within returns the statements by which a transaction says so when it commits; none if others did just now: who hears one looks a few times, see
	// [Shared.WakeIf].
	Within(schema, table, group string) []Step
	// Hears reports whether that is so now: looks at tables come seldom then.
	Hears() bool
	// Listen has [Shared.WakeIf] called for what others ring about queues of the table, until stop.
	Listen(schema, table string) (stop func())
}

// WakeIf has consumers look for rows now: those of the queues that which reports true for. more: a few times again, for transactions that are about to
// commit and do not tell.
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

// Missed says that others may have told of rows while nobody listened. Tables are looked at for that, and not each queue by itself.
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
	return fmt.Errorf("%s: the pool has room for %d connections: handlers that take one each leave none to renew leases with, and lose them; let it have %d or more", source, room, need)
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
