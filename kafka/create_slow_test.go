package kafka

import (
	"errors"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
)

// slowMetadata makes the broker report the topics with a suffix as missing, until the client has tried to
// create one of them the given number of times.
func (c *cluster) slowMetadata(suffix string, tries int32) func(*Config) {
	var creations atomic.Int32
	return through(c.seeds[0], rewritingAll(func(response kmsg.Response) {
		switch r := response.(type) {
		case *kmsg.CreateTopicsResponse:
			if strings.HasSuffix(r.Topics[0].Topic, suffix) {
				creations.Add(1)
			}
		case *kmsg.MetadataResponse:
			for i, t := range r.Topics {
				if t.Topic != nil && strings.HasSuffix(*t.Topic, suffix) && creations.Load() < tries {
					r.Topics[i].ErrorCode = kerr.UnknownTopicOrPartition.Code
					r.Topics[i].Partitions = nil
				}
			}
		}
	}, kmsg.Metadata, kmsg.CreateTopics))
}

func TestCreateTopics_StartWaitsForASlowBroker(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	// One Open tries to create the checkpoint topic twice, and each other topic once.
	for suffix, tries := range map[string]int32{".redrive": 2, ".dead": 2, ".checkpoints": 3} {
		t.Run(suffix, func(t *testing.T) {
			services.Extended(t)
			t.Parallel()
			c := newCluster(t)
			s := c.jobs(c.broker(c.slowMetadata(suffix, tries)), c.topic(1))
			s.RetryTopic = ""
			v := c.serve(*s, settle.Options{}, acknowledge)
			assert.Equal(t, s.DeadLetterName(), v.source.session().reg.DeadLetter)
			assert.Equal(t, s.derivedTopic("checkpoints"), v.source.session().checkpointTopic)
			assert.NotContains(t, v.logged(), "create it")
		})
	}
}

func TestPrepare_SlowBrokerIsNoConfigError(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	c := newCluster(t)
	topic := uniqueName()
	t.Cleanup(func() { _, _ = c.admin.DeleteTopic(c.ctx(), topic) })
	s := &Subscription{Broker: c.broker(c.slowMetadata(topic, 2)), Topic: topic, Group: c.group(), CreateTopics: true}
	prepareErr := s.Prepare(c.ctx(), settle.Options{})
	_, openErr := c.open(*s, "")
	for _, err := range []error{prepareErr, openErr} {
		require.ErrorContains(t, err, topic)
		assert.False(t, errors.As(err, new(*settle.ConfigError)), "the start must retry after: %v", err)
	}
	assert.NoError(t, s.Prepare(c.ctx(), settle.Options{}))
}
