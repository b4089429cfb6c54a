package kafka

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/settlemq/settle"
)

// This file extends OrderByKey to RedriveTopic. A redriven record keeps its partition number. The group
// assigns the partitions with the same number to one consumer, which runs each of their keys in one
// partition at a time. With OrderByPartition, all records count as having the same key.

func (s *Subscription) ordersRedrives() bool { return s.ordered() && s.RedriveTopic != "" }

// checkRedrivePartitions warns if the partitions of RedriveTopic do not match those of a source topic.
// That is no error, because adding partitions would then stop the subscription.
func (s *Subscription) checkRedrivePartitions(topics map[string]*topicInfo, r settle.Registration) {
	if !s.ordersRedrives() {
		return
	}
	for _, name := range s.sourceTopics() {
		if got, want := topics[s.RedriveTopic].partitions, topics[name].partitions; got != want {
			r.Notify(settle.Notice{Kind: settle.NoticeWeakened, Err: fmt.Errorf(
				"kafka: RedriveTopic %q and topic %q have %d and %d partitions, so a redriven record can run alongside another with its key; "+
					"give both the same number", s.RedriveTopic, name, got, want)})
		}
	}
}

// busyKeys returns the keys that p must not deliver, because a partition with the same number has a
// delivery with that key in flight. A redriven record that is ready goes first, so that a backlog cannot
// starve it. The caller holds mu.
func (c *consumer) busyKeys(p *partition) (busy map[string]bool) {
	if !c.source.ordersRedrives() || len(p.ready)+len(p.buffer) == 0 {
		return nil
	}
	topics := []string{c.source.RedriveTopic}
	if p.holdsCopies {
		topics = c.source.sourceTopics()
	}
	busy = make(map[string]bool)
	for _, topic := range topics {
		other := c.byID[partitionID{topic, p.number}]
		if other == nil {
			continue
		}
		for e := other.first; e != other.missing; e = e.next {
			active := e.state == entryRunning || e.state == entryStalled || e.state == entryReady && other.holdsCopies
			if key := other.orderKey(e); active && len(key) > 0 {
				busy[string(key)] = true
			}
		}
	}
	return busy
}

// numberBalancer is the cooperative-sticky assignor, except that partitions with the same number go to
// the same member. It has the same protocol name, so a rolling deploy can introduce it.
type numberBalancer struct{ sourceBalancer }

// MemberBalancer implements kgo.GroupBalancer.
func (n numberBalancer) MemberBalancer(members []kmsg.JoinGroupResponseMember) (kgo.GroupMemberBalancer, map[string]struct{}, error) {
	return newMemberBalancer(n, members)
}

// Balance implements kgo.ConsumerBalancerBalance. It balances the topic with the most partitions, and
// lets the others follow. If the members consume different topics, it balances them all as usual.
func (n numberBalancer) Balance(b *kgo.ConsumerBalancer, partitions map[string]int32) kgo.IntoSyncAssignment {
	_, first := b.MemberAt(0)
	alike := len(first.Topics) > 0
	b.EachMember(func(_ *kmsg.JoinGroupResponseMember, other *kmsg.ConsumerMemberMetadata) {
		alike = alike && slices.Equal(first.Topics, other.Topics)
	})
	if !alike {
		return n.sourceBalancer.Balance(b, partitions)
	}
	lead := slices.MaxFunc(first.Topics, func(x, y string) int { return cmp.Compare(partitions[x], partitions[y]) })
	owners := n.stickyOwners(b, map[string]int32{lead: partitions[lead]})
	plan := b.NewPlan()
	b.EachMember(func(member *kmsg.JoinGroupResponseMember, _ *kmsg.ConsumerMemberMetadata) {
		for _, number := range owners[member.MemberID][lead] {
			for topic, count := range partitions {
				if number < count {
					plan.AddPartition(member, topic, number)
				}
			}
		}
	})
	plan.AdjustCooperative(b)
	return plan
}
