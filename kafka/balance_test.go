package kafka

import (
	"bytes"
	"net"
	"slices"
	"strconv"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
)

const unevenWarning = "a consumer may get only retry and redrive partitions"

// awaitSpread waits until the members of a group own these numbers of a topic's partitions, in ascending order.
func (c *cluster) awaitSpread(s *Subscription, topic string, want ...int) {
	c.t.Helper()
	c.eventually("the partitions are spread evenly", func() bool {
		members, err := s.readMembers(c.ctx())
		var counts []int
		for _, m := range members {
			counts = append(counts, len(m.assigned[topic]))
		}
		slices.Sort(counts)
		return err == nil && slices.Equal(want, counts)
	})
}

func TestBalance_SpreadsTheSourcePartitions(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for name, protocol := range map[string]Protocol{"classic": ClassicProtocol, "consumer": ConsumerProtocol} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := newCluster(t)
			s := c.jobs(c.broker(), c.topic(6))
			s.Protocol = protocol
			retries := [][]int{{21}, {10, 11}, {7, 7, 7}, {5, 5, 5, 6}}
			for i, want := range [][]int{{6}, {3, 3}, {2, 2, 2}, {1, 1, 2, 2}} {
				v := c.serve(*s, settle.Options{}, acknowledge)
				c.awaitSpread(s, s.Topic, want...)
				c.awaitSpread(s, s.RetryTopic, retries[i]...)
				assert.NotContains(t, v.logged(), unevenWarning)
			}
		})
	}
}

func TestBalance_SharesAGroupWithAnotherClient(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	s := c.jobs(c.broker(), c.topic(6))
	c.serve(*s, settle.Options{}, acknowledge).awaitPartitions(6 + 21 + 6) // so it leads the group
	c.consumePlainly(*s)
	c.awaitSpread(s, s.Topic, 3, 3)
	c.awaitSpread(s, s.RetryTopic, 0, 21)
}

// The leader consumes "orders". Members join one at a time, and each rebalance takes two rounds.
func TestSourceBalancer_CoversOtherSubscriptionsAndMovesCooperatively(t *testing.T) {
	var b *Broker
	orders := b.Jobs("orders", "billing")
	refunds := b.Jobs("refunds", "billing")
	partitions := make(map[string]int32)
	for _, topic := range slices.Concat(orders.consumedTopics(), refunds.consumedTopics()) {
		partitions[topic] = 6
	}
	balancer := orders.balancer()
	var members []*Subscription
	owned := make(map[string]map[string][]int32)
	var generation int32
	for _, s := range slices.Repeat([]*Subscription{orders, refunds}, 4) {
		members = append(members, s)
		for range 2 {
			var joins []kmsg.JoinGroupResponseMember
			for i, member := range members {
				id := strconv.Itoa(i)
				metadata := balancer.JoinGroupMetadata(member.consumedTopics(), owned[id], generation)
				joins = append(joins, kmsg.JoinGroupResponseMember{MemberID: id, ProtocolMetadata: metadata})
			}
			round, _, err := balancer.MemberBalancer(joins)
			require.NoError(t, err)
			plan, err := round.(kgo.GroupMemberBalancerOrError).BalanceOrError(partitions)
			require.NoError(t, err)
			next := plan.(*kgo.BalancePlan).AsMemberIDMap()
			for id, topics := range next {
				for topic, numbers := range topics {
					for other := range owned {
						taken := slices.ContainsFunc(numbers, func(n int32) bool { return slices.Contains(owned[other][topic], n) })
						require.False(t, taken && other != id, "a partition of %s moved before it was revoked", topic)
					}
				}
			}
			owned = next
			generation++
		}
	}
	for topic := range partitions {
		var counts []int
		for _, topics := range owned {
			counts = append(counts, len(topics[topic]))
		}
		assert.ElementsMatch(t, []int{0, 0, 0, 0, 1, 1, 2, 2}, counts, topic)
	}
}

// withoutRange makes a broker reject its range assignor, by misspelling the name in each request.
type withoutRange struct{ net.Conn }

func (c withoutRange) Write(request []byte) (int, error) {
	return c.Conn.Write(bytes.ReplaceAll(request, []byte("\x06range"), []byte("\x06other")))
}

func TestBalance_WarnsAndConsumesWithTheUniformAssignor(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for hint, edit := range map[string]func(*cluster, *Subscription){
		"group.consumer.assignors": func(c *cluster, s *Subscription) {
			s.Broker = c.broker(through(c.seeds[0], func(conn net.Conn) net.Conn { return withoutRange{conn} }))
		},
		"one subscription for each topic": func(c *cluster, s *Subscription) {
			s.Topics = []string{s.Topic, c.topic(1)}
			s.Topic = ""
		},
	} {
		t.Run(hint, func(t *testing.T) {
			t.Parallel()
			c := newCluster(t)
			s := c.subscription(1)
			s.Protocol = ConsumerProtocol
			s.RetryTopic = c.topic(1)
			c.fill(s.Topic, 0, 0, 1)
			edit(c, &s)
			v := c.serve(s, settle.Options{}, acknowledge)
			v.awaitSettled(1)
			assert.Contains(t, v.logged(), unevenWarning)
			assert.Contains(t, v.logged(), hint)
		})
	}
}
