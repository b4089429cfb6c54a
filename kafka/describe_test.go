package kafka

import (
	"context"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/sqlq/control"
)

func (c *cluster) partitions(s Subscription) []settle.Partition {
	c.t.Helper()
	partitions, err := s.Partitions(c.ctx())
	require.NoError(c.t, err)
	return partitions
}

// delaying returns a handler that retries the given bodies in an hour, and acknowledges the others.
func delaying(bodies ...string) settle.Handler {
	return func(ctx context.Context, d *settle.Delivery) settle.Outcome {
		if slices.Contains(bodies, string(d.Body)) {
			return retryInAnHour(ctx, d)
		}
		return settle.Ack()
	}
}

func TestPartitions_ShowOwnersBacklogAndWaitingRecords(t *testing.T) {
	bothProtocols(t, func(t *testing.T, c *cluster, protocol Protocol) {
		s := c.subscription(2)
		user, login := c.user()
		c.allow(user, kmsg.ACLResourceTypeGroup, s.Group, kmsg.ACLOperationDescribe)
		c.allow(user, kmsg.ACLResourceTypeTopic, s.Topic, kmsg.ACLOperationDescribe)
		operator := Subscription{Broker: c.broker(login), Topic: s.Topic, Group: s.Group}
		c.fill(s.Topic, 1, 0, 50)
		assert.Equal(t, []settle.Partition{
			{Topic: s.Topic, Committed: -1},
			{Topic: s.Topic, Number: 1, Committed: -1, End: 50, Backlog: 50},
		}, c.partitions(operator))

		began := time.Now()
		s.Protocol = protocol
		v := c.serve(s, settle.Options{}, delaying("1/3"))
		v.awaitSettled(50)
		member, _ := v.source.session().client.GroupMetadata()
		p := c.partitions(operator)[1]
		assert.Equal(t, member, p.Owner)
		assert.Regexp(t, `^\d`, p.Host)

		v.stop()
		c.fill(s.Topic, 1, 50, 52)
		c.eventually("the owner has left", func() bool {
			p = c.partitions(operator)[1]
			return p.Owner == ""
		})
		require.Len(t, p.Waiting, 1)
		due := p.Waiting[0].Due
		assert.WithinRange(t, due.Add(-time.Hour), began, time.Now())
		assert.Equal(t, settle.Partition{
			Topic: s.Topic, Number: 1, Committed: 3, End: 52, Backlog: 3,
			Waiting: []settle.WaitingRecord{{Offset: 3, Attempts: 1, Due: due}},
		}, p)
	})
}

func TestDepth_IsReportedWithoutPermissionOnTheMarkers(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	c := newCluster(t)
	s := c.subscription(1)
	dead := c.topic(1)
	user, login := c.user()
	var log debugLog
	s.Broker = c.broker(login, func(config *Config) { config.Logger = slog.New(slog.NewTextHandler(&log, nil)) })
	c.allow(user, kmsg.ACLResourceTypeGroup, s.Group, kmsg.ACLOperationRead)
	c.allow(user, kmsg.ACLResourceTypeTopic, s.Topic, kmsg.ACLOperationRead)
	c.allow(user, kmsg.ACLResourceTypeTopic, dead, kmsg.ACLOperationWrite)
	c.fill(s.Topic, 0, 0, 3)
	depth, err := s.Depth(c.ctx(), dead)
	require.NoError(t, err)
	assert.Equal(t, settle.Depth{Unsettled: new(3)}, depth)

	ctl := control.New(c.database(), control.Options{Logger: discard})
	require.NoError(t, ctl.CreateTable(t.Context()))
	c.runUntilCleanup(func(ctx context.Context) error {
		ctl.RecordBacklog(ctx, func(context.Context) []control.Watched { return []control.Watched{{Source: &s, DeadLetter: dead}} })
		return nil
	})
	c.eventually("the backlog is reported", func() bool {
		fleet, err := ctl.Fleet(c.ctx(), control.FleetOptions{})
		return err == nil && len(fleet.Queues) == 1 && assert.ObjectsAreEqual(new(3), fleet.Queues[0].Backlog)
	})
	assert.Equal(t, 1, strings.Count(log.String(), "grant the Read permission on "+dead+removedSuffix))
}
