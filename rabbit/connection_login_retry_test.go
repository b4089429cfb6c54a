package rabbit

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
)

// After a successful start, no login failure is fatal. The source keeps retrying and reports the
// fix. The source and a publisher both recover once the fix is applied.
func TestReconnect_RetriesRejectedLogin(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachServer(t, func(t *testing.T, url string) {
		if serverOf(t) != services.Rabbit {
			services.TestAll(t)
		}
		a := newAccount(t, serverOf(t))
		b, _ := testBroker(t, a.url, nil)
		dead := "dead"
		source := &QuorumQueue{Broker: b, Queue: "q", DeclareTopology: true, Delay: WaitQueue{}}
		s := serve(t, source, settle.Options{MaxAttempts: 3, DeadLetter: dead}, acks)
		s.opened(1)
		publisher := &Publisher{Broker: b, RoutingKey: "q"}
		require.NoError(t, publisher.Publish(within(t), settle.Message{}))
		s.awaitSettled(1)
		erlang := func(f string, arguments ...any) string { return fmt.Sprintf(f, arguments...) }
		permissions := `[ok = rabbit_auth_backend_internal:set_permissions(U, <<%[1]q>>, <<".*">>, <<".*">>, <<".*">>, <<"test">>) || U <- [<<"guest">>, <<%[1]q>>]]`
		for i, c := range []struct{ name, refuse, fix, remedy string }{
			{
				"another password", erlang(`rabbit_auth_backend_internal:change_password(<<%q>>, <<"other">>, <<"test">>).`, a.user),
				erlang(`rabbit_auth_backend_internal:change_password(<<%q>>, <<"secret">>, <<"test">>).`, a.user), "check the user and password",
			},
			{
				"no rights", erlang(`rabbit_auth_backend_internal:clear_permissions(<<%[1]q>>, <<%[1]q>>, <<"test">>).`, a.user),
				erlang(permissions+`.`, a.user), "grant the user permissions",
			},
			{
				"no such user", erlang(`rabbit_auth_backend_internal:delete_user(<<%q>>, <<"test">>).`, a.user),
				erlang(`rabbit_auth_backend_internal:add_user(<<%[1]q>>, <<"secret">>, <<"test">>), `+permissions+`.`, a.user), "check the user and password",
			},
			{
				"no such vhost", erlang(`rabbit_vhost:delete(<<%q>>, <<"test">>).`, a.vhost),
				erlang(`rabbit_vhost:add(<<%[1]q>>, <<"test">>), `+permissions+`.`, a.vhost), "create the vhost",
			},
			{
				"a limit", erlang(`rabbit_vhost_limit:set(<<%q>>, [{<<"max-connections">>, 0}], <<"test">>).`, a.vhost),
				erlang(`rabbit_vhost_limit:clear(<<%q>>, <<"test">>).`, a.vhost), "raise the limit",
			},
		} {
			before := len(s.failures())
			a.ctl("eval", c.refuse)
			for _, l := range []*link{b.consuming, b.publishing} {
				if conn, ok := l.conns.current(); ok {
					conn.raw.Close()
				}
			}
			eventually(t, func() bool {
				return slices.ContainsFunc(s.failures()[before:], func(err error) bool {
					var config *settle.ConfigError
					return errors.As(err, &config) && strings.Contains(config.Fix, c.remedy)
				})
			}, c.name+": the fix is reported")
			a.ctl("eval", c.fix)
			eventually(t, func() bool { return publisher.Publish(within(t), settle.Message{}) == nil }, c.name+": publishing works again")
			s.awaitSettled(i + 2)
		}
		s.stop()
	})
}

// failures returns the errors of all NoticeFailed notices so far.
func (s *service) failures() (all []error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, n := range s.notices {
		if n.Kind == settle.NoticeFailed {
			all = append(all, n.Err)
		}
	}
	return all
}

// A connection limit at startup is reported and retried, and the source opens once the limit is
// lifted.
func TestStart_RetriesConnectionLimit(t *testing.T) {
	t.Parallel()
	a := newAccount(t, services.Rabbit)
	a.vhostLimits(`{"max-connections":0}`)
	b, log := testBroker(t, a.url, nil)
	s := serve(t, &QuorumQueue{Broker: b, Queue: "q", DeclareTopology: true}, settle.Options{}, acks)
	eventually(t, func() bool { return s.noticed(settle.NoticeFailed) > 0 }, "the failure is reported")
	assert.Contains(t, log.String(), "connection limit reached")
	a.vhostLimits(`{"max-connections":-1}`)
	s.opened(1)
	s.stop()
}
