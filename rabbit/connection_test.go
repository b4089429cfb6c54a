package rabbit

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"net/url"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/faults"
	"github.com/settlemq/settle/internal/testkit/services"
)

func editURL(t testing.TB, raw string, change func(*url.URL)) string {
	t.Helper()
	u, err := url.Parse(raw)
	require.NoError(t, err)
	change(u)
	return u.String()
}

// A permanent login failure returns a ConfigError that gives the reason and omits the password.
func TestDial_PermanentFailure(t *testing.T) {
	t.Parallel()
	eachServer(t, func(t *testing.T, server string) {
		for _, c := range []struct {
			name   string
			url    string
			reason string
		}{
			{"wrong password", editURL(t, server, func(u *url.URL) { u.User = url.UserPassword("guest", "hunter2") }), `login failed for user "guest"`},
			{"unknown user", editURL(t, server, func(u *url.URL) { u.User = url.UserPassword("nobody", "hunter2") }), `login failed for user "nobody"`},
			{"unknown vhost", editURL(t, server, func(u *url.URL) { u.Path = "/no-such-vhost" }), `no vhost "no-such-vhost"`},
			{"mechanism not offered", server + "?auth_mechanism=external", "authentication mechanisms"},
		} {
			t.Run(c.name, func(t *testing.T) {
				b, log := testBroker(t, c.url, nil)
				_, err := b.consuming.channel(within(t))
				var config *settle.ConfigError
				require.ErrorAs(t, err, &config)
				assert.Contains(t, config.Reason, c.reason)
				assert.Contains(t, config.Source, "127.0.0.1:")

				// Publish waits for an unavailable server, but returns this error immediately.
				require.ErrorAs(t, (&Publisher{Broker: b}).Publish(within(t), settle.Message{To: "q"}), &config)
				assert.NotContains(t, err.Error()+log.String(), "hunter2")
			})
		}
	})
}

func TestDialNoPermission(t *testing.T) {
	t.Parallel()
	a := newAccount(t, services.Rabbit) // it has permissions in its own vhost only
	b, _ := testBroker(t, editURL(t, a.url, func(u *url.URL) { u.Path = "/" }), nil)
	_, err := b.consuming.channel(within(t))
	var config *settle.ConfigError
	require.ErrorAs(t, err, &config)
	assert.Contains(t, config.Reason, a.user+`" may not use vhost "/"`)
}

// A connection that breaks during login is not reported as a wrong password, although amqp091
// reports it as one.
func TestDialCutDuringLogin(t *testing.T) {
	t.Parallel()
	server := services.URL(t, services.Rabbit)
	b, _ := testBroker(t, server, func(c *Config) {
		c.Dial = func(ctx context.Context, network, address string) (net.Conn, error) {
			conn, err := new(net.Dialer).DialContext(ctx, network, address)
			return &cutAtLogin{Conn: conn}, err
		}
	})
	_, err := b.consuming.channel(within(t))
	require.Error(t, err)
	var config *settle.ConfigError
	require.False(t, errors.As(err, &config), "%v", err)
	assert.Contains(t, err.Error(), "ended during the handshake")
	assert.ErrorAs(t, err, new(*net.OpError), "a relay reports it as an unreachable broker")
}

// cutAtLogin closes the connection instead of sending the login.
type cutAtLogin struct {
	net.Conn
}

func (c *cutAtLogin) Write(p []byte) (int, error) {
	if strings.Contains(string(p), "PLAIN") {
		c.Conn.Close()
	}
	return c.Conn.Write(p)
}

func TestDial_ServerIsDown(t *testing.T) {
	t.Parallel()
	addr := unusedAddr(t)
	b, log := testBroker(t, "amqp://user:hunter2@"+addr+"/", nil)
	_, err := b.consuming.channel(within(t))
	require.Error(t, err)
	var config *settle.ConfigError
	require.False(t, errors.As(err, &config), "a server that is down may come back")
	assert.Contains(t, err.Error(), addr)
	assert.NotContains(t, err.Error()+log.String(), "hunter2")
}

