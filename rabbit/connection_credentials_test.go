package rabbit

import (
	"context"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"errors"
	"fmt"
	"log/slog"
	"net/url"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/faults"
	"github.com/settlemq/settle/internal/testkit/services"
)

// signToken returns a token that scripts/services/rabbit-oauth.config accepts until expires. It
// grants all permissions on the queues and exchanges whose names match the pattern.
func signToken(expires time.Time, pattern string) string {
	encode := func(s string) string { return base64.RawURLEncoding.EncodeToString([]byte(s)) }
	claims := fmt.Sprintf(`{"sub":"service","aud":["settle"],"exp":%[1]d,"jti":%[2]q,"scope":["settle.configure:*/%[3]s","settle.read:*/%[3]s","settle.write:*/%[3]s"]}`,
		expires.Unix(), rand.Text(), pattern)
	text := encode(`{"alg":"HS256","typ":"JWT","kid":"test"}`) + "." + encode(claims)
	mac := hmac.New(sha256.New, []byte("settle-test-key-for-loopback-only"))
	mac.Write([]byte(text))
	return text + "." + encode(string(mac.Sum(nil)))
}

func withoutLogin(t testing.TB, server string) string {
	return editURL(t, server, func(u *url.URL) { u.User = nil })
}

func TestCredentials_RotatedUserIsUsedAtTheNextDial(t *testing.T) {
	t.Parallel()
	a := newAccount(t, services.Rabbit)
	var current atomic.Pointer[Credentials]
	current.Store(&Credentials{Username: a.user, Password: "secret"})
	b, log := testBroker(t, withoutLogin(t, a.url), func(c *Config) {
		c.Credentials = func(context.Context) (Credentials, error) { return *current.Load(), nil }
	})
	s := serve(t, &ClassicQueue{Broker: b, Queue: "q", DeclareTopology: true}, settle.Options{}, acks)
	s.opened(1)
	p := &Publisher{Broker: b, RoutingKey: "q"}
	require.NoError(t, p.Publish(within(t), settle.Message{}))
	s.awaitSettled(1)

	a.ctl("eval", fmt.Sprintf(`rabbit_auth_backend_internal:delete_user(<<%[1]q>>, <<"test">>),
		rabbit_networking:close_all_user_connections(<<%[1]q>>, "rotated").`, a.user))
	eventually(t, func() bool { return strings.Contains(log.String(), "login failed") }, "the old login is rejected")
	eventually(t, func() bool {
		_, open := b.publishing.conns.current()
		return !open
	}, "both connections are closed")
	current.Store(&Credentials{Username: "guest", Password: "guest"})
	require.NoError(t, p.Publish(within(t), settle.Message{}))
	s.awaitSettled(2)
}

func TestCredentials_FailureIsRetried(t *testing.T) {
	t.Parallel()
	var calls atomic.Int32
	b, log := testBroker(t, withoutLogin(t, services.URL(t, services.Rabbit)), func(c *Config) {
		c.Credentials = func(context.Context) (Credentials, error) {
			switch calls.Add(1) {
			case 1:
				return Credentials{}, errors.New("vault is sealed")
			case 2:
				panic("no vault")
			}
			return Credentials{Password: "guest"}, nil
		}
	})
	require.NoError(t, (&Publisher{Broker: b, DropUnroutable: true}).Publish(within(t), settle.Message{To: "settle-test-nowhere"}))
	assert.EqualValues(t, 3, calls.Load())
	assert.Contains(t, log.String(), "Config.Credentials failed: vault is sealed")
}

func TestCredentials_PrintWithoutThePassword(t *testing.T) {
	t.Parallel()
	c := Credentials{Username: "app", Password: "hunter2"}
	log := new(logBuffer)
	slog.New(slog.NewJSONHandler(log, nil)).Info("login", "credentials", c)
	text := fmt.Sprintf("%v %+v %#v %s", c, &c, c, log)
	assert.Equal(t, 4, strings.Count(text, "app"))
	assert.NotContains(t, text, "hunter2")
}

