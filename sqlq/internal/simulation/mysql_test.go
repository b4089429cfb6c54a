package simulation

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"sync"
	"testing"
	"time"

	mysqldriver "github.com/go-sql-driver/mysql"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/testkit/fakeclock"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq/mysql"
)

// A mysqlDatabase is a migrated MySQL database that is private to one test.
type mysqlDatabase struct {
	config  *mysqldriver.Config
	address *net.TCPAddr
	through func(net.Conn) net.Conn // wraps each connection; may be nil
}

// newMySQL creates a database that is dropped when the test ends. Call it outside the bubble.
func newMySQL(t *testing.T) mysqlDatabase {
	dsn := sqltest.NewDatabase(t, sqltest.MySQL)
	db, err := mysql.Open(dsn, mysql.Options{Logger: sqltest.Quiet})
	require.NoError(t, err)
	require.NoError(t, app.New(db, app.Config{Logger: sqltest.Quiet}).Migrate(t.Context()))
	require.NoError(t, db.Close())
	config, err := mysqldriver.ParseDSN(dsn)
	require.NoError(t, err)
	config.TLSConfig = "false" // a mysqlConn writes the protocol
	address, err := net.ResolveTCPAddr("tcp", config.Addr)
	require.NoError(t, err)
	return mysqlDatabase{config: config, address: address}
}

// open returns a DB on the fake clock, whose connections are subject to a stall or to silence. The times
// of f count from now.
func (d mysqlDatabase) open(t *testing.T, f fakeclock.Fault) *mysql.DB {
	start := time.Now()
	config := d.config.Clone()
	config.Net = rand.Text()
	mysqldriver.RegisterDialContext(config.Net, func(context.Context, string) (net.Conn, error) {
		server, err := net.DialTCP("tcp", nil, d.address)
		if err != nil {
			return nil, err
		}
		var conn net.Conn = &mysqlConn{Conn: server, fault: f, start: start, opened: time.Since(start), closed: make(chan struct{})}
		if d.through != nil {
			conn = d.through(conn)
		}
		return conn, nil
	})
	t.Cleanup(func() { mysqldriver.DeregisterDialContext(config.Net) })
	db, err := mysql.Open(config.FormatDSN(), mysql.Options{})
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, db.Close()) })
	return db
}

// A mysqlConn sets its session's time before each statement. Fake time stands still until the reply has
// arrived, so a lock wait lasts until the server's timeout in real time.
type mysqlConn struct {
	net.Conn
	fault  fakeclock.Fault
	start  time.Time
	opened time.Duration

	closing sync.Once
	closed  chan struct{}
}

// The commands of the protocol that a mysqlConn knows, and the size of a packet's length and number.
const (
	comQuit        = 0x01
	comQuery       = 0x03
	comStmtExecute = 0x17
	packetHeader   = 4
)

func (c *mysqlConn) Write(packet []byte) (int, error) {
	var command byte
	if len(packet) > packetHeader && packet[packetHeader-1] == 0 { // the first packet of an exchange
		command = packet[packetHeader]
	}
	if command != comQuit { // the driver does not wait for a reply to it
		if err := c.cross(); err != nil {
			return 0, err
		}
	}
	if command == comQuery || command == comStmtExecute {
		if err := c.setTime(); err != nil {
			return 0, err
		}
	}
	return c.Conn.Write(packet)
}

// cross waits for as long as the fault holds traffic. It returns an error if the traffic does not arrive.
func (c *mysqlConn) cross() error {
	now := time.Since(c.start)
	silent := c.fault.Kind == fakeclock.Silence && c.opened < c.fault.From && c.fault.From <= now
	if !silent && !c.fault.Is(fakeclock.Stall, now) {
		return nil
	}
	select {
	case <-time.After(c.fault.Until - now):
		if !silent {
			return nil
		}
	case <-c.closed:
	}
	return &net.OpError{Op: "write", Net: "tcp", Err: net.ErrClosed}
}

// setTime runs SET timestamp, and consumes its reply.
func (c *mysqlConn) setTime() error {
	now := time.Now()
	query := fmt.Appendf([]byte{comQuery}, "SET timestamp = %d.%06d", now.Unix(), now.Nanosecond()/1000)
	header := binary.LittleEndian.AppendUint32(nil, uint32(len(query)))
	if _, err := c.Conn.Write(append(header, query...)); err != nil {
		return err
	}
	if _, err := io.ReadFull(c.Conn, header); err != nil {
		return err
	}
	header[packetHeader-1] = 0 // the rest is the length
	reply := make([]byte, binary.LittleEndian.Uint32(header))
	if _, err := io.ReadFull(c.Conn, reply); err != nil {
		return err
	}
	if reply[0] != 0 {
		return fmt.Errorf("setting the session's time: %q", reply)
	}
	return nil
}

func (c *mysqlConn) Close() error {
	c.closing.Do(func() { close(c.closed) })
	return c.Conn.Close()
}
