package kafka

import (
	"errors"
	"maps"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/settlemq/settle"
)

// This file spreads the source partitions evenly. The default assignors balance only each member's total,
// so a member could get nothing but partitions of RetryTopic and RedriveTopic, which are mostly idle.

// balancer returns the assignor of the group. With ConsumerProtocol, it only names one of the broker's
// assignors: "range", or "uniform" for the sticky one.
func (s *Subscription) balancer() kgo.GroupBalancer {
	sticky := kgo.CooperativeStickyBalancer()
	switch {
	case s.Protocol == ClassicProtocol && s.ordersRedrives():
		return numberBalancer{sourceBalancer{sticky, s}}
	case s.Protocol == ClassicProtocol:
		return sourceBalancer{sticky, s}
	case s.ordersRedrives(): // range keeps equal numbers together
		return kgo.RangeBalancer()
	case s.prefersRange() && !s.Broker.lacksRange.Load():
		return kgo.RangeBalancer()
	}
	return sticky
}

func (s *Subscription) consumesCopies() bool { return s.RetryTopic != "" || s.RedriveTopic != "" }

// prefersRange reports whether s needs the broker's range assignor only for an even spread. That assignor
// divides each topic separately and starts with the same member, so it does not suit several source topics.
func (s *Subscription) prefersRange() bool {
	return s.Protocol == ConsumerProtocol && s.consumesCopies() && !s.ordersRedrives() && len(s.sourceTopics()) == 1
}

// noteMissingRange makes later sessions use the uniform assignor, if err means that the broker has no
// range assignor. The runtime opens the next session as after any other failed join.
func (s *Subscription) noteMissingRange(err error) {
	if s.prefersRange() && errors.Is(err, kerr.UnsupportedAssignor) {
		s.Broker.lacksRange.Store(true)
	}
}

// warnOfUnevenSpread warns if the broker's uniform assignor will count the partitions that hold copies.
func (s *Subscription) warnOfUnevenSpread(r settle.Registration) {
	var hint string
	switch {
	case s.Protocol != ConsumerProtocol, !s.consumesCopies(), s.ordersRedrives():
		return
	case !s.prefersRange():
		hint = "use one subscription for each topic, or ClassicProtocol"
	case s.Broker.lacksRange.Load():
		hint = "add range to the broker's group.consumer.assignors and restart this process, or use ClassicProtocol"
	default:
		return
	}
	r.Logger.Warn("kafka: a consumer may get only retry and redrive partitions", "hint", hint)
}

// sourceBalancer is the cooperative-sticky assignor, except that it balances the source topics together,
// and each topic of copies separately. It has the same protocol name, so a rolling deploy can introduce
// it and other clients can share the group. It applies while this member leads the group.
type sourceBalancer struct {
	kgo.GroupBalancer
	source *Subscription
}

// MemberBalancer implements kgo.GroupBalancer.
func (s sourceBalancer) MemberBalancer(members []kmsg.JoinGroupResponseMember) (kgo.GroupMemberBalancer, map[string]struct{}, error) {
	return newMemberBalancer(s, members)
}

func newMemberBalancer(balance kgo.ConsumerBalancerBalance, members []kmsg.JoinGroupResponseMember) (kgo.GroupMemberBalancer, map[string]struct{}, error) {
	b, err := kgo.NewConsumerBalancer(balance, members)
	if err != nil {
		return nil, nil, err
	}
	return b, b.MemberTopics(), nil
}

// Balance implements kgo.ConsumerBalancerBalance.
func (s sourceBalancer) Balance(b *kgo.ConsumerBalancer, partitions map[string]int32) kgo.IntoSyncAssignment {
	copyTopics := []string{s.source.RetryTopic, s.source.RedriveTopic}
	for topic := range partitions { // the group may have other subscriptions
		jobs := s.source.Broker.Jobs(topic, s.source.Group)
		copyTopics = append(copyTopics, jobs.RetryTopic, jobs.RedriveTopic)
	}
	sources := maps.Clone(partitions)
	sets := []map[string]int32{sources}
	for _, topic := range copyTopics {
		if count, ok := sources[topic]; ok {
			delete(sources, topic)
			sets = append(sets, map[string]int32{topic: count})
		}
	}
	plan := b.NewPlan()
	for _, set := range sets {
		owners := s.stickyOwners(b, set)
		b.EachMember(func(member *kmsg.JoinGroupResponseMember, _ *kmsg.ConsumerMemberMetadata) {
			for topic, numbers := range owners[member.MemberID] {
				plan.AddPartitions(member, topic, numbers)
			}
		})
	}
	return plan
}

// stickyOwners balances some topics, and returns their partitions by member and topic. It leaves out those
// that their present owner must give up first.
func (s sourceBalancer) stickyOwners(b *kgo.ConsumerBalancer, partitions map[string]int32) map[string]map[string][]int32 {
	return s.GroupBalancer.(kgo.ConsumerBalancerBalance).Balance(b, partitions).(*kgo.BalancePlan).AsMemberIDMap()
}