// Only the second token grants access to the queue, which shows that the server has received it.
// Tests on rabbit-fault run one at a time.
func TestOAuth2_TokenIsRefreshedOnTheOpenConnection(t *testing.T) {
	server := services.URL(t, services.RabbitFault)
	queue, _ := rawQueue(t, server, nil)
	later := time.Now().Add(time.Hour)
	first := signToken(later, "nothing")
	second := signToken(later, "*")
	var token atomic.Pointer[string] // nil: the identity provider is down
	token.Store(&first)
	b, log := testBroker(t, withoutLogin(t, server), func(c *Config) {
		c.Credentials = func(context.Context) (Credentials, error) {
			if current := token.Load(); current != nil {
				return Credentials{Password: *current, Expires: time.Now().Add(300 * time.Millisecond)}, nil
			}
			return Credentials{}, errors.New("identity provider is unavailable")
		}
	})
	mayDeclare := func(c *conn) bool {
		at := &declarer{broker: b, open: c.channel}
		defer at.close()
		return at.queue(within(t), &Queue{Name: queue, Kind: Classic}) == nil
	}
	var conns []*conn
	for _, l := range []*link{b.consuming, b.publishing} {
		c, err := l.get(within(t))
		require.NoError(t, err)
		require.False(t, mayDeclare(c))
		conns = append(conns, c)
	}
	token.Store(nil)
	eventually(t, func() bool { return strings.Contains(log.String(), "token refresh failed") }, "the failure is logged")
	token.Store(&second)
	for _, c := range conns {
		eventually(t, func() bool { return mayDeclare(c) }, "the same connection has the new permissions")
	}
	s := serve(t, &ClassicQueue{Broker: b, Queue: queue}, settle.Options{}, acks)
	require.NoError(t, (&Publisher{Broker: b, RoutingKey: queue}).Publish(within(t), settle.Message{}))
	s.awaitSettled(1)
	for _, secret := range []string{first, second} {
		assert.NotContains(t, log.String()+s.log.String(), secret[len(secret)-20:])
	}
}

// The server closes a connection whose token expires.
func TestOAuth2_ConnectionOutlivesItsFirstToken(t *testing.T) {
	services.TestAll(t)
	server := services.URL(t, services.RabbitFault)
	expires := time.Now().Add(services.Patience(3 * time.Second)).Truncate(time.Second)
	var calls atomic.Int32
	b, _ := testBroker(t, withoutLogin(t, server), func(c *Config) {
		c.Credentials = func(context.Context) (Credentials, error) {
			at := expires.Add(time.Duration(calls.Add(1)-1) * time.Hour)
			return Credentials{Password: signToken(at, "*"), Expires: at}, nil
		}
	})
	c, err := b.consuming.get(within(t))
	require.NoError(t, err)
	control, err := amqp.Dial(editURL(t, server, func(u *url.URL) { u.User = url.UserPassword("", signToken(expires.Add(time.Second), "*")) }))
	require.NoError(t, err)
	defer control.Close()
	eventually(t, control.IsClosed, "a connection that is not refreshed is closed")
	_, err = c.channel(within(t))
	require.NoError(t, err)
	assert.EqualValues(t, 2, calls.Load())
}

func TestOAuth2_RejectedTokenIsReportedAndReplaced(t *testing.T) {
	server := withoutLogin(t, services.URL(t, services.RabbitFault))
	expired := signToken(time.Now().Add(-time.Hour), "*")
	b, _ := testBroker(t, server, func(c *Config) {
		c.Credentials = func(context.Context) (Credentials, error) { return Credentials{Password: expired}, nil }
	})
	err := startError(t, &ClassicQueue{Broker: b, Queue: "q"}, settle.Options{})
	assert.Equal(t, "Credentials", err.Setting)
	assert.NotContains(t, err.Error(), expired[len(expired)-20:])

	var calls atomic.Int32
	b, log := testBroker(t, server, func(c *Config) {
		c.Credentials = func(context.Context) (Credentials, error) {
			login := Credentials{Password: signToken(time.Now().Add(time.Hour), "*")}
			switch calls.Add(1) {
			case 1:
				login.Expires = time.Now()
			case 2:
				login.Password = expired
			}
			return login, nil
		}
	})
	_, dialErr := b.publishing.get(within(t))
	require.NoError(t, dialErr)
	eventually(t, func() bool { return strings.Contains(log.String(), "token refresh failed") }, "the server rejects the new token")
	require.NoError(t, (&Publisher{Broker: b, DropUnroutable: true}).Publish(within(t), settle.Message{To: "settle-test-nowhere"}))
	assert.NotContains(t, log.String(), expired[len(expired)-20:])
}

func TestCredentials_UnansweredRefreshIsLogged(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	line := faults.Proxy(t, services.URL(t, services.Rabbit))
	var rotated atomic.Bool
	b, log := testBroker(t, withoutLogin(t, line.URL()), func(c *Config) {
		c.Heartbeat = time.Minute
		c.Credentials = func(context.Context) (Credentials, error) {
			login := Credentials{Password: "guest", Expires: time.Now().Add(300 * time.Millisecond)}
			if rotated.Load() {
				login.Password = "next"
			}
			return login, nil
		}
	})
	_, err := b.publishing.get(within(t))
	require.NoError(t, err)
	line.Blackhole()
	defer line.Sever()
	rotated.Store(true)
	eventually(t, func() bool { return strings.Contains(log.String(), "token refresh not answered") }, "the delay is logged")
}
