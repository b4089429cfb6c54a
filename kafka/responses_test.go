package kafka

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/settlemq/settle"
)

// The test also fails if franz-go changes the format of its log.
func TestPublisher_ReportsTheErrorThatItRetries(t *testing.T) {
	t.Parallel()
	for code, key := range map[*kerr.Error]kmsg.Key{
		kerr.NotEnoughReplicas:            kmsg.Produce,
		kerr.NotEnoughReplicasAfterAppend: kmsg.Produce,
		kerr.LeaderNotAvailable:           kmsg.Metadata,
		kerr.CoordinatorLoadInProgress:    kmsg.InitProducerID,
	} {
		t.Run(code.Message, func(t *testing.T) {
			t.Parallel()
			c := newCluster(t)
			ctx, cancel := context.WithCancel(c.ctx())
			defer cancel()
			var answers atomic.Int32
			var recovered atomic.Bool
			failing := rewriting(key, func(response kmsg.Response) {
				if recovered.Load() {
					return
				}
				switch r := response.(type) {
				case *kmsg.ProduceResponse:
					r.Topics[0].Partitions[0].ErrorCode = code.Code
				case *kmsg.InitProducerIDResponse:
					r.ErrorCode = code.Code
				case *kmsg.MetadataResponse:
					for i := range r.Topics {
						r.Topics[i].ErrorCode = code.Code
					}
				}
				if answers.Add(1) == 20 {
					cancel()
				}
			})
			eager := func(config *Config) {
				config.ClientOptions = []kgo.Opt{
					kgo.MetadataMinAge(10 * time.Millisecond),
					kgo.RetryBackoffFn(func(int) time.Duration { return 10 * time.Millisecond }),
				}
			}
			p := &Publisher{Topic: c.topic(1), Broker: c.broker(eager, through(c.seeds[0], failing))}
			err := p.Publish(ctx, settle.Message{})
			assert.ErrorIs(t, err, settle.ErrUnconfirmed)
			assert.ErrorIs(t, err, code)
			assert.False(t, settle.IsPermanent(err))

			recovered.Store(true)
			require.NoError(t, p.Publish(c.ctx(), settle.Message{}))
			c.eventually("the error is forgotten", func() bool { return p.Broker.responses.explain(p.Topic, errHandler) == errHandler })
		})
	}
}

func TestResponseLog_KeepsTopicsAndPartitionsApart(t *testing.T) {
	l := responseLog{retried: make(map[partitionID]*kerr.Error)}
	l.addResponse("a[1{0=>3}], b.2[0{0=>1}, 1{retrying@-1,1(NOT_ENOUGH_REPLICAS: text)}]")
	l.addResponse("b.2[0{1=>2}, 1{skipped@-1,1(OUT_OF_ORDER_SEQUENCE_NUMBER: text)}], a[1{3=>4}]")
	assert.Equal(t, errHandler, l.explain("a", errHandler))
	assert.ErrorIs(t, l.explain("b.2", errHandler), kerr.NotEnoughReplicas)
}

func TestResponseLog_DoesNotParseHealthyResponses(t *testing.T) {
	l := responseLog{retried: map[partitionID]*kerr.Error{
		{"mistyped", anyPartition}: kerr.UnknownTopicOrPartition,
		{"orders", 7}:              kerr.NotEnoughReplicas,
	}}
	assert.False(t, l.concerns("orders[0{5=>8}, 1{6=>7}]"))
	assert.True(t, l.concerns("orders[7{5=>8}]"))
}
