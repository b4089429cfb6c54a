package mysql

import (
	"context"
	"crypto/rand"
	"database/sql/driver"
	"errors"
	"fmt"
	"io"
	"net"
	"reflect"
	"sync"
	"sync/atomic"
	"weak"

	mysqldriver "github.com/go-sql-driver/mysql"
)

// connector makes the connections of a pool of this package's own: it sets up
// their sessions, and knows how to end them while they are in use.
type connector struct {
	config *mysqldriver.Config
	inner  driver.Connector
	setUp  []string // run on each new connection
	killer *killer  // of statements whose context ends; nil: those end with their connection

	failover *failover
}

func newConnector(config *mysqldriver.Config, killer *killer, f *failover, setUp ...string) (*connector, error) {
	c := &connector{config: config, killer: killer, failover: f, setUp: setUp}
	if config.Net == "tcp" || config.Net == "unix" { // another is registered with the driver, which alone can dial it
		config.DialFunc = func(ctx context.Context, network, addr string) (net.Conn, error) {
			var d net.Dialer
			conn, err := d.DialContext(ctx, network, addr)
			if line, ok := ctx.Value(wireKey{}).(*wire); ok {
				line.conn = conn
			}
			return conn, err
		}
	}
	inner, err := mysqldriver.NewConnector(config)
	if err != nil {
		return nil, err
	}
	c.inner = inner
	return c, nil
}

// wire carries the network connection out of the driver.
type wire struct{ conn net.Conn }

type wireKey struct{}

// Driver implements driver.Connector.
func (c *connector) Driver() driver.Driver { return c.inner.Driver() }

// Connect implements driver.Connector.
func (c *connector) Connect(ctx context.Context) (driver.Conn, error) {
	var line wire
	conn, err := c.inner.Connect(context.WithValue(ctx, wireKey{}, &line))
	if err != nil {
		return nil, &connectError{err}
	}
	full, ok := conn.(native)
	if !ok {
		return nil, errors.Join(errors.New("mysql: unsupported driver: its connections lack a required interface"), conn.Close())
	}
	l := &link{native: full, wire: line.conn, failover: c.failover}
	for _, text := range c.setUp {
		if err == nil {
			_, err = full.ExecContext(ctx, text, nil)
		}
	}
	if err == nil {
		l.facts, err = factsOf(ctx, full)
	}
	if err != nil {
		return nil, &connectError{errors.Join(fmt.Errorf("setting up the session: %w", err), conn.Close())}
	}
	if c.killer != nil && l.wire != nil {
		return &lentLink{l, c.killer}, nil
	}
	return l, nil
}

// native is all that the driver's connections can do, which must not be lost.
type native interface {
	driver.Conn
	driver.ConnBeginTx
	driver.ConnPrepareContext
	driver.ExecerContext
	driver.QueryerContext
	driver.NamedValueChecker
	driver.Pinger
	driver.SessionResetter
	driver.Validator
}

// link is a connection with what is needed to end it from elsewhere.
type link struct {
	native
	wire net.Conn // nil: of a network that is registered with the driver
	facts

	failover *failover
	readOnly atomic.Bool
}

// facts are what the server says of a connection.
type facts struct {
	id   int64  // its name; 0: not known
	most int64  // max_allowed_packet: the connection ends if more comes at once
	lock string // the named lock that identifies the session to a killer; empty: it has none
}

// Close implements driver.Conn. A connection that cannot say goodbye is closed all the same.
func (l *link) Close() error {
	_ = l.native.Close()
	return nil
}

// observe returns err, and retires the connection if err says that it is read-only. All statements
// pass through it, including the application's own.
func (l *link) observe(err error) error {
	if isReadOnly(err) {
		l.readOnly.Store(true)
		l.failover.observe(err)
	}
	return err
}

// IsValid implements driver.Validator.
func (l *link) IsValid() bool { return !l.readOnly.Load() && l.native.IsValid() }

