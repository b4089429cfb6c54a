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
	"github.com/settlemq/settle/internal/services"
)

// account is a vhost and a user of a test's own, to be given and denied rights.
type account struct {
	t           testing.TB
	server      services.Service
	vhost, user string
	url         string // of the user
}

// newAccount makes a user who may do everything in a vhost of its own; guest may too.
func newAccount(t testing.TB, server services.Service) *account {
	t.Helper()
	if server == services.Rabbit310 {
		services.TestAll(t) // the same tests run on the newest server
	}
	url := services.URL(t, server)
	name := fmt.Sprintf("settle-test.%d", time.Now().UnixNano())
	a := &account{t: t, server: server, vhost: name, user: name}
	a.ctl("eval", fmt.Sprintf(`rabbit_vhost:add(<<%[1]q>>, <<"test">>), rabbit_auth_backend_internal:add_user(<<%[1]q>>, <<"secret">>, <<"test">>),
		[ok = rabbit_auth_backend_internal:set_permissions(U, <<%[1]q>>, <<".*">>, <<".*">>, <<".*">>, <<"test">>) || U <- [<<"guest">>, <<%[1]q>>]].`, name))
	t.Cleanup(func() {
		a.ctl("eval", fmt.Sprintf(`rabbit_vhost:delete(<<%[1]q>>, <<"test">>), rabbit_auth_backend_internal:delete_user(<<%[1]q>>, <<"test">>).`, name))
	})
	a.url = strings.Replace(strings.TrimSuffix(url, "/"), "guest:guest", name+":secret", 1) + "/" + name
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

func (a *account) rights(configure, write, read string) {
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

// guest is the URL of a user who keeps all rights.
func (a *account) guest() string {
	return strings.Replace(a.url, a.user+":secret", "guest:guest", 1)
}

// A message that the server refuses by ending the channel or the connection is the only one that
// fails for good; those beside it arrive, or are said to be unconfirmed, and none that is answered
// with nil is missing.
func TestARefusedMessageLeavesItsNeighbours(t *testing.T) {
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
			setUp  bool // the server would say so of every message to that exchange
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
					t.Skip("this server takes such a message")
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
							assert.Less(t, i, bad, "the server cannot have looked at what came behind: it is sent again")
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
					// What is left is what was sent again to find the one at fault.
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

// What has been refused for its size is not sent again, so that no channel ends for it.
func TestALearntSizeIsNotSent(t *testing.T) {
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
	assert.False(t, now.unusable(), "the channel lives on")
	assert.Equal(t, "good", drain(t, raw, "q", 1)[0].MessageId)
	b.rejections.expireAll()
	require.True(t, settle.IsRefused(p.Publish(within(t), large)), "it is tried again later, as the limit may have been raised")
}

// A right that every message would need is no fault of one message: it is said as what it is,
// with the right, and once it is given messages go out.
func TestARightToWriteThatIsMissing(t *testing.T) {
	t.Parallel()
	eachServer(t, func(t *testing.T, url string) {
		server := serverOf(t)
		a := newAccount(t, server)
		raw := rawChannel(t, a.guest())
		_, err := raw.QueueDeclare("q", true, false, false, false, nil)
		require.NoError(t, err)
		a.rights(".*", "^$", ".*")
		b, _ := testBroker(t, a.url, nil)
		p := &Publisher{Broker: b, RoutingKey: "q"}
		for _, err := range settle.PublishErrors(p.Publish(within(t), make([]settle.Message, 20)...), 20) {
			var config *settle.ConfigError
			if assert.ErrorAs(t, err, &config) {
				assert.Contains(t, config.Fix, fmt.Sprintf("grant user %q permission to write to \"amq.default\"", a.user))
			}
			assert.False(t, settle.IsPermanent(err))
		}
		a.rights(".*", ".*", ".*")
		eventually(t, func() bool { return p.Publish(within(t), settle.Message{ID: "after"}) == nil }, "it is tried again")
		assert.Equal(t, "after", drain(t, raw, "q", 1)[0].MessageId)
	})
}
