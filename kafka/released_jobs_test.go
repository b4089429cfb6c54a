package kafka

import (
	"bytes"
	"encoding/json"
	"os"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
)

// restoreReleasedJobs repeats the topics, records and commits that the app of a release left, and
// returns the consumed topic and its group. See internal/compat/testdata/generate.sh.
func (c *cluster) restoreReleasedJobs(release string) (topic, group string) {
	topic = uniqueName()
	group = topic + "-billing"
	c.t.Cleanup(func() { _, _ = c.admin.DeleteGroup(c.ctx(), group) })
	c.t.Cleanup(func() { _, _ = c.admin.DeleteTopic(c.ctx(), topic+"."+group+".checkpoints") })
	text, err := os.ReadFile("testdata/released-" + release + ".json")
	require.NoError(c.t, err)
	var fixture map[string]struct {
		Settings []string
		Records  []struct {
			Key, Value string
			Headers    map[string]string
		}
		Commit *struct {
			Offset   int64
			Metadata string
		}
	}
	require.NoError(c.t, json.Unmarshal(bytes.ReplaceAll(text, []byte("$NAME"), []byte(topic)), &fixture))
	for name, stored := range fixture {
		c.createTopic(name, 1, stored.Settings...)
		for _, r := range stored.Records {
			record := &kgo.Record{Topic: name, Key: []byte(r.Key), Value: []byte(r.Value)}
			for key, value := range r.Headers {
				record.Headers = append(record.Headers, kgo.RecordHeader{Key: key, Value: []byte(value)})
			}
			c.produce(record)
		}
		if stored.Commit != nil {
			c.commitAs(Subscription{Topic: name, Group: group}, 0, stored.Commit.Offset, stored.Commit.Metadata)
		}
	}
	return topic, group
}

// The retry topic has "retried", which is due by now, and "backing-off", which is due in a century.
func TestReleasedJobs_DeliverRetriesAndDeadLetters(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	topic, group := c.restoreReleasedJobs("51f87df")
	s := c.broker().Jobs(topic, group)
	options := settle.JobOptions(1, s.DeadLetterName())
	options.MaxCrashes = 3
	v := c.serve(*s, options, acknowledge)
	v.awaitSettled(1)
	dead := s.Broker.DeadLetters(options.DeadLetter)
	require.Equal(t, 1, c.sendBack(dead, deadletter.Filter{Cause: "card declined"}, deadletter.Options{}))
	v.awaitSettled(2)
	v.stop()

	attempts := map[string][]int{}
	for _, d := range v.deliveries() {
		body := string(d.Body)
		attempts[body] = append(attempts[body], d.Attempt)
		assert.Equal(t, "id-"+body, d.ID)
		assert.Equal(t, "key-"+body, d.Key)
		assert.Equal(t, "müller", d.Headers["tenant"])
	}
	assert.Equal(t, map[string][]int{"retried": {2}, "dead": {1}}, attempts)
	assert.Len(t, c.records(topic), 3, "the redrive must not reach other groups")
}
