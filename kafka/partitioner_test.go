package kafka

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/settlemq/settle"
)

func TestJobs_SpreadsJobsWithoutAKey(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	b := c.broker()
	manual := c.broker(func(config *Config) { config.ClientOptions = []kgo.Opt{kgo.RecordPartitioner(kgo.ManualPartitioner())} })
	for name, test := range map[string]struct {
		to         func(topic string) settle.Publisher
		key        string
		partitions int
	}{
		"no key":               {func(topic string) settle.Publisher { return b.Jobs(topic, "g") }, "", 6},
		"a key":                {func(topic string) settle.Publisher { return b.Jobs(topic, "g") }, "k", 1},
		"a user's partitioner": {func(topic string) settle.Publisher { return manual.Jobs(topic, "g") }, "", 1},
		"a plain Publisher":    {func(topic string) settle.Publisher { return &Publisher{Broker: b, Topic: topic} }, "", 1},
	} {
		topic := c.topic(6)
		const jobs = 24
		for range jobs {
			require.NoError(t, test.to(topic).Publish(c.ctx(), settle.Message{Key: test.key}))
		}
		counts := make(map[int32]int)
		for _, r := range c.records(topic) {
			counts[r.Partition]++
			assert.Equal(t, name == "a plain Publisher", lastHeader(r, HeaderID) == "", name)
		}
		assert.Len(t, counts, test.partitions, name)
		for _, n := range counts {
			assert.Equal(t, jobs/test.partitions, n, name)
		}
	}
}
