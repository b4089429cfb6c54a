package kafka

import (
	"context"
	"errors"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/backend"
)

var _ settle.DepthSource = (*Subscription)(nil)

// Depth returns the backlog of the group, and of the dead-letter topic if one is named. It implements
// [settle.DepthSource].
//
// Unsettled counts the unfinished records of the topics, RetryTopic and RedriveTopic, as of the latest
// commit. Unlike consumer lag, it leaves out finished records behind a waiting one. Records that no
// consumer has reached are counted by their offsets, so transaction markers and gaps from compaction
// count too, and so do records behind an open transaction. The other counts are set only when Unsettled
// would be zero.
//
// Without the Read permission on the dead-letter topic's companion, NAME.removed, Dead is nil and a
// warning is logged.
func (s *Subscription) Depth(ctx context.Context, deadLetter string) (settle.Depth, error) {
	return s.depth(ctx, deadLetter, s.groupDepth)
}

// DetailedDepth is the slower form of Depth that the settle command and the web UI use. It adds Age, and
// divides Unsettled into Delayed and Ready, which includes the records in flight.
func (s *Subscription) DetailedDepth(ctx context.Context, deadLetter string) (d settle.Depth, details backend.DepthDetails, err error) {
	d, err = s.depth(ctx, deadLetter, func(ctx context.Context) (settle.Depth, error) {
		d, err := s.detailedDepth(ctx, &details)
		details.Missing = errors.Is(err, kerr.UnknownTopicOrPartition)
		return d, err
	})
	return d, details, err
}

// depth adds the dead letters to the result of readGroup.
func (s *Subscription) depth(ctx context.Context, deadLetter string, readGroup func(context.Context) (settle.Depth, error)) (settle.Depth, error) {
	if err := s.Check(settle.Registration{DeadLetter: deadLetter}); err != nil {
		return settle.Depth{}, err
	}
	d, err := readGroup(ctx)
	if err != nil || deadLetter == "" {
		return d, err
	}
	n, err := s.Broker.countDeadLetters(ctx, deadLetter)
	switch {
	case err == nil:
		d.Dead = new(int(n))
	case !errors.Is(err, errMarkersDenied):
		return d, err
	case s.Broker.removalsOf(deadLetter).warnings.Allow(time.Hour):
		s.Broker.logger.Warn("kafka: cannot count dead letters", "topic", deadLetter, "error", err,
			"hint", "grant the Read permission on "+deadLetter+removedSuffix+", even if that topic does not exist yet")
	}
	return d, nil
}

// groupDepth returns the depth without the dead letters.
func (s *Subscription) groupDepth(ctx context.Context) (settle.Depth, error) {
	n, err := s.countUnfinished(ctx)
	switch {
	case err != nil:
		return settle.Depth{}, err
	case n == 0:
		return settle.Depth{Ready: new(0), Delayed: new(0), InWork: new(0), Age: new(time.Duration)}, nil
	}
	return settle.Depth{Unsettled: new(int(n))}, nil
}

func (s *Subscription) countUnfinished(ctx context.Context) (n int64, err error) {
	partitions, err := s.readPartitions(ctx)
	for _, p := range partitions {
		n += p.backlog()
	}
	return n, err
}
