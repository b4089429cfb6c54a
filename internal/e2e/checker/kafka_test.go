package checker

import (
	"context"
	"errors"
	"net"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/e2e/history"
	"github.com/settlemq/settle/internal/testkit/services"
)

// createTopics creates the Kafka topics of the run, and waits until their partitions have leaders.
func (cl *cluster) createTopics() {
	const partitions = 3
	client, err := kgo.NewClient(kgo.SeedBrokers(cl.nodes()...), kgo.MetadataMinAge(20*time.Millisecond))
	require.NoError(cl.t, err)
	cl.kafka = client
	admin := kadm.NewClient(client)
	topics := []string{cl.Name, cl.Name + "-retry", cl.deadLetter()}
	removed := append(topics, cl.deadLetter()+".removed")
	if cl.Config.has(inApp) { // it creates the other topics
		topics = []string{cl.Name, cl.secondName()}
		removed = append(removed, cl.secondName(), cl.Name+"."+cl.Name+".retry", cl.Name+"."+cl.Name+".redrive", cl.Name+"."+cl.Name+".checkpoints")
	}
	cl.t.Cleanup(func() {
		_, _ = admin.DeleteTopics(context.Background(), removed...) // a topic that remains breaks no rule
		client.Close()
	})
	created, err := admin.CreateTopics(cl.t.Context(), partitions, -1, nil, topics...)
	require.NoError(cl.t, err)
	require.NoError(cl.t, created.Error())
	require.Eventually(cl.t, func() bool {
		ends, err := admin.ListEndOffsets(cl.t.Context(), topics...)
		return err == nil && ends.Error() == nil && len(ends) == len(topics)
	}, services.Patience(time.Minute), 20*time.Millisecond, "the topics have no leaders")
}

func (s setup) kafkaOptions() []kgo.Opt {
	if !s.ViaProxy {
		return nil
	}
	return []kgo.Opt{kgo.Dialer(func(ctx context.Context, network, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, network, s.BrokerURL)
	})}
}

// place returns the location of a record if its partition is strictly ordered, and otherwise nil.
func (s setup) place(d *settle.Delivery) *history.Place {
	if !s.Config.has(orderByPartition) {
		return nil
	}
	var record *kgo.Record
	if !d.As(&record) {
		must(errors.New("the delivery is not a Kafka record"))
	}
	return &history.Place{Partition: record.Partition, Offset: record.Offset}
}

// removeMembers removes every consumer from the Kafka group, as a session timeout does.
func (cl *cluster) removeMembers() {
	groups, err := kadm.NewClient(cl.kafka).DescribeGroups(cl.t.Context(), cl.Name)
	require.NoError(cl.t, err)
	request := kmsg.NewPtrLeaveGroupRequest()
	request.Group = cl.Name
	for _, member := range groups[cl.Name].Members {
		request.Members = append(request.Members, kmsg.LeaveGroupRequestMember{MemberID: member.MemberID})
	}
	if len(request.Members) > 0 {
		_, err = request.RequestWith(cl.t.Context(), cl.kafka)
		require.NoError(cl.t, err)
	}
}
