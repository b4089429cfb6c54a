package rabbit

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
)

// account is a vhost and a user created for one test, whose permissions the test can change.
type account struct {
	t           testing.TB
	server      services.Service
	vhost, user string
	url         string // logs in as the user
}

// newAccount creates a vhost and a user. That user and guest have all permissions in the vhost.
func newAccount(t testing.TB, server services.Service) *account {
	t.Helper()
	if server == services.Rabbit310 {
		services.TestAll(t) // the same tests run on the newest server
	}
	name := fmt.Sprintf("settle-test.%d", time.Now().UnixNano())
	url := services.RabbitURLIn(t, server, name)
	a := &account{t: t, server: server, vhost: name, user: name}
	a.ctl("eval", fmt.Sprintf(`rabbit_vhost:add(<<%[1]q>>, <<"test">>), rabbit_auth_backend_internal:add_user(<<%[1]q>>, <<"secret">>, <<"test">>),
		[ok = rabbit_auth_backend_internal:set_permissions(U, <<%[1]q>>, <<".*">>, <<".*">>, <<".*">>, <<"test">>) || U <- [<<"guest">>, <<%[1]q>>]].`, name))
	t.Cleanup(func() {
		a.ctl("eval", fmt.Sprintf(`rabbit_vhost:delete(<<%[1]q>>, <<"test">>), rabbit_auth_backend_internal:delete_user(<<%[1]q>>, <<"test">>).`, name))
	})
	a.url = strings.Replace(url, "guest:guest", name+":secret", 1)
	return a
}

func (a *account) ctl(arguments ...string) {
	a.t.Helper()
	services.Ctl(a.t, a.server, arguments...)
}

// call runs an Erlang function on the server that takes the acting user last and returns ok.
// Unlike other rabbitmqctl commands, eval is cheap.
func (a *account) call(function string, arguments ...string) {
	a.t.Helper()
	var list strings.Builder
	for _, argument := range arguments {
		fmt.Fprintf(&list, "<<%q>>, ", argument)
	}
	a.ctl("eval", fmt.Sprintf(`ok = %s(%s<<"test">>).`, function, &list))
}

func (a *account) setPermissions(configure, write, read string) {
	a.t.Helper()
	a.call("rabbit_auth_backend_internal:set_permissions", a.user, a.vhost, configure, write, read)
}

func (a *account) password(password string) {
	a.t.Helper()
	a.call("rabbit_auth_backend_internal:change_password", a.user, password)
}

// userLimits and vhostLimits take a JSON object. A limit of -1 is none.
func (a *account) userLimits(limits string) {
	a.t.Helper()
	a.call("rabbit_auth_backend_internal:set_user_limits", a.user, limits)
}

func (a *account) vhostLimits(limits string) {
	a.t.Helper()
	a.call("rabbit_vhost_limit:parse_set", a.vhost, limits)
}

// guest returns the URL for the guest user, who keeps all permissions.
func (a *account) guest() string {
	return strings.Replace(a.url, a.user+":secret", "guest:guest", 1)
}

