package kafka

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/settlemq/settle"
)

// restoreReleasedCheckpoints repeats the topics and records that a release left for the topic with the given
// suffix, but not its commits. See internal/compat/testdata/checkpointwriter.
func (c *cluster) restoreReleasedCheckpoints(suffix string) *Subscription {
	name := uniqueName()
	s := c.broker().Jobs(name+suffix, name+"-billing")
	s.RetryTopic = ""
	c.t.Cleanup(func() { _, _ = c.admin.DeleteGroup(c.ctx(), s.Group) })
	c.t.Cleanup(func() { _, _ = c.admin.DeleteTopic(c.ctx(), s.derivedTopic("checkpoints")) })
	text, err := os.ReadFile("testdata/checkpoints-4aa82902.json")
	require.NoError(c.t, err)
	var fixture map[string]struct {
		Settings []string
		Records  []struct {
			Key, Value string
			Headers    map[string]string
		}
	}
	require.NoError(c.t, json.Unmarshal(bytes.ReplaceAll(text, []byte("$NAME"), []byte(name)), &fixture))
	c.createTopic(s.Topic, 1)
	metadata, err := s.Broker.describeTopic(c.ctx(), "", "", s.Topic)
	require.NoError(c.t, err)
	for topic, stored := range fixture {
		if !strings.HasPrefix(topic, s.Topic) {
			continue
		}
		if topic != s.Topic {
			c.createTopic(topic, 1, stored.Settings...)
		}
		for _, r := range stored.Records {
			key := strings.ReplaceAll(r.Key, "$ID", fmt.Sprintf("%x", metadata.TopicID))
			record := &kgo.Record{Topic: topic, Key: []byte(key), Value: []byte(r.Value)}
			for key, value := range r.Headers {
				addText(record, key, value)
			}
			c.produce(record)
		}
	}
	return s
}

// The last checkpoint lists "backing-off", which is due in a century, and "retried", which is due by now.
// The third record is finished.
func TestReleasedCheckpoints_ResumeAGroupWithoutOffsets(t *testing.T) {
	t.Parallel()
	for _, suffix := range []string{"-own", "-fallback"} {
		t.Run(suffix, func(t *testing.T) {
			t.Parallel()
			c := newCluster(t)
			s := c.restoreReleasedCheckpoints(suffix)
			c.fill(s.Topic, 0, 3, 4)
			v := c.serve(*s, settle.Options{Workers: 1}, acknowledge)
			v.awaitSettled(2)
			v.stop()
			attempts := make(map[string]int)
			for _, d := range v.deliveries() {
				attempts[string(d.Body)] = d.Attempt
			}
			assert.Equal(t, map[string]int{"retried": 2, "0/3": 1}, attempts)
			assert.Zero(t, c.committed(*s, 0).At, "the first record still waits")
		})
	}
}
