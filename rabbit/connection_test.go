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
	"github.com/settlemq/settle/internal/faults"
	"github.com/settlemq/settle/internal/services"
)

func with(t testing.TB, raw string, change func(*url.URL)) string {
	t.Helper()
	u, err := url.Parse(raw)
	require.NoError(t, err)
	change(u)
	return u.String()
}

// What the server refuses for good is final and named, soon, and no password is told.
func TestDialRefused(t *testing.T) {
	t.Parallel()
	eachServer(t, func(t *testing.T, server string) {
		for _, c := range []struct {
			name   string
			url    string
			reason string
		}{
			{"wrong password", with(t, server, func(u *url.URL) { u.User = url.UserPassword("guest", "hunter2") }), `login failed for user "guest"`},
			{"unknown user", with(t, server, func(u *url.URL) { u.User = url.UserPassword("nobody", "hunter2") }), `login failed for user "nobody"`},
			{"unknown vhost", with(t, server, func(u *url.URL) { u.Path = "/no-such-vhost" }), `no vhost "no-such-vhost"`},
			{"mechanism not offered", server + "?auth_mechanism=external", "authentication mechanisms"},
		} {
			t.Run(c.name, func(t *testing.T) {
				b, log := testBroker(t, c.url, nil)
				_, err := b.consuming.channel(within(t))
				var config *settle.ConfigError
				require.ErrorAs(t, err, &config)
				assert.Contains(t, config.Reason, c.reason)
				assert.Contains(t, config.Source, "127.0.0.1:")

				// A publisher that waits for a server does not wait for this one.
				require.ErrorAs(t, (&Publisher{Broker: b}).Publish(within(t), settle.Message{To: "q"}), &config)
				assert.NotContains(t, err.Error()+log.String(), "hunter2")
			})
		}
	})
}

func TestDialNoPermission(t *testing.T) {
	t.Parallel()
	a := newAccount(t, services.Rabbit) // it has permissions in its own vhost only
	b, _ := testBroker(t, with(t, a.url, func(u *url.URL) { u.Path = "/" }), nil)
	_, err := b.consuming.channel(within(t))
	var config *settle.ConfigError
	require.ErrorAs(t, err, &config)
	assert.Contains(t, config.Reason, a.user+`" may not use vhost "/"`)
}

// A connection that breaks during the handshake is no wrong password, though
// the client library takes it for one.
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
}

// cutAtLogin hangs up instead of sending the login.
type cutAtLogin struct {
	net.Conn
}

func (c *cutAtLogin) Write(p []byte) (int, error) {
	if strings.Contains(string(p), "PLAIN") {
		c.Conn.Close()
	}
	return c.Conn.Write(p)
}

func TestDialNobodyThere(t *testing.T) {
	t.Parallel()
	addr := unused(t)
	b, log := testBroker(t, "amqp://user:hunter2@"+addr+"/", nil)
	_, err := b.consuming.channel(within(t))
	require.Error(t, err)
	var config *settle.ConfigError
	require.False(t, errors.As(err, &config), "a server that is down may come back")
	assert.Contains(t, err.Error(), addr)
	assert.NotContains(t, err.Error()+log.String(), "hunter2")
}

// A server that accepts and says nothing holds nobody past ctx, and the
// attempt ends with the last who waits.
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
			return &closeTold{Conn: conn, told: func() { open.Add(-1) }}, err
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
	eventually(t, func() bool { return open.Load() == 0 }, "the attempt is called off")
}

// closeTold tells of its first Close.
type closeTold struct {
	net.Conn
	once sync.Once
	told func()
}

func (c *closeTold) Close() error {
	c.once.Do(c.told)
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
	b, _ := testBroker(t, "amqp://"+unused(t)+"/", func(c *Config) {
		c.URLs = append(c.URLs, services.URL(t, services.Rabbit))
	})
	for range 4 { // the first is a random one
		ch, err := b.consuming.channel(within(t))
		require.NoError(t, err)
		require.NoError(t, ch.conn.CloseDeadline(time.Now().Add(patience)))
	}
}

// Those who come while a connection is dialled share it, and consuming and
// publishing have one each, named.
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

// Attempts that fail are spread out, and whoever waits shares them.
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
				assert.ErrorContains(t, err, "cannot connect to host:5672: down", "it says what it waited for")
				assert.ErrorIs(t, err, context.DeadlineExceeded, "a publisher waits for the server as long as its caller does")
			})
		}
		using.Wait()
		require.NoError(t, b.Close(context.Background()))
		require.Greater(t, len(at), 10, "it goes on")
		assert.Less(t, len(at), 100, "but not in a tight loop")
		for i := 1; i < len(at); i++ {
			assert.GreaterOrEqual(t, at[i]-at[i-1], 50*time.Millisecond)
			assert.LessOrEqual(t, at[i]-at[i-1], 5*time.Second)
		}
	})
}

// A Dial of the user's that panics is a server that cannot be reached.
func TestADialThatPanicsIsAnError(t *testing.T) {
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

func TestConsumingComesBack(t *testing.T) {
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
	eventually(t, func() bool { return strings.Contains(log.String(), "connection lost") }, "it is logged")

	again, err := b.consuming.channel(within(t))
	require.NoError(t, err)
	assert.NotSame(t, ch.conn, again.conn)
	require.NoError(t, again.close(within(t)))
	require.NoError(t, again.err(), "a close of our own has no cause")
}

// A request that gets no answer holds its caller no longer than ctx.
func TestRequestHonoursContext(t *testing.T) {
	line := faults.Proxy(t, services.URL(t, services.Rabbit))
	b, _ := testBroker(t, line.URL(), func(c *Config) { c.Heartbeat = time.Second })
	ch, err := b.consuming.channel(within(t))
	require.NoError(t, err)
	line.Blackhole()
	ctx, cancel := context.WithTimeout(context.Background(), 100*time.Millisecond)
	defer cancel()
	require.ErrorIs(t, ch.close(ctx), context.DeadlineExceeded)
	_, err = ch.conn.channel(ctx)
	require.ErrorIs(t, err, context.DeadlineExceeded)

	// The heartbeat finds out that the other side is gone.
	select {
	case <-ch.done:
	case <-within(t).Done():
		require.Fail(t, "the connection is taken for dead")
	}
}

// Close does not wait for a server that does not answer.
func TestCloseOfAPartedNetwork(t *testing.T) {
	t.Parallel()
	line := faults.Proxy(t, services.URL(t, services.Rabbit))
	b, _ := testBroker(t, line.URL(), nil)
	_, err := b.consuming.channel(within(t))
	require.NoError(t, err)
	line.Blackhole()
	ctx, cancel := context.WithTimeout(context.Background(), 200*time.Millisecond)
	defer cancel()
	_ = b.Close(ctx)
	eventually(t, func() bool { return b.Close(within(t)) == nil }, "and leaves nothing behind")
}

// A request without an answer in time costs its channel, and not the connection with all that others have on it: nothing more is sent on that channel, not
// even a second close.
func TestAChannelThatIsGivenUpIsLeftAlone(t *testing.T) {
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
		require.Error(t, first.close(for100ms(t)), "as who ends a session does")
		_, err = at.messages(for100ms(t), queue)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		line.Restore()

		select {
		case <-first.done:
		case <-within(t).Done():
			require.Fail(t, "it closes once the answer is there")
		}
		_, err = at.messages(within(t), queue)
		require.NoError(t, err)
		assert.NotSame(t, first, at.ch)
		assert.Same(t, first.conn, at.ch.conn, "the connection lives on")
	})
}
