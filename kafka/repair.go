package kafka

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/settlemq/settle"
)

// RepairAction is what [Subscription.Repair] does with a record.
type RepairAction uint8

const (
	// RepairRun ends the record's delay. The record keeps its counts, and its position if it is ordered.
	RepairRun RepairAction = iota + 1
	// RepairDeadLetter copies the record to a dead-letter topic, and then marks it as finished.
	RepairDeadLetter
	// RepairSkip marks the record as finished without a copy, so the group never handles it.
	RepairSkip
)

// Repair describes a change to one unfinished record, for [Subscription.Repair].
type Repair struct {
	// Action is required.
	Action RepairAction
	// Topic, Partition and Offset locate the record, as [Subscription.Partitions] lists it. Topic is
	// required, and may be the RetryTopic or the RedriveTopic.
	Topic     string
	Partition int32
	Offset    int64
	// DeadLetter is the dead-letter topic for RepairDeadLetter. It must exist and must not be compacted.
	DeadLetter string
	// DryRun checks the repair and returns the message, but changes nothing.
	DryRun bool
}

// ErrRecordNotFound reports that the record of a [Repair] is finished or does not exist.
var ErrRecordNotFound = errors.New("no such unfinished record")

var errOperator = errors.New("dead-lettered by an operator")

// Repair runs, dead-letters or skips one record, and returns its message. All other records keep their
// state, so finished ones are not repeated. The record can be waiting, or among the next few hundred
// unread ones; for example, one that crashes every consumer.
//
// The group must be stopped or paused, or the error is [ErrGroupActive]. Repair needs the same
// permissions as a consumer. Make one repair at a time on a partition: of two simultaneous ones, the
// later can undo the earlier.
func (s *Subscription) Repair(ctx context.Context, r Repair) (settle.Message, error) {
	if err := s.checkRepair(ctx, r); err != nil {
		return settle.Message{}, err
	}
	partitions, err := s.readStopped(ctx)
	if err != nil {
		return settle.Message{}, err
	}
	at := slices.IndexFunc(partitions, func(p *storedPartition) bool { return p.partitionID == partitionID{r.Topic, r.Partition} })
	if at < 0 {
		return settle.Message{}, s.recordNotFound(r, "the topic has no such partition")
	}
	p := partitions[at]
	d, err := s.loadRecord(ctx, p, r)
	if err != nil {
		return settle.Message{}, err
	}
	i, _ := p.findEntry(r.Offset)
	if r.Action == RepairRun {
		p.ledger.unfinished[i].due = 0
	} else {
		p.ledger.unfinished = slices.Delete(p.ledger.unfinished, i, i+1)
	}
	m := messageOf(&d.Delivery)
	if _, err := s.encodeStored(p); err != nil || r.DryRun {
		return m, err
	}
	if r.Action == RepairDeadLetter {
		return m, s.deadLetterStopped(ctx, p, d)
	}
	return m, s.commitStopped(ctx, p)
}

// checkRepair validates r, and checks its dead-letter topic.
func (s *Subscription) checkRepair(ctx context.Context, r Repair) error {
	if err := s.Check(settle.Registration{DeadLetter: r.DeadLetter}); err != nil {
		return err
	}
	switch {
	case r.Action < RepairRun || r.Action > RepairSkip:
		return s.invalid("Repair.Action", "it is missing or unknown", "use RepairRun, RepairDeadLetter or RepairSkip")
	case !slices.Contains(s.consumedTopics(), r.Topic):
		return s.invalid("Repair.Topic", fmt.Sprintf("the subscription does not consume %q", r.Topic), fmt.Sprintf("use one of %q", s.consumedTopics()))
	case (r.Action == RepairDeadLetter) != (r.DeadLetter != ""):
		return s.invalid("Repair.DeadLetter", "it does not match the action", "set it for RepairDeadLetter, and only then")
	case r.DeadLetter == "":
		return nil
	}
	if _, err := s.Broker.describeTopic(ctx, s.Name(), "DeadLetter", r.DeadLetter, kmsg.ACLOperationWrite); err != nil {
		return err
	}
	compacted, err := s.Broker.isCompacted(ctx, s.Name(), r.DeadLetter, "the dead letter would replace any record with its key")
	if compacted {
		return s.invalid("DeadLetter", fmt.Sprintf("topic %q is compacted, so the dead letter would replace any record with its key", r.DeadLetter),
			"use a topic whose cleanup.policy is delete")
	}
	return err
}