// The server accepts the connection and never answers. Callers return when their context ends, and
// the dial is cancelled when the last caller has left.
func TestDialHonoursContext(t *testing.T) {
	t.Parallel()
	silent, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer silent.Close()
	var open atomic.Int32
	b, _ := testBroker(t, "amqp://"+silent.Addr().String(), func(c *Config) {
		c.DialTimeout = time.Hour
		c.Dial = func(ctx context.Context, network, address string) (net.Conn, error) {
			conn, err := new(net.Dialer).DialContext(ctx, network, address)
			open.Add(1)
			return &closeHook{Conn: conn, onClose: func() { open.Add(-1) }}, err
		}
	})
	ctx, cancel := context.WithTimeout(context.Background(), 100*time.Millisecond)
	defer cancel()
	var waiting sync.WaitGroup
	for range 8 {
		waiting.Go(func() {
			_, err := b.consuming.channel(ctx)
			assert.ErrorIs(t, err, context.DeadlineExceeded)
		})
	}
	waiting.Wait()
	eventually(t, func() bool { return open.Load() == 0 }, "the dial is cancelled")
}

// closeHook calls onClose at the first Close.
type closeHook struct {
	net.Conn
	once    sync.Once
	onClose func()
}

func (c *closeHook) Close() error {
	c.once.Do(c.onClose)
	return c.Conn.Close()
}

func TestDialTimeout(t *testing.T) {
	t.Parallel()
	line := faults.Proxy(t, services.URL(t, services.Rabbit))
	line.Blackhole()
	b, _ := testBroker(t, line.URL(), func(c *Config) { c.DialTimeout = 50 * time.Millisecond })
	_, err := b.consuming.channel(within(t))
	require.ErrorIs(t, err, context.DeadlineExceeded)
}

func TestNextNodeIsTried(t *testing.T) {
	t.Parallel()
	b, _ := testBroker(t, "amqp://"+unusedAddr(t)+"/", func(c *Config) {
		c.URLs = append(c.URLs, services.URL(t, services.Rabbit))
	})
	for range 4 { // the first node is chosen at random
		ch, err := b.consuming.channel(within(t))
		require.NoError(t, err)
		require.NoError(t, ch.conn.CloseDeadline(time.Now().Add(patience)))
	}
}

// Concurrent callers share a dial. A Broker opens one connection for consuming and one for
// publishing.
func TestConnectionsAreShared(t *testing.T) {
	t.Parallel()
	eachServer(t, func(t *testing.T, server string) {
		var dials atomic.Int32
		b, _ := testBroker(t, server, func(c *Config) {
			c.Dial = func(ctx context.Context, network, address string) (net.Conn, error) {
				dials.Add(1)
				return new(net.Dialer).DialContext(ctx, network, address)
			}
		})
		assert.Zero(t, dials.Load(), "New does not dial")
		p := &Publisher{Broker: b, DropUnroutable: true}
		var using sync.WaitGroup
		for range 16 {
			using.Go(func() {
				ch, err := b.consuming.channel(within(t))
				if assert.NoError(t, err) {
					assert.True(t, ch.server.major >= 3, "%v", ch.server)
					assert.NoError(t, ch.close(within(t)))
				}
			})
			using.Go(func() { assert.NoError(t, p.Publish(within(t), settle.Message{To: "settle-test-nowhere"})) })
		}
		using.Wait()
		assert.EqualValues(t, 2, dials.Load())
	})
}

// Failed dials are retried with backoff, and concurrent publishers share the attempts.
func TestRedialBacksOff(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var at []time.Duration
		start := time.Now()
		b, err := New(Config{URLs: []string{"amqp://host"}, Logger: slog.New(slog.DiscardHandler), Dial: func(context.Context, string, string) (net.Conn, error) {
			at = append(at, time.Since(start))
			return nil, errors.New("down")
		}})
		require.NoError(t, err)
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		var using sync.WaitGroup
		for range 4 {
			using.Go(func() {
				err := (&Publisher{Broker: b}).Publish(ctx, settle.Message{To: "q"})
				assert.ErrorContains(t, err, "cannot connect to host:5672: down", "the error includes the last dial failure")
				assert.ErrorIs(t, err, context.DeadlineExceeded, "a publisher waits for the server as long as its caller does")
			})
		}
		using.Wait()
		require.NoError(t, b.Close(context.Background()))
		require.Greater(t, len(at), 10, "dialling continues")
		assert.Less(t, len(at), 100, "dialling is not a tight loop")
		for i := 1; i < len(at); i++ {
			assert.GreaterOrEqual(t, at[i]-at[i-1], 50*time.Millisecond)
			assert.LessOrEqual(t, at[i]-at[i-1], 5*time.Second)
		}
	})
}

