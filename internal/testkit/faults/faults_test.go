package faults

import (
	"bytes"
	"errors"
	"io"
	"net"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// echo starts an echo server and returns its address.
func echo(t *testing.T) string {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	t.Cleanup(func() { listener.Close() })
	go func() {
		for {
			c, err := listener.Accept()
			if err != nil {
				return
			}
			go func() {
				defer c.Close()
				io.Copy(c, c)
			}()
		}
	}()
	return listener.Addr().String()
}

func dial(t *testing.T, l *Line) net.Conn {
	t.Helper()
	c, err := net.Dial("tcp", l.Addr())
	require.NoError(t, err)
	t.Cleanup(func() { c.Close() })
	require.NoError(t, c.SetDeadline(time.Now().Add(20*time.Second)))
	return c
}

func send(t *testing.T, c net.Conn, text string) {
	t.Helper()
	_, err := c.Write([]byte(text))
	require.NoError(t, err)
}

func expectEcho(t *testing.T, c net.Conn, text string) {
	t.Helper()
	got := make([]byte, len(text))
	_, err := io.ReadFull(c, got)
	require.NoError(t, err)
	require.Equal(t, text, string(got))
}

func TestProxy_ForwardsEveryByte(t *testing.T) {
	c := dial(t, Proxy(t, echo(t)))
	sent := bytes.Repeat([]byte("0123456789abcdef"), 64<<10) // 1 MiB: many chunks
	go func() {
		c.Write(sent)
		c.(*net.TCPConn).CloseWrite()
	}()
	got, err := io.ReadAll(c)
	require.NoError(t, err)
	assert.True(t, bytes.Equal(sent, got), "sent %d bytes, got %d back", len(sent), len(got))
}

func TestRoundTrips_CountsTheRequestsOfAllConnections(t *testing.T) {
	l := Proxy(t, echo(t))
	for range 2 {
		c := dial(t, l)
		for range 3 {
			send(t, c, "a")
			expectEcho(t, c, "a")
		}
	}
	assert.EqualValues(t, 6, l.RoundTrips())
}

func TestSever_ResetsOpenConnectionsOnly(t *testing.T) {
	l := Proxy(t, echo(t))
	old := dial(t, l)
	send(t, old, "a")
	expectEcho(t, old, "a")

	assert.Equal(t, 1, l.Sever())
	_, err := old.Read(make([]byte, 1))
	require.Error(t, err)
	assert.False(t, errors.Is(err, os.ErrDeadlineExceeded), "the connection was not cut")

	fresh := dial(t, l)
	send(t, fresh, "b")
	expectEcho(t, fresh, "b")
}

// Connections are severed during heavy traffic, to interrupt the proxy's goroutines at many points.
// No goroutine may hang or leak; goleak checks that in TestMain.
func TestSever_LeaksNoGoroutinesUnderLoad(t *testing.T) {
	l := Proxy(t, echo(t))
	for range 50 {
		c := dial(t, l)
		written := make(chan struct{})
		go func() {
			defer close(written)
			block := make([]byte, 64<<10)
			for {
				if _, err := c.Write(block); err != nil {
					return
				}
			}
		}()
		_, err := io.ReadFull(c, make([]byte, 256<<10))
		require.NoError(t, err)
		require.Positive(t, l.Sever())
		_, err = io.Copy(io.Discard, c)
		require.False(t, errors.Is(err, os.ErrDeadlineExceeded), "the connection was not cut")
		<-written
	}
}

func TestBlackhole_BuffersUntilRestore(t *testing.T) {
	l := Proxy(t, echo(t))
	c := dial(t, l)
	l.Blackhole()
	send(t, c, "held")
	require.NoError(t, c.SetReadDeadline(time.Now().Add(100*time.Millisecond)))
	_, err := c.Read(make([]byte, 1))
	require.ErrorIs(t, err, os.ErrDeadlineExceeded, "data passed during Blackhole, or the connection was closed")

	l.Restore()
	require.NoError(t, c.SetReadDeadline(time.Now().Add(20*time.Second)))
	expectEcho(t, c, "held")
}

func TestDelay_AppliesInBothDirections(t *testing.T) {
	l := Proxy(t, echo(t))
	c := dial(t, l)
	l.Delay(50 * time.Millisecond)
	start := time.Now()
	send(t, c, "x")
	expectEcho(t, c, "x")
	assert.GreaterOrEqual(t, time.Since(start), 100*time.Millisecond, "a round trip is delayed twice")
}

func TestRefuse_ResetsNewConnectionsOnly(t *testing.T) {
	l := Proxy(t, echo(t))
	open := dial(t, l)
	send(t, open, "a")
	expectEcho(t, open, "a")

	l.Refuse()
	// The reset can arrive during the dial or after it.
	refused, err := net.Dial("tcp", l.Addr())
	if err == nil {
		require.NoError(t, refused.SetDeadline(time.Now().Add(20*time.Second)))
		_, err = refused.Read(make([]byte, 1))
		refused.Close()
	}
	require.Error(t, err)
	assert.False(t, errors.Is(err, os.ErrDeadlineExceeded), "the connection was accepted")
	send(t, open, "b")
	expectEcho(t, open, "b")

	l.Restore()
	c := dial(t, l)
	send(t, c, "c")
	expectEcho(t, c, "c")
}

func TestURL_PointsToTheProxy(t *testing.T) {
	for given, server := range map[string]string{
		"127.0.0.1:5672":                        "127.0.0.1:5672",
		"amqp://guest:guest@127.0.0.1:5672/":    "127.0.0.1:5672",
		"amqp://guest:1234@localhost:5672/v":    "localhost:5672",
		"postgres://u:1@h:5432/db?sslmode=none": "h:5432",
		"root:77@tcp(127.0.0.1:3306)/db":        "127.0.0.1:3306",
		"pulsar://127.0.0.1:6650":               "127.0.0.1:6650",
	} {
		l := Proxy(t, given)
		assert.Equal(t, server, l.upstream, given)
		assert.Contains(t, l.URL(), l.Addr(), given)
		assert.NotContains(t, l.URL(), server, given)
	}
}
