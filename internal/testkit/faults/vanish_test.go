package faults

import (
	"io"
	"net"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// connected returns a line, and both ends of a connection through it.
func connected(t *testing.T) (l *Line, client, server net.Conn) {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer listener.Close()
	l = Proxy(t, listener.Addr().String())
	client = dial(t, l)
	server, err = listener.Accept()
	require.NoError(t, err)
	t.Cleanup(func() { server.Close() })
	require.NoError(t, server.SetDeadline(time.Now().Add(20*time.Second)))
	send(t, client, "hello")
	expectEcho(t, server, "hello")
	return l, client, server
}

// expectOpenAndSilent checks that a connection receives no data, and does not end.
func expectOpenAndSilent(t *testing.T, c net.Conn) {
	t.Helper()
	require.NoError(t, c.SetDeadline(time.Now().Add(100*time.Millisecond)))
	_, err := c.Read(make([]byte, 1))
	require.ErrorIs(t, err, os.ErrDeadlineExceeded)
	require.NoError(t, c.SetDeadline(time.Now().Add(20*time.Second)))
}

func TestVanish_KeepsTheServerSideOpen(t *testing.T) {
	for name, linger := range map[string]int{"the client closes": -1, "the client resets": 0} {
		t.Run(name, func(t *testing.T) {
			l, client, server := connected(t)
			assert.False(t, l.Vanished())

			l.Vanish()
			assert.True(t, l.Vanished())
			send(t, server, "reply")
			expectOpenAndSilent(t, client)
			require.NoError(t, client.(*net.TCPConn).SetLinger(linger))
			require.NoError(t, client.Close())
			expectOpenAndSilent(t, server)

			assert.Equal(t, 1, l.Sever())
			_, err := io.ReadAll(server)
			assert.NotErrorIs(t, err, os.ErrDeadlineExceeded)
		})
	}
}

func TestVanishAfter_DeliversTheMatchingRequestLast(t *testing.T) {
	l, client, server := connected(t)
	l.VanishAfter("UP+DATE")
	send(t, client, "BEGIN")
	expectEcho(t, server, "BEGIN")
	send(t, server, "UPDATE")
	expectEcho(t, client, "UPDATE")
	assert.False(t, l.Vanished(), "a reply is not a request")

	send(t, client, "UPDATE")
	expectEcho(t, server, "UPDATE")
	assert.True(t, l.Vanished())
	send(t, server, "ok")
	send(t, client, "COMMIT")
	expectOpenAndSilent(t, client)
	expectOpenAndSilent(t, server)
}

func TestVanishAtReply_WithholdsTheMatchingReply(t *testing.T) {
	l, client, server := connected(t)
	l.VanishAtReply("rows?")
	send(t, client, "rows")
	expectEcho(t, server, "rows")
	send(t, server, "ok")
	expectEcho(t, client, "ok")
	assert.False(t, l.Vanished(), "a request is not a reply")

	send(t, server, "row")
	require.Eventually(t, l.Vanished, 20*time.Second, time.Millisecond)
	expectOpenAndSilent(t, client)
	expectOpenAndSilent(t, server)
}