// A panic in Config.Dial is treated as a failed dial.
func TestDial_PanicIsAnError(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		b, err := New(Config{URLs: []string{"amqp://host"}, Logger: slog.New(slog.DiscardHandler), Dial: func(context.Context, string, string) (net.Conn, error) { panic("no proxy") }})
		require.NoError(t, err)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		assert.ErrorContains(t, (&Publisher{Broker: b}).Publish(ctx, settle.Message{To: "q"}), "Config.Dial panicked in ")
		require.NoError(t, b.Close(context.Background()))
	})
}

func TestConnection_IsRedialledAfterLoss(t *testing.T) {
	t.Parallel()
	line := faults.Proxy(t, services.URL(t, services.Rabbit))
	b, log := testBroker(t, line.URL(), nil)
	ch, err := b.consuming.channel(within(t))
	require.NoError(t, err)
	require.NoError(t, ch.err())

	line.Sever()
	select {
	case <-ch.done:
	case <-within(t).Done():
		require.Fail(t, "a channel ends with its connection")
	}
	require.ErrorIs(t, ch.lost(), settle.ErrSessionLost)
	require.Error(t, ch.err())
	eventually(t, func() bool { return strings.Contains(log.String(), "connection lost") }, "the loss is logged")

	again, err := b.consuming.channel(within(t))
	require.NoError(t, err)
	assert.NotSame(t, ch.conn, again.conn)
	require.NoError(t, again.close(within(t)))
	require.NoError(t, again.err(), "a channel that the client closed has no error")
}

// An unanswered channel request returns when its context ends.
func TestRequestHonoursContext(t *testing.T) {
	line := faults.Proxy(t, services.URL(t, services.Rabbit))
	defer line.Sever()
	open := func(heartbeat time.Duration) *channel {
		b, _ := testBroker(t, line.URL(), func(c *Config) { c.Heartbeat = heartbeat })
		ch, err := b.consuming.channel(within(t))
		require.NoError(t, err)
		return ch
	}
	ch := open(time.Hour)
	watched := open(time.Second)
	line.Blackhole()
	ctx := for100ms(t)
	require.ErrorIs(t, ch.close(ctx), context.DeadlineExceeded)
	_, err := ch.conn.channel(ctx)
	require.ErrorIs(t, err, context.DeadlineExceeded)

	// The heartbeat detects the dead connection, and so ends an unanswered request.
	_ = watched.close(ctx) // its result depends on whether that has happened already
	select {
	case <-watched.done:
	case <-within(t).Done():
		require.Fail(t, "the heartbeat did not close the connection")
	}
}

// Close does not wait for a server that does not answer.
func TestClose_DuringNetworkPartition(t *testing.T) {
	t.Parallel()
	line := faults.Proxy(t, services.URL(t, services.Rabbit))
	b, _ := testBroker(t, line.URL(), nil)
	_, err := b.consuming.channel(within(t))
	require.NoError(t, err)
	line.Blackhole()
	ctx, cancel := context.WithTimeout(context.Background(), 200*time.Millisecond)
	defer cancel()
	_ = b.Close(ctx)
	eventually(t, func() bool { return b.Close(within(t)) == nil }, "a later Close finds all goroutines stopped")
}

// A request that times out abandons its channel but keeps the shared connection. Nothing more is
// sent on that channel, not even a second close.
func TestChannel_TimeoutKeepsConnection(t *testing.T) {
	t.Parallel()
	eachServer(t, func(t *testing.T, url string) {
		line := faults.Proxy(t, url)
		b, _ := testBroker(t, line.URL(), nil)
		queue, _ := rawQueue(t, url, nil)
		at := b.declarer(b.consuming)
		defer at.close()
		_, err := at.messages(within(t), queue)
		require.NoError(t, err)
		first := at.ch

		line.Blackhole()
		_, err = at.messages(for100ms(t), queue)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.Error(t, first.close(for100ms(t)), "closing the abandoned channel fails")
		_, err = at.messages(for100ms(t), queue)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		line.Restore()

		select {
		case <-first.done:
		case <-within(t).Done():
			require.Fail(t, "the abandoned channel did not close after the reply arrived")
		}
		_, err = at.messages(within(t), queue)
		require.NoError(t, err)
		assert.NotSame(t, first, at.ch)
		assert.Same(t, first.conn, at.ch.conn, "the connection stays open")
	})
}
