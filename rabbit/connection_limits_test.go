package rabbit

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
)

// Each login error is mapped to a reason, and to whether it may clear without a config change.
func TestDialError_ClassifiesLoginFailure(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	n := &node{addr: "host:5672", uri: amqp.URI{Username: "u", Vhost: "v"}}
	for name, c := range map[string]struct {
		code    int
		words   string
		reason  string // empty if the server counts as unavailable
		mayPass bool
	}{
		"password":         {403, "ACCESS_REFUSED - Login was refused using authentication mechanism PLAIN", `login failed for user "u"`, false},
		"no vhost":         {530, "NOT_ALLOWED - vhost v not found", `no vhost "v"`, false},
		"no rights":        {530, "NOT_ALLOWED - access to vhost 'v' refused for user 'u'", `may not use vhost "v"`, false},
		"limit of a vhost": {530, "NOT_ALLOWED - access to vhost 'v' refused for user 'u': connection limit (1) is reached", "connection limit", true},
		"limit of a user":  {530, "NOT_ALLOWED - connection refused for user 'u': user connection limit (1) is reached", "connection limit", true},
		"limit of a node":  {530, "NOT_ALLOWED - connection refused: node connection limit (1) is reached", "connection limit", true},
		"who decides away": {530, "NOT_ALLOWED - access to vhost 'v' refused for user 'u': {error,timeout}", "at the moment", true},
		"its backend away": {530, "NOT_ALLOWED - access to vhost 'v' refused for user 'u', backend rabbit_auth_backend_http returned an error: {failed_connect,...", "", false},
		"unknown":          {530, "NOT_ALLOWED - something new", "at the moment", true},
		"vhost down":       {541, "INTERNAL_ERROR - access to vhost 'v' refused for user 'u': vhost 'v' is down", "", false},
		"shutting down":    {320, "CONNECTION_FORCED - broker forced connection closure", "", false},
	} {
		t.Run(name, func(t *testing.T) {
			err := new(Broker).dialError(n, "u", &amqp.Error{Code: c.code, Reason: c.words, Server: true})
			var config *settle.ConfigError
			if c.reason == "" {
				require.False(t, errors.As(err, &config), err)
				return
			}
			require.ErrorAs(t, err, &config)
			assert.Contains(t, config.Reason, c.reason)
			assert.Equal(t, c.mayPass, config.Transient)
			assert.NotEmpty(t, config.Fix)
		})
	}
}

// A connection limit is reported as a temporary ConfigError. Publishing and consuming work once the
// limit is lifted.
func TestConnectionLimit_IsTemporary(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachServer(t, func(t *testing.T, url string) {
		a := newAccount(t, serverOf(t))
		ch := rawChannel(t, a.guest())
		_, err := ch.QueueDeclare("q", true, false, false, false, nil)
		require.NoError(t, err)
		for limit, set := range map[string]func(string){"vhost": a.vhostLimits, "user": a.userLimits} {
			t.Run(limit, func(t *testing.T) {
				b, _ := testBroker(t, a.url, nil)
				set(`{"max-connections":0}`)
				_, err := (&ClassicQueue{Broker: b, Queue: "q"}).Open(within(t), registration(0, ""))
				var config *settle.ConfigError
				require.ErrorAs(t, err, &config)
				assert.True(t, config.Transient)
				assert.Contains(t, config.Error(), "connection limit (0) is reached")
				published := make(chan error, 1)
				go func() { published <- (&Publisher{Broker: b, RoutingKey: "q"}).Publish(within(t), settle.Message{}) }()
				set(`{"max-connections":-1}`)
				require.NoError(t, <-published, "Publish waits until the limit is lifted")
				c, err := (&ClassicQueue{Broker: b, Queue: "q"}).Open(within(t), registration(0, ""))
				require.NoError(t, err)
				require.NoError(t, c.Close(within(t)))
			})
		}
	})
}

// serverOf returns the server that an eachServer subtest runs on.
func serverOf(t testing.TB) services.Service {
	for part := range strings.SplitSeq(t.Name(), "/") {
		if part == string(services.Rabbit310) {
			return services.Rabbit310
		}
	}
	return services.Rabbit
}

// After one successful login, a publisher keeps retrying a rejected login until its context ends.
// It publishes again once the password is restored.
func TestPublisher_RetriesRejectedLogin(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	a := newAccount(t, services.Rabbit)
	_, err := rawChannel(t, a.guest()).QueueDeclare("q", true, false, false, false, nil)
	require.NoError(t, err)
	b, log := testBroker(t, a.url, nil)
	p := &Publisher{Broker: b, RoutingKey: "q"}
	require.NoError(t, p.Publish(within(t), settle.Message{}))
	c, err := b.publishing.get(within(t))
	require.NoError(t, err)
	a.password("other")
	c.raw.Close()
	eventually(t, c.unusable, "the connection is lost")
	ctx, cancel := context.WithCancel(within(t))
	defer cancel()
	published := make(chan error, 1)
	go func() { published <- p.Publish(ctx, settle.Message{}) }()
	eventually(t, func() bool { return strings.Contains(log.String(), "check the user and password") }, "the login is rejected")
	cancel()
	err = <-published
	var config *settle.ConfigError
	require.ErrorAs(t, err, &config)
	require.ErrorIs(t, err, context.Canceled, "Publish waited until its context ended")
	a.password("secret")
	require.NoError(t, p.Publish(within(t), settle.Message{}))
}

