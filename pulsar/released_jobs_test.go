package pulsar

import (
	"bytes"
	"encoding/json"
	"net/http"
	"os"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/testkit/services"
)

// restoreReleasedJobs repeats the topics, subscriptions and messages that the app of a release left, and
// returns the consumed topic. See internal/compat/testdata/generate.sh.
func (v *server) restoreReleasedJobs(release string) string {
	topic := newName()
	text, err := os.ReadFile("testdata/released-" + release + ".json")
	require.NoError(v.t, err)
	var fixture map[string]struct {
		Subscriptions []string
		Messages      []releasedMessage
	}
	require.NoError(v.t, json.Unmarshal(bytes.ReplaceAll(text, []byte("$NAME"), []byte(topic)), &fixture))
	for name, stored := range fixture {
		v.do(http.MethodPut, path(name), nil)
		v.t.Cleanup(func() { v.remove(name, 0) })
		for _, subscription := range stored.Subscriptions {
			earliest := map[string]any{"ledgerId": -1, "entryId": -1, "partitionIndex": -1}
			v.do(http.MethodPut, path(name)+"/subscription/"+subscription, earliest)
		}
		v.restore(name, stored.Messages...)
	}
	return topic
}

// The retry topic has "retried", which is due by now, and "backing-off", which is due in a century.
func TestReleasedJobs_DeliverRetriesAndDeadLetters(t *testing.T) {
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := v.restoreReleasedJobs("51f87df")
	s := v.broker().Jobs(topic, "billing")
	opened, err := s.Open(testContext(t), settle.Registration{
		Workers: 1, Prefetch: 16, Batch: 1, MaxAttempts: 25, MaxCrashes: 3, DeadLetter: s.DeadLetterName(),
		Logger: quiet, Notify: func(settle.Notice) {},
	})
	require.NoError(t, err)
	session := opened.(*consumer)
	defer closeSession(t, session)
	expect := func(body string, attempt int) {
		d := take(t, session, 1)[0]
		assert.Equal(t, body, string(d.Body))
		assert.Equal(t, attempt, d.Attempt)
		assert.Equal(t, "id-"+body, d.ID)
		assert.Equal(t, "key-"+body, d.Key)
		assert.Equal(t, "müller", d.Headers["tenant"])
		assert.Equal(t, path(s.RetryTopic), path(topicOfDelivery(d)))
	}
	expect("retried", 2)

	dead := s.DeadLetters(s.DeadLetterName())
	result, err := deadletter.Redrive(testContext(t), dead, deadletter.Filter{Cause: "card declined"}, deadletter.Options{})
	require.NoError(t, err)
	require.Equal(t, 1, result.Done)
	expect("dead", 1)
	await(t, "the copy that is not due does not wait", func() bool { return session.redelivery.held.Load() == 1 })
}
