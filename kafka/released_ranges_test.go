package kafka

import (
	"bytes"
	"context"
	"encoding/json"
	"maps"
	"os"
	"slices"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/settlemq/settle"
)

// releasedRanges is a retry topic that a release created and filled. See internal/compat/testdata/generate.sh.
type releasedRanges struct {
	Topic, Group, RetryTopic string
	Protocol                 Protocol
	Partitions               int
	Settings                 []string
	Delays                   map[string]struct {
		Partitions []int // all that the release chose for the delay
		Copy       struct {
			Key, Value string
			Headers    map[string]string
			Partition  int32
		}
	}
}

func TestReleasedRanges_KeepRetriesAndPartitions(t *testing.T) {
	t.Parallel()
	text, err := os.ReadFile("testdata/retry-ranges-v1.json")
	require.NoError(t, err)
	var fixture map[string]releasedRanges
	require.NoError(t, json.Unmarshal(bytes.ReplaceAll(text, []byte("$NAME"), []byte(uniqueName())), &fixture))
	for protocol, released := range fixture {
		t.Run(protocol, func(t *testing.T) {
			t.Parallel()
			c := newCluster(t)
			s := c.restoreReleasedRanges(released)
			v := c.serve(*s, settle.Options{Workers: 1}, acknowledge)
			v.awaitSettled(len(released.Delays))
			assert.ElementsMatch(t, slices.Collect(maps.Keys(released.Delays)), v.handled())
			for _, d := range v.deliveries() {
				assert.Equal(t, "id-"+string(d.Body), d.ID)
				assert.Equal(t, 2, d.Attempt, d.ID)
			}

			rule := v.source.session().retryPlacement()
			synctest.Test(t, func(t *testing.T) { // in real time, a delay could shrink into the next range
				for text, placed := range released.Delays {
					delay, err := time.ParseDuration(text)
					require.NoError(t, err)
					assert.Equal(t, placed.Partitions, chosenPartitions(rule, delay, released.Partitions), text)
				}
			})
		})
	}
}

// restoreReleasedRanges creates the topics and the copies of a release, and returns their subscription. The
// delays last up to days, so it makes each copy due.
func (c *cluster) restoreReleasedRanges(released releasedRanges) *Subscription {
	s := c.broker().Jobs(released.Topic, released.Group)
	s.Protocol = released.Protocol
	c.t.Cleanup(func() { _, _ = c.admin.DeleteGroup(c.ctx(), s.Group) })
	c.createTopic(s.Topic, 1)
	c.createTopic(s.RedriveTopic, 1)
	c.t.Cleanup(func() { _, _ = c.admin.DeleteTopic(c.ctx(), s.derivedTopic("checkpoints")) })
	c.createTopic(released.RetryTopic, released.Partitions, released.Settings...)
	var records []*kgo.Record
	for _, placed := range released.Delays {
		stored := placed.Copy
		stored.Headers[HeaderDue] = strconv.FormatInt(time.Now().UnixMilli(), 10)
		record := &kgo.Record{Topic: released.RetryTopic, Partition: stored.Partition, Key: []byte(stored.Key), Value: []byte(stored.Value)}
		for key, value := range stored.Headers {
			record.Headers = append(record.Headers, kgo.RecordHeader{Key: key, Value: []byte(value)})
		}
		records = append(records, record)
	}
	c.produce(records...)
	return s
}

// chosenPartitions returns every partition among n that a rule chooses for a retry. The choice within a
// range is random, so it takes many samples.
func chosenPartitions(rule placement, delay time.Duration, n int) []int {
	due := strconv.FormatInt(time.Now().Add(delay).UnixMilli(), 10)
	record := &kgo.Record{
		Context: &sendSlot{sendCall: &sendCall{Context: context.Background(), placement: rule}},
		Headers: []kgo.RecordHeader{{Key: HeaderDue, Value: []byte(due)}},
	}
	partitioner := placingPartitioner{kgo.RoundRobinPartitioner()}.ForTopic("retry").(kgo.TopicBackupPartitioner)
	chosen := map[int]bool{}
	for range 1000 {
		chosen[partitioner.PartitionByBackup(record, n, nil)] = true
	}
	return slices.Sorted(maps.Keys(chosen))
}
