package kafka

import (
	"context"
	"math"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/settlemq/settle/internal/util/ctxtime"
)

// This file keeps a member in its group while the coordinator moves, and removes it when its session
// ends. A member that is neither alive nor removed blocks its partitions for the session timeout.

const (
	// leavePatience is how long Close waits for the client library to leave the group.
	leavePatience = time.Second
	// maxRetryBackoff bounds how late a consumer finds a new coordinator or leader.
	maxRetryBackoff = time.Second
)

// retryDefaults returns options for the client of a session that Config.ClientOptions can override.
// Time limits its retries, and not their number.
func (b *Broker) retryDefaults() []kgo.Opt {
	backoff := b.client.OptValue(kgo.RetryBackoffFn).(func(int) time.Duration)
	return []kgo.Opt{
		kgo.RetryBackoffFn(func(tries int) time.Duration { return min(backoff(tries), maxRetryBackoff) }),
		kgo.RequestRetries(math.MaxInt32),
	}
}

// retryTimeout returns how long the client of a session retries a request. The library gives up all
// partitions when a request of the group protocol fails, so those outlast runFence.
func (s *Subscription) retryTimeout(key int16) time.Duration {
	switch kmsg.Key(key) {
	case kmsg.JoinGroup, kmsg.SyncGroup: // their first try can wait for a whole rebalance
		return s.rebalanceTimeout() + s.sessionTimeout()
	case kmsg.Heartbeat, kmsg.OffsetFetch:
		return s.sessionTimeout()
	}
	return s.Broker.client.OptValue(kgo.RetryTimeoutFn).(func(int16) time.Duration)(key)
}

// leave leaves the group, so that its partitions move without waiting for the session timeout. If the
// coordinator does not answer in time, the broker keeps trying after the session has closed.
func (c *consumer) leave(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, 5*leavePatience)
	defer cancel()
	left := make(chan error, 1)
	c.goroutines.Go(func() { left <- c.client.LeaveGroupContext(ctx) })
	select {
	case err := <-left:
		if err == nil {
			return
		}
	case <-ctx.Done():
	case <-time.After(leavePatience): // the library first waits for a running join, and so for the slowest member
	}
	member, _ := c.client.GroupMetadata()
	source := c.source
	logger := c.reg.Logger
	removed := make(chan struct{})
	remove := func() {
		defer close(removed)
		if err := source.removeMember(member); err != nil {
			logger.Warn("cannot leave the group", "error", err, "hint", "its partitions move when Subscription.SessionTimeout has passed")
		}
	}
	if member == "" || !source.Broker.start(remove) {
		return
	}
	select {
	case <-removed:
	case <-ctx.Done():
	}
}

// removeMember removes a member of the group. It retries until the coordinator answers or the broker is
// closed, because a new coordinator restarts the member's session timeout after an outage of any length.
func (s *Subscription) removeMember(member string) error {
	for {
		err := s.sendLeave(member)
		switch {
		case err == nil, isEviction(err):
			return nil
		case isDenial(err):
			return s.groupError(err)
		case !ctxtime.Sleep(s.Broker.ctx, maxRetryBackoff):
			return nil
		}
	}
}

// sendLeave sends the request that removes a member under the group's protocol.
func (s *Subscription) sendLeave(member string) error {
	b := s.Broker
	ctx, cancel := context.WithTimeout(b.ctx, b.config.OperationTimeout)
	defer cancel()
	if s.Protocol == ConsumerProtocol {
		request := kmsg.NewPtrConsumerGroupHeartbeatRequest()
		request.Group = s.Group
		request.MemberID = member
		request.MemberEpoch = -1
		response, err := request.RequestWith(ctx, b.client)
		if err != nil {
			return err
		}
		return kerr.ErrorForCode(response.ErrorCode)
	}
	request := kmsg.NewPtrLeaveGroupRequest()
	request.Group = s.Group
	request.MemberID = member
	request.Members = []kmsg.LeaveGroupRequestMember{{MemberID: member}}
	response, err := request.RequestWith(ctx, b.client)
	if err != nil {
		return err
	}
	return kerr.ErrorForCode(response.ErrorCode)
}
