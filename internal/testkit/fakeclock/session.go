package fakeclock

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"os"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"
)

// A session is a real connection to the server. It knows enough of the protocol to read only while a
// reply is due, because a read stops the fake clock.
type session struct {
	net.Conn
	clock *Clock
	pid   uint32 // of the server's process
}

// headerSize is the size of a message's type and length.
const headerSize = 5

// exchange sends a request and returns the whole reply. It returns an error, with the reply so far, if
// the server closes the connection.
func (s *session) exchange(request []byte) (reply []byte, err error) {
	s.clock.publish()
	if pid, ok := cancelledProcess(request); ok {
		s.clock.noteCancel(pid)
	}
	if _, err := s.Write(request); err != nil {
		return nil, err
	}
	for due := turnsOf(request); due > 0; {
		header := make([]byte, headerSize)
		if _, err := io.ReadFull(s, header); err != nil {
			return reply, err
		}
		body := make([]byte, sizeOf(header)-headerSize)
		if _, err := io.ReadFull(s, body); err != nil {
			return reply, err
		}
		reply = append(reply, header...)
		reply = append(reply, body...)
		switch header[0] {
		case 'K': // BackendKeyData
			s.pid = binary.BigEndian.Uint32(body)
		case 'R': // Authentication
			if kind := binary.BigEndian.Uint32(body); kind != pgproto3.AuthTypeOk && kind != pgproto3.AuthTypeSASLFinal {
				due--
			}
		case 'Z': // ReadyForQuery
			due--
		}
	}
	return reply, nil
}

// Read waits for the server. Fake time passes only while the session sleeps or waits for a lock. In the first
// second of a lock wait it passes more slowly than real time, in which the server measures lock_timeout.
func (s *session) Read(b []byte) (int, error) {
	const realStep = 10 * time.Millisecond // a socket's deadline ignores the fake clock
	began := time.Now()
	for {
		if err := s.SetReadDeadline(time.Now().Add(realStep)); err != nil {
			return 0, err
		}
		n, err := s.Conn.Read(b)
		if !errors.Is(err, os.ErrDeadlineExceeded) {
			return n, err
		}
		locked, sleeps := s.clock.waitOf(s.pid, began)
		step := min(time.Millisecond+time.Since(began)/5, 250*time.Millisecond)
		if locked && time.Since(began) < time.Second {
			step = min(step, realStep)
		}
		if locked || sleeps {
			time.Sleep(step)
			s.clock.publish()
		}
	}
}

// end closes the connection, and waits until the server has released the session's locks.
func (s *session) end() {
	// An error means that the server has ended the session already.
	_, _ = s.exchange([]byte{'X', 0, 0, 0, 4}) // Terminate
	_ = s.Close()
}

// cancelledProcess returns the target of a cancel request, and false for any other request.
func cancelledProcess(request []byte) (pid uint32, ok bool) {
	var cancel pgproto3.CancelRequest
	ok = request[0] == 0 && cancel.Decode(request[4:]) == nil
	return cancel.ProcessID, ok
}

// turnsOf returns how many times the server will wait for the client after a request.
func turnsOf(request []byte) int {
	turns := 0
	for len(request) > 0 && request[0] != 0 { // a connection's first message has no type
		if request[0] == 'S' || request[0] == 'Q' { // Sync or Query
			turns++
		}
		request = request[sizeOf(request):]
	}
	return max(turns, 1)
}

// sizeOf returns the size of the first message.
func sizeOf(messages []byte) int { return 1 + int(binary.BigEndian.Uint32(messages[1:])) }

// confirmsCommit reports whether a reply contains the command tag COMMIT.
func confirmsCommit(reply []byte) bool {
	return bytes.Contains(reply, []byte("C\x00\x00\x00\x0bCOMMIT\x00"))
}
