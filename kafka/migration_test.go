package kafka

import (
	"context"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/settlemq/settle"
)

// plainConsumer is a member of a group that uses franz-go directly.
type plainConsumer struct {
	stop func()

	mu     sync.Mutex // guards bodies
	bodies []string
}

// consumePlainly starts a consumer that commits its handled records when it gives up a partition.
func (c *cluster) consumePlainly(s Subscription) *plainConsumer {
	client := c.client(kgo.ConsumerGroup(s.Group), kgo.ConsumeTopics(s.Topic), kgo.BlockRebalanceOnPoll(), kgo.AutoCommitMarks(),
		kgo.HeartbeatInterval(200*time.Millisecond), kgo.FetchMaxWait(100*time.Millisecond))
	ctx, cancel := context.WithCancel(context.Background())
	p := new(plainConsumer)
	var polling sync.WaitGroup
	polling.Go(func() {
		defer client.Close()
		for ctx.Err() == nil {
			records := client.PollFetches(ctx).Records()
			p.mu.Lock()
			p.bodies = append(p.bodies, valuesOf(records)...)
			p.mu.Unlock()
			client.MarkCommitRecords(records...)
			client.AllowRebalance()
		}
	})
	p.stop = func() {
		cancel()
		polling.Wait()
	}
	c.t.Cleanup(p.stop)
	return p
}

func (p *plainConsumer) handled() []string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.Clone(p.bodies)
}

// Each new consumer joins before the old one stops, as in a rolling deploy.
func TestMigration_FromFranzGoAndBackHandlesEachRecordOnce(t *testing.T) {
	t.Parallel()
	const partitions = 4
	c := newCluster(t)
	s := c.subscription(partitions)
	s.OrderByPartition = true // so that no handover leaves a finished record behind an unfinished one
	var published []string
	var publishing sync.WaitGroup
	ctx, stopPublishing := context.WithCancel(t.Context())
	defer publishing.Wait()
	defer stopPublishing()
	publishing.Go(func() {
		tick := time.NewTicker(10 * time.Millisecond)
		defer tick.Stop()
		for ; ctx.Err() == nil; <-tick.C {
			n := len(published)
			partition := int32(n % partitions)
			body := bodies(partition, n, n+1)[0]
			assert.NoError(t, c.raw.ProduceSync(c.ctx(), &kgo.Record{Topic: s.Topic, Partition: partition, Value: []byte(body)}).FirstErr())
			published = append(published, body)
		}
	})
	awaitPartitions := func(handled func() []string, want int) {
		t.Helper()
		c.eventually("the consumer has handled records of its partitions", func() bool {
			seen := make(map[byte]bool)
			for _, body := range handled() {
				seen[body[0]] = true
			}
			return len(seen) >= want
		})
	}

	before := c.consumePlainly(s)
	awaitPartitions(before.handled, partitions)
	v := c.serve(s, settle.Options{Workers: 8}, acknowledge)
	awaitPartitions(v.handled, partitions/2)
	before.stop()
	awaitPartitions(v.handled, partitions)
	after := c.consumePlainly(s)
	awaitPartitions(after.handled, partitions/2)
	v.stop()
	awaitPartitions(after.handled, partitions)
	stopPublishing()
	publishing.Wait()

	all := func() []string { return slices.Concat(before.handled(), v.handled(), after.handled()) }
	c.eventually("every record is handled", func() bool { return len(all()) >= len(published) })
	after.stop()
	assert.ElementsMatch(t, published, all())
}