// The server closes the connection when a channel exceeds the user's limit. The Broker remembers
// the limit, so that further attempts do not end the sessions that are open.
func TestChannelLimit_KeepsOpenSessions(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	a := newAccount(t, services.Rabbit)
	ch := rawChannel(t, a.guest())
	for _, q := range []string{"one", "two"} {
		_, err := ch.QueueDeclare(q, true, false, false, false, nil)
		require.NoError(t, err)
	}
	a.userLimits(`{"max-channels":1}`)
	b, _ := testBroker(t, a.url, nil)
	open := func(queue string) (settle.Consumer, error) {
		return (&ClassicQueue{Broker: b, Queue: queue}).Open(within(t), registration(0, ""))
	}
	var c settle.Consumer
	var err error
	one := func() bool {
		c, err = open("one")
		return err == nil
	}
	eventually(t, one, "the first queue opens once the server stops counting closed channels, such as the probe's")
	_, err = open("two")
	var config *settle.ConfigError
	require.ErrorAs(t, err, &config)
	assert.True(t, config.Transient)
	select { // exceeding the limit closed the connection
	case <-c.(*consumer).life.lost:
	case <-within(t).Done():
		require.Fail(t, "the session is not lost")
	}
	eventually(t, func() bool {
		if !one() {
			return false
		}
		for range 5 {
			if _, err = open("two"); !assert.ErrorAs(t, err, &config) {
				return false
			}
		}
		return !c.(*consumer).isClosed()
	}, "the open session survives further attempts to exceed the limit")

	// The Broker probes the limit repeatedly, without closing any channel that is in use.
	eventually(t, func() bool {
		_, err = open("two")
		return assert.ErrorAs(t, err, &config) && b.channelLimit.Load().ttl > 2*minLimitTTL
	}, "the limit was probed twice")
	a.userLimits(`{"max-channels":9}`)
	var two settle.Consumer
	eventually(t, func() bool {
		two, err = open("two")
		return err == nil
	}, "the second queue opens after the limit is raised")
	assert.False(t, c.(*consumer).isClosed())
	require.NoError(t, two.Close(within(t)))
	require.NoError(t, c.Close(within(t)))
}

// If a connection limit prevents a separate probe connection, the Broker retries the channel on the
// connection that needs it.
func TestChannelLimit_WithConnectionLimit(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	a := newAccount(t, services.Rabbit)
	a.userLimits(`{"max-channels":1,"max-connections":1}`)
	b, _ := testBroker(t, a.url, nil)
	_, err := b.consuming.channel(within(t))
	require.NoError(t, err)
	two := func() bool {
		_, err := b.consuming.channel(within(t))
		if err == nil {
			_, err = b.consuming.channel(within(t))
		}
		return err == nil
	}
	require.False(t, two())
	a.userLimits(`{"max-channels":99,"max-connections":1}`)
	eventually(t, two, "two channels open after the limit is raised")
}

// Each time a channel limit is hit again after it seemed lifted, it is cached for twice as long.
func TestChannelLimit_CacheTimeDoubles(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	b := new(Broker)
	for _, kept := range []time.Duration{minLimitTTL, 2 * minLimitTTL, 4 * minLimitTTL} {
		b.recordChannelLimit(&channelLimit{conn: new(conn), open: 1, ttl: minLimitTTL})
		limit := *b.channelLimit.Load()
		assert.Equal(t, kept, limit.ttl)
		limit.lifted = true
		b.channelLimit.Store(&limit)
	}
}

// A source that hits the vhost's queue limit reports it, and declares its queue once another queue
// is deleted.
func TestQueueLimit_IsTemporary(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachServer(t, func(t *testing.T, url string) {
		a := newAccount(t, serverOf(t))
		ch := rawChannel(t, a.guest())
		_, err := ch.QueueDeclare("old", true, false, false, false, nil)
		require.NoError(t, err)
		a.vhostLimits(`{"max-queues": 1}`)
		b, _ := testBroker(t, a.url, nil)
		s := serve(t, &QuorumQueue{Broker: b, Queue: "new", DeclareTopology: true}, settle.Options{}, acks)
		eventually(t, func() bool { return s.noticed(settle.NoticeFailed) > 0 }, "the failure is reported")
		assert.ErrorContains(t, s.notice(settle.NoticeFailed).Err, "queue limit reached")
		_, err = ch.QueueDelete("old", false, false, false)
		require.NoError(t, err)
		s.opened(1)
		s.stop()
	})
}
