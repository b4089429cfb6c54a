package rabbit

import (
	"strings"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle"
)

// A reply that means the server is temporarily unavailable is not a rejection, so a publish or
// declare can be retried. The texts come from the server's source code.
func TestRejection_ExcludesUnavailability(t *testing.T) {
	const denied = "ACCESS_REFUSED - write access to exchange 'x' in vhost '/' refused for user 'u'"
	long := strings.Repeat("x", 300)
	for name, c := range map[string]struct {
		code   int
		reason string
		refuse bool // the reply is a definite rejection
	}{
		"the server stops":          {320, "CONNECTION_FORCED - broker forced connection closure with reason 'shutdown'", false},
		"who knows rights is away":  {403, denied + ", backend rabbit_auth_backend_http returned an error: {failed_connect,[{to_address,{\"auth\",80}}]}", false},
		"the same, cut off":         {403, denied + ", backend rabbit_auth_backend_ldap returned an er...", false},
		"topics, older servers":     {403, "ACCESS_REFUSED - access to topic 'k' in exchange 'x' in vhost '/' refused for user 'u', backend rabbit_auth_backend_http returned an error: timeout\n", false},
		"the queue's node is away":  {404, "NOT_FOUND - home node 'rabbit@b' of durable queue 'q' in vhost '/' is down or inaccessible", false},
		"the queue's leader stops":  {404, "NOT_FOUND - failed to perform operation on queue 'q' in vhost '/': its master replica <0.1.0> may be stopping or being demoted", false},
		"the user may not":          {403, denied, true},
		"the same, cut off in time": {403, "ACCESS_REFUSED - write access to exchange 'x' in vhost '/' refused for user '" + long + "...", true},
		"no exchange":               {404, "NOT_FOUND - no exchange 'x' in vhost '/'", true},
		"no queue, cut off":         {404, "NOT_FOUND - no queue '" + long + "...", true},
	} {
		t.Run(name, func(t *testing.T) {
			reply := &amqp.Error{Code: c.code, Reason: c.reason, Server: true}
			assert.Equal(t, c.refuse, rejectionOf(reply) != nil, "classification of a publish")
			assert.Equal(t, c.refuse, isCode(reply, c.code))
			err := declareError(`rabbit: queue "q"`, `queue "q"`, reply)
			assert.Equal(t, !c.refuse, isUnavailable(err), "Declare retries only while the server is unavailable")
			if !c.refuse {
				var config *settle.ConfigError
				assert.NotErrorAs(t, err, &config)
			}
		})
	}
	assert.True(t, isUnavailable(&amqp.Error{Code: 541, Reason: "INTERNAL_ERROR - Could not declare queue 'q' in vhost '/' on node 'rabbit@a' because the metadata store operation timed out", Server: true}))
	assert.False(t, isUnavailable(&amqp.Error{Code: 541, Reason: "INTERNAL_ERROR", Server: true}), "retrying would close the connection again, with all work on it")
}
