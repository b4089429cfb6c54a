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

// connector opens and sets up the connections of a pool that Open created. The pool owns it.
type connector struct {
	config *mysqldriver.Config
	inner  driver.Connector
	setUp  []string // run on each new connection
	killer *killer  // cancels statements; if nil, cancellation closes the connection

	failover *failover
	share    *poolShare // may be nil
}

func newConnector(config *mysqldriver.Config, killer *killer, f *failover, setUp ...string) (*connector, error) {
	c := &connector{config: config, killer: killer, failover: f, setUp: setUp}
	if config.Net == "tcp" || config.Net == "unix" { // only the driver can dial a registered network
		config.DialFunc = func(ctx context.Context, network, addr string) (net.Conn, error) {
			var d net.Dialer
			conn, err := d.DialContext(ctx, network, addr)
			if dialed, ok := ctx.Value(dialResultKey{}).(*dialResult); ok {
				dialed.conn = conn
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

// dialResult passes the network connection from DialFunc to Connect, through the context.
type dialResult struct{ conn net.Conn }

type dialResultKey struct{}

func (c *connector) Driver() driver.Driver { return c.inner.Driver() }

func (c *connector) Connect(ctx context.Context) (driver.Conn, error) {
	l, err := c.share.connect(ctx, c.open)
	switch {
	case err != nil:
		return nil, err
	case c.killer != nil && l.socket != nil:
		return &cancelConn{l, c.killer}, nil
	}
	return l, nil
}

func (c *connector) open(ctx context.Context) (*driverConn, error) {
	var dialed dialResult
	conn, err := c.inner.Connect(context.WithValue(ctx, dialResultKey{}, &dialed))
	if err != nil {
		if c.share == nil && isConnectionLimit(err) {
			c.failover.shrink()
		}
		return nil, &connectError{err}
	}
	full, ok := conn.(nativeConn)
	if !ok {
		return nil, errors.Join(errors.New("mysql: unsupported driver: its connections lack a required interface"), conn.Close())
	}
	l := &driverConn{nativeConn: full, socket: dialed.conn, failover: c.failover}
	for _, text := range c.setUp {
		if err == nil {
			_, err = full.ExecContext(ctx, text, nil)
		}
	}
	if err == nil {
		l.sessionInfo, err = identifySession(ctx, full)
	}
	if err == nil && c.config.MultiStatements {
		l.galera, err = isGalera(ctx, full)
	}
	if err != nil {
		return nil, &connectError{errors.Join(fmt.Errorf("setting up the session: %w", err), conn.Close())}
	}
	return l, nil
}

// nativeConn lists the interfaces of the driver's connections, which a wrapper must keep.
type nativeConn interface {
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

// driverConn wraps a connection of the driver, so that another goroutine can end it. It belongs to a
// pool that Open created.
type driverConn struct {
	nativeConn
	socket net.Conn // nil on a network that is registered with the driver
	sessionInfo
	galera         bool // wsrep_on is set; read only if the connection allows multiple statements
	hadLongerWaits bool // see [conn.withLockTimeout]

	failover *failover
	readOnly atomic.Bool
	closed   func() // may be nil
}

// sessionInfo describes the server's session of a connection. It is read once per connection.
type sessionInfo struct {
	id        int64  // CONNECTION_ID(); 0 if unknown
	maxPacket int64  // max_allowed_packet; a longer statement ends the connection
	lock      string // the named lock that identifies the session to a killer; may be empty
}

// Close implements driver.Conn. It ignores a failure to send COM_QUIT, because the connection is
// closed anyway.
func (l *driverConn) Close() error {
	_ = l.nativeConn.Close()
	if l.closed != nil {
		l.closed()
	}
	return nil
}

// observe returns err, and retires the connection if err says that it is read-only. All statements
// pass through it, including the application's own.
func (l *driverConn) observe(err error) error {
	if isReadOnly(err) {
		l.readOnly.Store(true)
		l.failover.observe(err)
	}
	return err
}

func (l *driverConn) IsValid() bool { return !l.readOnly.Load() && l.nativeConn.IsValid() }

func (l *driverConn) ExecContext(ctx context.Context, query string, args []driver.NamedValue) (driver.Result, error) {
	result, err := l.nativeConn.ExecContext(ctx, query, args)
	return result, l.observe(err)
}

func (l *driverConn) QueryContext(ctx context.Context, query string, args []driver.NamedValue) (driver.Rows, error) {
	rows, err := l.nativeConn.QueryContext(ctx, query, args)
	return rows, l.observe(err)
}

func (l *driverConn) PrepareContext(ctx context.Context, query string) (driver.Stmt, error) {
	s, err := l.nativeConn.PrepareContext(ctx, query)
	if err != nil {
		return nil, l.observe(err)
	}
	full, ok := s.(nativeStmt)
	if !ok {
		return nil, errors.Join(errors.New("mysql: unsupported driver: its statements lack a required interface"), s.Close())
	}
	return &driverStmt{full, l}, nil
}

// driverStmt is a prepared statement of a driverConn.
type driverStmt struct {
	nativeStmt
	conn *driverConn
}

func (s *driverStmt) ExecContext(ctx context.Context, args []driver.NamedValue) (driver.Result, error) {
	result, err := s.nativeStmt.ExecContext(ctx, args)
	return result, s.conn.observe(err)
}

func (s *driverStmt) QueryContext(ctx context.Context, args []driver.NamedValue) (driver.Rows, error) {
	rows, err := s.nativeStmt.QueryContext(ctx, args)
	return rows, s.conn.observe(err)
}

// identifySession reads the sessionInfo of a connection and takes its named lock. On a server without
// named locks, such as a Galera node, the session gets none.
func identifySession(ctx context.Context, c driver.QueryerContext) (sessionInfo, error) {
	lock := "settle:session:" + rand.Text()
	f, locked, err := querySession(ctx, c, "GET_LOCK('"+lock+"', 0)")
	if errorNumber(err) != 0 {
		f, locked, err = querySession(ctx, c, "0")
	}
	if locked {
		f.lock = lock
	}
	return f, err
}

func querySession(ctx context.Context, c driver.QueryerContext, lock string) (f sessionInfo, locked bool, err error) {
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
	f.maxPacket, _ = values[1].(int64)
	return f, values[2] == int64(1), errors.Join(err, rows.Close())
}

// sessionCache remembers the sessions of a wrapped pool's connections, so that each is queried only
// once and can be killed. A pool owns it.
type sessionCache struct {
	mu    sync.Mutex                         // guards known
	known map[weak.Pointer[byte]]sessionInfo // by the address of the driver's connection, which may be freed
}

// maxCachedSessions limits the entries of a sessionCache, including those of closed connections.
const maxCachedSessions = 1000

// get returns the session of a driver connection, or the zero value if it cannot be read.
func (o *sessionCache) get(ctx context.Context, dc any) sessionInfo {
	c, ok := dc.(driver.QueryerContext)
	at := reflect.ValueOf(dc)
	if !ok || at.Kind() != reflect.Pointer {
		return sessionInfo{}
	}
	key := weak.Make((*byte)(at.UnsafePointer()))
	o.mu.Lock()
	all, known := o.known[key]
	o.mu.Unlock()
	if known {
		return all
	}
	all, err := identifySession(ctx, c)
	if err != nil {
		return sessionInfo{} // the next statement reports the error
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.known == nil || len(o.known) >= maxCachedSessions {
		o.known = make(map[weak.Pointer[byte]]sessionInfo)
	}
	o.known[key] = all
	return all
}
