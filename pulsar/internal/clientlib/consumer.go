package clientlib

import (
	"reflect"
	"sync"
	"sync/atomic"

	client "github.com/apache/pulsar-client-go/pulsar"
)

// IsChunked reports whether a message was published in chunks.
//
// Client gap: the only sign is a negative batch index. Delete this when Message has such a method.
func IsChunked(id client.MessageID) bool { return id.BatchIdx() < 0 }

// MarkAcked marks one message of a batch as acknowledged in the library's tracker, and reports
// whether that worked. Nothing is sent unless it is the last unmarked message, so the caller must go on
// to ack another message of the batch.
//
// Client gap: AckIDList copies the tracker's bit set for each ID, which is quadratic in the batch
// size. Delete this when it copies once per entry.
func MarkAcked(id client.MessageID) bool {
	tracked, ok := id.(interface{ Ack() error })
	return ok && tracked.Ack() == nil
}

// firstPartition returns the library's internal consumer of the first partition. It is invalid if none is found.
func firstPartition(consumer client.Consumer) reflect.Value {
	stored, ok := pointerTo(fieldAt(reflect.ValueOf(consumer), "consumers")).(*atomic.Value)
	if !ok {
		return reflect.Value{}
	}
	all := reflect.ValueOf(stored.Load())
	if all.Kind() != reflect.Slice || all.Len() == 0 {
		return reflect.Value{}
	}
	return all.Index(0)
}

// permits counts the messages that a partition consumer will request next.
type permits interface{ Add(delta int32) int32 }

// permitsOf returns the counter of a partition consumer, or nil if it is not found.
func permitsOf(partition reflect.Value) permits {
	found, _ := pointerTo(fieldAt(partition, "availablePermits", "permits")).(permits)
	return found
}

// PermitCorrector keeps a consumer from requesting more messages than its queue holds, which would
// block the whole connection. The zero value is ready to use.
//
// Client gap: when a partly acknowledged batch is redelivered, the broker charges permits for the
// unacknowledged messages only, but the library refunds the acknowledged ones too. Delete this when it
// stops refunding skipped messages of a batch.
type PermitCorrector struct {
	batches sync.Map // topic or partition to *currentBatch
}

type currentBatch struct {
	permits       permits // nil: the workaround is disabled
	ledger, entry int64
	index         int32 // of the last message
}

// Received must be called from BeforeConsume, which sees the messages of one partition in sequence.
// The first message of a batch withdraws a permit for every other message in it, and each one that
// does arrive returns its permit.
func (c *PermitCorrector) Received(topic string, id client.MessageID) {
	size := id.BatchSize()
	index := id.BatchIdx()
	if size <= 1 {
		return
	}
	known, ok := c.batches.Load(topic)
	if !ok {
		known = &currentBatch{permits: permitsOf(fieldAt(reflect.ValueOf(id), "consumer")), index: size}
		c.batches.Store(topic, known)
	}
	batch := known.(*currentBatch)
	if batch.permits == nil {
		return
	}
	if ledger, entry := id.LedgerID(), id.EntryID(); ledger != batch.ledger || entry != batch.entry || index <= batch.index {
		batch.ledger = ledger
		batch.entry = entry
		batch.permits.Add(1 - size)
	} else {
		batch.permits.Add(1)
	}
	batch.index = index
}