// The server rejects one message of a batch by closing the channel or the connection. Only that
// message fails permanently. The others are confirmed or reported as unconfirmed, and none is lost.
func TestPublish_IsolatesRejectedMessage(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachServer(t, func(t *testing.T, url string) {
		server := serverOf(t)
		modern := dialServer(t, url).version.atLeast(4, 0)
		a := newAccount(t, server)
		a.ctl("eval", fmt.Sprintf(`rabbit_auth_backend_internal:set_topic_permissions(<<%[1]q>>, <<%[1]q>>, <<"amq.topic">>, <<"^good">>, <<".*">>, <<"test">>),
			rabbit_auth_backend_internal:set_permissions(<<%[1]q>>, <<%[1]q>>, <<".*">>, <<"^(?!amq.fanout)">>, <<".*">>, <<"test">>).`, a.user))
		require.NoError(t, rawChannel(t, a.guest()).ExchangeDeclare("internal", Direct, true, false, true, false, nil))
		for name, c := range map[string]struct {
			spoil  func(o *outgoing)
			topic  bool
			stream bool
			skip   bool
			setUp  bool // a ConfigError: the server rejects every message to that exchange
			reason string
		}{
			"too large":            {spoil: func(o *outgoing) { o.msg.Body = make([]byte, 17<<20) }, skip: !modern, reason: "the server's max_message_size of 16777216 bytes (406)"},
			"a forbidden key":      {spoil: func(o *outgoing) { o.key = "forbidden" }, topic: true, reason: "topic permissions of user"},
			"a long key":           {spoil: func(o *outgoing) { o.key = "forbidden" + strings.Repeat("x", 200) }, topic: true, reason: "403"},
			"a bad expiration":     {spoil: func(o *outgoing) { o.msg.Expiration = "abc" }, reason: "the server (406): PRECONDITION_FAILED - invalid expiration '...': no_integer"},
			"another's name":       {spoil: func(o *outgoing) { o.msg.UserId = "other" }, reason: "user_id property set to '...'"},
			"no reply queue":       {spoil: func(o *outgoing) { o.msg.ReplyTo = directReplyTo }, reason: "fast reply consumer does not exist"},
			"no such exchange":     {spoil: func(o *outgoing) { o.exchange = "missing" }, setUp: true, reason: `no exchange "missing"`},
			"a forbidden exchange": {spoil: func(o *outgoing) { o.exchange = "amq.fanout" }, setUp: true, reason: `permission to write to "amq.fanout"`},
			"an internal exchange": {spoil: func(o *outgoing) { o.exchange = "internal" }, setUp: true, reason: "declare it without Internal"},
			"a stream's header that ends the connection": {
				spoil: func(o *outgoing) { o.msg.Headers = amqp.Table{"x-stream-filter-value": int32(3)} }, stream: true, skip: !modern, reason: "the server (541)",
			},
		} {
			t.Run(name, func(t *testing.T) {
				if c.skip {
					t.Skip("this server accepts such a message")
				}
				raw := rawChannel(t, a.guest())
				queue := "good." + strings.ReplaceAll(name, " ", ".")
				exchange := ""
				kind := "classic"
				if c.stream {
					kind = "stream"
				}
				_, err := raw.QueueDeclare(queue, true, false, false, false, amqp.Table{"x-queue-type": kind})
				require.NoError(t, err)
				if c.topic {
					exchange = "amq.topic"
					require.NoError(t, raw.QueueBind(queue, queue, exchange, false, nil))
				}
				b, _ := testBroker(t, a.url, nil)
				s := newSender(b, defaultWindow)
				s.maxBody = 1 << 30
				for round := range 3 {
					out := make([]outgoing, 20)
					for i := range out {
						out[i] = outgoing{exchange: exchange, key: queue, mandatory: true, msg: amqp.Publishing{MessageId: fmt.Sprintf("%d.%d", round, i), DeliveryMode: amqp.Persistent}}
					}
					const bad = 9
					c.spoil(&out[bad])
					errs := s.publish(within(t), out, fromUser)
					require.Len(t, errs, len(out))
					unconfirmed := 0
					for i, err := range errs {
						switch {
						case i == bad && c.setUp:
							var config *settle.ConfigError
							require.ErrorAs(t, err, &config)
							assert.Contains(t, config.Error(), c.reason)
						case i == bad:
							var refused *settle.RefusedError
							require.ErrorAs(t, err, &refused)
							assert.Contains(t, refused.Reason, c.reason)
							assert.NotContains(t, refused.Reason, "forbidden")
							assert.True(t, settle.IsPermanent(err))
							assert.NotErrorIs(t, err, settle.ErrUnconfirmed)
						case err != nil:
							assert.ErrorIs(t, err, settle.ErrUnconfirmed)
							assert.False(t, settle.IsPermanent(err))
							assert.Less(t, i, bad, "messages after the rejected one never reached the queue, so they are resent")
							unconfirmed++
						}
					}
					if c.stream {
						continue
					}
					got := make(map[string]int)
					for len(got) < len(out)-1 {
						got[drain(t, raw, queue, 1)[0].MessageId]++
					}
					// The rest are duplicates, resent to identify the rejected message.
					for ready(t, raw, queue) > 0 {
						got[drain(t, raw, queue, 1)[0].MessageId]++
					}
					for i := range out {
						id := fmt.Sprintf("%d.%d", round, i)
						if i != bad {
							assert.GreaterOrEqual(t, got[id], 1, id)
						}
						assert.LessOrEqual(t, got[id], 2, id)
					}
				}
			})
		}
	})
}

// After the server rejects a message for its size, a message of that size fails locally and the
// channel stays open.
func TestPublish_CachesSizeLimit(t *testing.T) {
	t.Parallel()
	a := newAccount(t, services.Rabbit)
	raw := rawChannel(t, a.guest())
	_, err := raw.QueueDeclare("q", true, false, false, false, nil)
	require.NoError(t, err)
	b, _ := testBroker(t, a.url, nil)
	p := &Publisher{Broker: b, RoutingKey: "q", MaxBody: 1 << 30}
	large := settle.Message{Body: make([]byte, 17<<20)}
	first := p.Publish(within(t), large)
	require.True(t, settle.IsRefused(first), first)
	now, err := p.sender.channels.get(within(t))
	require.NoError(t, err)
	again := p.Publish(within(t), large, settle.Message{ID: "good"})
	require.True(t, settle.IsRefused(again), again)
	assert.Len(t, settle.PublishErrors(again, 2), 2)
	var one, two *settle.RefusedError
	require.True(t, errors.As(first, &one) && errors.As(again, &two))
	assert.Equal(t, one.Reason, two.Reason)
	assert.False(t, now.unusable(), "the channel stays open")
	assert.Equal(t, "good", drain(t, raw, "q", 1)[0].MessageId)
	b.rejections.expireAll()
	require.True(t, settle.IsRefused(p.Publish(within(t), large)), "the message is sent again after the cache expires, since the limit may have been raised")
}

// A missing write permission is a ConfigError that names the permission, not a permanent failure of
// a message. Publishing works once the permission is granted.
func TestPublish_MissingWritePermission(t *testing.T) {
	t.Parallel()
	eachServer(t, func(t *testing.T, url string) {
		server := serverOf(t)
		a := newAccount(t, server)
		raw := rawChannel(t, a.guest())
		_, err := raw.QueueDeclare("q", true, false, false, false, nil)
		require.NoError(t, err)
		a.setPermissions(".*", "^$", ".*")
		b, _ := testBroker(t, a.url, nil)
		p := &Publisher{Broker: b, RoutingKey: "q"}
		for _, err := range settle.PublishErrors(p.Publish(within(t), make([]settle.Message, 20)...), 20) {
			var config *settle.ConfigError
			if assert.ErrorAs(t, err, &config) {
				assert.Contains(t, config.Fix, fmt.Sprintf("grant user %q permission to write to \"amq.default\"", a.user))
			}
			assert.False(t, settle.IsPermanent(err))
		}
		a.setPermissions(".*", ".*", ".*")
		eventually(t, func() bool { return p.Publish(within(t), settle.Message{ID: "after"}) == nil }, "publishing succeeds with the permission")
		assert.Equal(t, "after", drain(t, raw, "q", 1)[0].MessageId)
	})
}
