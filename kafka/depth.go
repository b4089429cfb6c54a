package kafka

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/settlemq/settle"
)

var _ settle.DepthSource = (*Subscription)(nil)

// Depth returns the backlog of the group, and of the dead-letter topic if one is named. It implements
// [settle.DepthSource].
//
// Unsettled counts the unfinished records of the topics, RetryTopic and RedriveTopic, as of the latest
// commit. Unlike consumer lag, it leaves out finished records behind a waiting one. Records that no
// consumer has reached are counted by their offsets, so transaction markers and gaps from compaction
// count too.
// The other counts are set only when Unsettled would be zero.
func (s *Subscription) Depth(ctx context.Context, deadLetter string) (settle.Depth, error) {
	var d settle.Depth
	if err := s.Check(settle.Registration{DeadLetter: deadLetter}); err != nil {
		return d, err
	}
	n, err := s.countUnfinished(ctx)
	switch {
	case err != nil:
		return d, err
	case n == 0:
		d.Ready = new(int)
		d.Delayed = new(int)
		d.InWork = new(int)
		d.Age = new(time.Duration)
	default:
		d.Unsettled = new(int(n))
	}
	if deadLetter != "" {
		if n, err = s.Broker.countDeadLetters(ctx, deadLetter); err == nil {
			d.Dead = new(int(n))
		}
	}
	return d, err
}

func (s *Subscription) countUnfinished(ctx context.Context) (n int64, err error) {
	admin := kadm.NewClient(s.Broker.client)
	var names []string
	for _, use := range s.topicUses("") {
		if _, err := s.Broker.describeTopic(ctx, s.Name(), use.setting, use.name); err != nil {
			return 0, err
		}
		names = append(names, use.name)
	}
	commits, err := admin.FetchOffsets(ctx, s.Group)
	if err == nil {
		err = commits.Error()
	}
	if err != nil && !errors.Is(err, kerr.GroupIDNotFound) {
		return 0, s.groupError(err)
	}
	starts, err := listed(admin.ListStartOffsets(ctx, names...))
	if err != nil {
		return 0, s.groupError(err)
	}
	ends, err := listed(admin.ListCommittedOffsets(ctx, names...)) // up to the first open transaction
	ends.Each(func(end kadm.ListedOffset) {
		start := starts[end.Topic][end.Partition].Offset
		l := ledger{mark: start}
		if commit, ok := commits.Lookup(end.Topic, end.Partition); ok && commit.At >= 0 {
			l, _ = decodeLedger(commit.At, commit.Metadata)
		} else if s.FromNow && slices.Contains(s.sourceTopics(), end.Topic) {
			return
		}
		n += max(0, end.Offset-max(l.mark, start))
		for _, unfinished := range l.unfinished {
			if unfinished.offset >= start {
				n++
			}
		}
	})
	return n, s.groupError(err)
}
