package kafka

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
)

// This file changes the ledgers of a group from outside. The broker accepts such a commit only while
// the group has no members, so no consumer can hold an outdated ledger.

// ErrGroupActive reports that [Subscription.Repair] or [Subscription.Replay] found consumers in the
// group. Stop or pause them. A consumer that has crashed counts until its session times out.
var ErrGroupActive = errors.New("the group has running consumers")

// readStopped returns the partitions of a group that has no members, and that this client may commit for.
func (s *Subscription) readStopped(ctx context.Context) ([]*storedPartition, error) {
	if err := s.checkGroup(ctx); err != nil {
		return nil, err
	}
	members, err := s.readMembers(ctx)
	if err != nil {
		return nil, err
	}
	if len(members) > 0 {
		return nil, fmt.Errorf("%s: %w, such as %q; stop or pause all of them first", s.Name(), ErrGroupActive, members[0].id)
	}
	partitions, err := s.readPartitions(ctx)
	if err != nil {
		return nil, err
	}
	return partitions, s.attachCheckpoints(ctx, partitions)
}

// encodeStored returns the commit for the edited ledger of p. It fails unless the whole ledger fits.
func (s *Subscription) encodeStored(p *storedPartition) (kadm.Offset, error) {
	metadata, whole := p.ledger.encode(time.Now().UnixMilli(), maxLedger)
	if !whole {
		return kadm.Offset{}, s.ledgerFull(p)
	}
	if metadata == "" && isOwnMetadata(p.commit.Metadata) {
		metadata = consumedMark
	}
	return kadm.Offset{Topic: p.topic, Partition: p.number, At: p.ledger.offset(), LeaderEpoch: -1, Metadata: metadata}, nil
}

func (s *Subscription) ledgerFull(p *storedPartition) error {
	return fmt.Errorf("%s: the ledger of %v cannot list so many unfinished records; let the group finish earlier ones first", s.Name(), p.partitionID)
}

// commitStopped commits edited ledgers, unless a consumer or another operator has committed since they
// were read. Kafka has no conditional commit, so a change during the last round trip goes unnoticed.
// It then writes their checkpoints.
func (s *Subscription) commitStopped(ctx context.Context, partitions ...*storedPartition) error {
	current, err := s.fetchCommits(ctx)
	if err != nil {
		return err
	}
	var offsets kadm.Offsets
	for _, p := range partitions {
		if commitOf(current, p.partitionID) != p.commit {
			return fmt.Errorf("%s: another client has just committed %v; try again", s.Name(), p.partitionID)
		}
		offset, err := s.encodeStored(p)
		if err != nil {
			return err
		}
		offsets.Add(offset)
	}
	results, err := kadm.NewClient(s.Broker.client).CommitOffsets(ctx, s.Group, offsets)
	err = cmp.Or(err, results.Error())
	if errors.Is(err, kerr.UnknownMemberID) || errors.Is(err, kerr.RebalanceInProgress) {
		return fmt.Errorf("%s: %w: one has just joined; stop or pause it, and try again", s.Name(), ErrGroupActive)
	}
	if err != nil {
		return s.groupError(err)
	}
	return s.writeStoppedCheckpoints(ctx, partitions)
}