func (s *Subscription) recordNotFound(r Repair, reason string) error {
	return fmt.Errorf("%s: offset %d in %v: %w: %s", s.Name(), r.Offset, partitionID{r.Topic, r.Partition}, ErrRecordNotFound, reason)
}

// loadRecord returns the record to repair as a delivery without a session. If the record is unread, it
// extends the ledger up to it, as a consumer would.
func (s *Subscription) loadRecord(ctx context.Context, p *storedPartition, r Repair) (*delivery, error) {
	if !p.hasPosition() {
		return nil, s.recordNotFound(r, "the group has no offset for the partition; check the group's name")
	}
	if _, waiting := p.findEntry(r.Offset); !waiting && r.Offset < p.ledger.mark {
		return nil, s.recordNotFound(r, "the group has finished it")
	}
	if r.Offset >= p.end {
		return nil, s.recordNotFound(r, fmt.Sprintf("the partition ends before offset %d", p.end))
	}
	log, err := s.Broker.openReader(ctx, s.Name(), p.topic, kmsg.ACLOperationRead)
	if err != nil {
		return nil, err
	}
	log.restrict(p.number, min(r.Offset, p.ledger.mark), r.Offset+1)
	for {
		record, err := log.next(ctx, false)
		if err != nil {
			return nil, err
		}
		if record == nil {
			return nil, s.recordNotFound(r, "it was deleted, is not committed by its producer, or is addressed to another group")
		}
		// The command names a retry topic like any other, but only its records have a due time.
		holdsCopies := !s.hasSource(p.topic) || lastHeader(record, HeaderDue) != ""
		t := &topicInfo{id: log.id, group: s.Group, holdsCopies: holdsCopies}
		if state, wanted := t.progressOf(record); wanted && record.Offset >= p.ledger.mark {
			if len(p.ledger.unfinished) > maxRepairEntries {
				return nil, s.ledgerFull(p)
			}
			p.ledger.unfinished = append(p.ledger.unfinished, state)
			p.ledger.mark = record.Offset + 1
			p.ledger.epoch = record.LeaderEpoch
		}
		if i, ok := p.findEntry(r.Offset); ok && record.Offset == r.Offset {
			owner := &consumer{source: s, reg: settle.Registration{DeadLetter: r.DeadLetter}}
			from := &partition{partitionID: p.partitionID, topicInfo: t, idPrefix: t.recordIDPrefix(p.partitionID)}
			e := &entry{progress: p.ledger.unfinished[i], record: record}
			new(deliveryMaker).make(owner, from, e, 1)
			return e.delivery, nil
		}
	}
}

// maxRepairEntries is the size up to which a repair extends a ledger. A consumer fills it no further,
// so that each entry can still store a failure.
const maxRepairEntries = 800

// deadLetterStopped publishes the dead letter of d, and then commits the ledger that no longer lists it.
func (s *Subscription) deadLetterStopped(ctx context.Context, p *storedPartition, d *delivery) error {
	timeout := 3 * s.Broker.config.OperationTimeout
	sending, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	d.Attempt-- // the next attempt has not started
	if err := s.Broker.produce(sending, []*kgo.Record{d.deadCopy(errOperator, shortCause)})[0]; err != nil {
		return err
	}
	// Stopping between the copy and the commit would cause a duplicate.
	committing, cancel := context.WithTimeout(context.WithoutCancel(ctx), timeout)
	defer cancel()
	if err := s.commitStopped(committing, p); err != nil {
		return fmt.Errorf("%w; the dead letter was written, so skip the record if it is still unfinished", err)
	}
	return nil
}
