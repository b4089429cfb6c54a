package kafka

import (
	"context"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/faults"
	"github.com/settlemq/settle/internal/testkit/services"
)

// rewritingAll is like rewriting, for several kinds of request.
func rewritingAll(edit func(kmsg.Response), keys ...kmsg.Key) func(net.Conn) net.Conn {
	return func(conn net.Conn) net.Conn {
		for _, key := range keys {
			conn = rewriting(key, edit)(conn)
		}
		return conn
	}
}

// The election outlasts the retries of other requests, as one of 15 s does with the defaults.
func TestCoordinator_ElectionKeepsTheSessionAndItsHandlers(t *testing.T) {
	bothProtocols(t, func(t *testing.T, c *cluster, protocol Protocol) {
		var electing atomic.Bool
		var heartbeats atomic.Int32
		election := rewritingAll(func(response kmsg.Response) {
			if !electing.Load() {
				return
			}
			switch r := response.(type) {
			case *kmsg.HeartbeatResponse:
				r.ErrorCode = kerr.NotCoordinator.Code
				heartbeats.Add(1)
			case *kmsg.ConsumerGroupHeartbeatResponse:
				r.ErrorCode = kerr.NotCoordinator.Code
				heartbeats.Add(1)
			case *kmsg.OffsetCommitResponse:
				r.Topics[0].Partitions[0].ErrorCode = kerr.NotCoordinator.Code
			}
		}, kmsg.Heartbeat, kmsg.ConsumerGroupHeartbeat, kmsg.OffsetCommit)
		s := c.subscription(1)
		s.Protocol = protocol
		s.SessionTimeout = 10 * time.Minute
		s.Broker = c.broker(through(c.seeds[0], election), func(config *Config) {
			config.ClientOptions = append(config.ClientOptions, kgo.RetryTimeout(500*time.Millisecond))
		})
		want := c.fill(s.Topic, 0, 0, 1)
		elected := newGate()
		defer elected.open()
		v := c.serve(s, settle.Options{Workers: 2}, func(ctx context.Context, d *settle.Delivery) settle.Outcome {
			if recordOf(d).Offset > 0 {
				return settle.Ack()
			}
			return elected.acknowledge(ctx, d)
		})
		v.awaitCalls(1)

		electing.Store(true)
		c.eventually("heartbeats have failed", func() bool { return heartbeats.Load() >= 4 })
		want = append(want, c.fill(s.Topic, 0, 1, 10)...)
		v.awaitSettled(9)
		electing.Store(false)
		elected.open()
		c.awaitCommitted(s, 0, 10)
		assert.ElementsMatch(t, want, v.handled())
		_, lost := v.notice(settle.NoticeLost, "")
		assert.False(t, lost)
	})
}

func TestCoordinator_RemovesAMemberThatCouldNotLeave(t *testing.T) {
	services.Extended(t)
	bothProtocols(t, func(t *testing.T, c *cluster, protocol Protocol) {
		s := c.subscription(1)
		s.Protocol = protocol
		s.SessionTimeout = 20 * time.Minute
		direct := s
		var left atomic.Bool // so that a timeout of the broker does not pass for a leave
		line := faults.Proxy(t, c.seeds[0])
		s.Broker = c.broker(through(line.Addr(), rewritingAll(func(response kmsg.Response) {
			if r, ok := response.(*kmsg.ConsumerGroupHeartbeatResponse); !ok || r.MemberEpoch == -1 {
				left.Store(true)
			}
		}, kmsg.LeaveGroup, kmsg.ConsumerGroupHeartbeat)))
		opened, err := c.open(s, "")
		require.NoError(t, err)
		c.awaitCommitted(s, 0, 0)

		line.Refuse()
		line.Sever()
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		_ = opened.Close(ctx) // its commit may fail
		members, err := direct.readMembers(c.ctx())
		require.NoError(t, err)
		require.Len(t, members, 1)

		line.Restore()
		c.eventually("the coordinator has answered a leave", left.Load)
		c.eventually("the old member is gone", func() bool {
			members, err := direct.readMembers(c.ctx())
			return err == nil && len(members) == 0
		})
	})
}
