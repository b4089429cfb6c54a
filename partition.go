package settle

import (
	"context"
	"time"
)

// PartitionSource is a [Source] that commits offsets, and can report its progress on each partition.
// The web UI also finds it behind a wrapper that has the method Unwrap() Source.
type PartitionSource interface {
	Source
	// Partitions queries the server. It must be safe for concurrent use, with or without an open
	// session.
	Partitions(ctx context.Context) ([]Partition, error)
}

// Partition is the progress of a consumer group on one partition, as of the group's latest commit.
type Partition struct {
	Topic  string
	Number int32
	// Owner and Host are the member ID and the address of the partition's consumer. They are empty if
	// it has none, and can be empty during a rebalance.
	Owner, Host string
	// Committed is the committed offset, or -1 if the group has none.
	Committed int64
	// End is the offset that the next published record gets.
	End int64
	// Backlog counts the waiting and the unread records. Unlike the lag, which is End minus Committed,
	// it leaves out finished records behind a waiting one.
	Backlog int64
	// BehindTransaction counts the records that cannot be read until a producer ends its transaction.
	BehindTransaction int64
	// Waiting lists the records that a consumer has read and not finished, by offset.
	Waiting []WaitingRecord
}

// WaitingRecord is an unfinished record of a [Partition].
type WaitingRecord struct {
	Offset   int64
	Attempts int // the attempts that have failed
	Snoozes  int
	// Due is when the record's delay ends. It is zero for a record that is ready, running, or blocked
	// by an earlier one.
	Due time.Time
}
