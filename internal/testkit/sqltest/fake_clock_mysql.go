package sqltest

import (
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"sync/atomic"
	"time"
)

// The commands of MySQL's protocol that run a statement, and the size of a packet's length and number.
const (
	comQuery       = 0x03
	comStmtExecute = 0x17
	packetHeader   = 4
)

// A timestampConn is a connection to MySQL or MariaDB that sets the session's time to that of the
// bubble before each statement.
type timestampConn struct {
	net.Conn
	ahead *atomic.Int64 // how far the server's clock is ahead of the bubble's, in nanoseconds
}

func (c timestampConn) Write(packet []byte) (int, error) {
	isCommand := len(packet) > packetHeader && packet[packetHeader-1] == 0 // the first packet of an exchange
	if isCommand && (packet[packetHeader] == comQuery || packet[packetHeader] == comStmtExecute) {
		if err := c.setTime(); err != nil {
			return 0, err
		}
	}
	return c.Conn.Write(packet)
}

// setTime runs SET timestamp, and consumes its reply.
func (c timestampConn) setTime() error {
	now := time.Now().Add(time.Duration(c.ahead.Load()))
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