// ExecContext implements driver.ExecerContext.
func (l *link) ExecContext(ctx context.Context, query string, args []driver.NamedValue) (driver.Result, error) {
	result, err := l.native.ExecContext(ctx, query, args)
	return result, l.observe(err)
}

// QueryContext implements driver.QueryerContext.
func (l *link) QueryContext(ctx context.Context, query string, args []driver.NamedValue) (driver.Rows, error) {
	rows, err := l.native.QueryContext(ctx, query, args)
	return rows, l.observe(err)
}

// PrepareContext implements driver.ConnPrepareContext.
func (l *link) PrepareContext(ctx context.Context, query string) (driver.Stmt, error) {
	s, err := l.native.PrepareContext(ctx, query)
	if err != nil {
		return nil, l.observe(err)
	}
	full, ok := s.(nativeStmt)
	if !ok {
		return nil, errors.Join(errors.New("mysql: unsupported driver: its statements lack a required interface"), s.Close())
	}
	return &linkStmt{full, l}, nil
}

// linkStmt is a prepared statement of a link.
type linkStmt struct {
	nativeStmt
	of *link
}

// ExecContext implements driver.StmtExecContext.
func (s *linkStmt) ExecContext(ctx context.Context, args []driver.NamedValue) (driver.Result, error) {
	result, err := s.nativeStmt.ExecContext(ctx, args)
	return result, s.of.observe(err)
}

// QueryContext implements driver.StmtQueryContext.
func (s *linkStmt) QueryContext(ctx context.Context, args []driver.NamedValue) (driver.Rows, error) {
	rows, err := s.nativeStmt.QueryContext(ctx, args)
	return rows, s.of.observe(err)
}

// factsOf reads the facts of a session and takes its named lock. A server that has no named locks,
// such as a Galera node, gets a session without one.
func factsOf(ctx context.Context, c driver.QueryerContext) (facts, error) {
	lock := "settle:session:" + rand.Text()
	f, locked, err := queryFacts(ctx, c, "GET_LOCK('"+lock+"', 0)")
	if number(err) != 0 {
		f, locked, err = queryFacts(ctx, c, "0")
	}
	if locked {
		f.lock = lock
	}
	return f, err
}

func queryFacts(ctx context.Context, c driver.QueryerContext, lock string) (f facts, locked bool, err error) {
	rows, err := c.QueryContext(ctx, "SELECT CAST(CONNECTION_ID() AS SIGNED), CAST(@@max_allowed_packet AS SIGNED), "+lock, nil)
	if err != nil {
		return f, false, err
	}
	var values [3]driver.Value
	err = rows.Next(values[:])
	if errors.Is(err, io.EOF) {
		err = errors.New("the server returned no connection id")
	}
	f.id, _ = values[0].(int64)
	f.most, _ = values[1].(int64)
	return f, values[2] == int64(1), errors.Join(err, rows.Close())
}

// connFacts are those of connections of a pool of the caller's. Each is asked once, so that what it does can be ended.
type connFacts struct {
	mu    sync.Mutex                   // guards known
	known map[weak.Pointer[byte]]facts // by where the driver has the connection, which goes once the pool has closed it
}

// maxFacts is of how many connections they are kept, also of such as are closed.
const maxFacts = 1000

// of returns the facts of a connection; none if they are not to be had.
func (o *connFacts) of(ctx context.Context, dc any) facts {
	c, ok := dc.(driver.QueryerContext)
	at := reflect.ValueOf(dc)
	if !ok || at.Kind() != reflect.Pointer {
		return facts{}
	}
	key := weak.Make((*byte)(at.UnsafePointer()))
	o.mu.Lock()
	all, known := o.known[key]
	o.mu.Unlock()
	if known {
		return all
	}
	all, err := factsOf(ctx, c)
	if err != nil {
		return facts{} // what comes next on it says why
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.known == nil || len(o.known) >= maxFacts {
		o.known = make(map[weak.Pointer[byte]]facts)
	}
	o.known[key] = all
	return all
}
