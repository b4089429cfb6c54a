package kafka

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/settlemq/settle/internal/util/outage"
	"github.com/settlemq/settle/internal/util/throttle"
)

// transactionWatch warns of a producer's transaction that stays open. Consumers receive none of the
// partition's later records until it ends. The zero value is ready for use by one goroutine.
type transactionWatch struct {
	since    map[openTransaction]time.Time // when each was first seen
	warnings throttle.Gate
	reads    outage.Check
}

type openTransaction struct {
	partitionID
	offset int64 // of its first record
}

var transactionsTask = outage.Task{Name: "looking for open transactions", Effect: "a blocked partition is not reported"}

// check reports the transactions that have been open for patience on the partitions of c.
func (w *transactionWatch) check(c *consumer, patience time.Duration) {
	const readUncommitted = int8(0)
	if c.client.OptValue(kgo.FetchIsolationLevel) == readUncommitted {
		return
	}
	b := c.source.Broker
	ctx, cancel := context.WithTimeout(c.ctx, b.config.OperationTimeout)
	defer cancel()
	admin := kadm.NewClient(b.client)
	topics := slices.Collect(maps.Keys(c.topics))
	ends, endsErr := listed(admin.ListEndOffsets(ctx, topics...)) // first, or a new record would seem to be blocked
	stables, stablesErr := listed(admin.ListCommittedOffsets(ctx, topics...))
	w.reads.Record(c.ctx, c.reg.Logger, transactionsTask, cmp.Or(endsErr, stablesErr))
	c.mu.Lock()
	owned := slices.Collect(maps.Keys(c.byID))
	c.unlock()

	earlier := w.since
	w.since = make(map[openTransaction]time.Time)
	var overdue []openTransaction
	for _, id := range owned {
		stable, ok := stables.Lookup(id.topic, id.number)
		if !ok || stable.Err != nil || stable.Offset >= ends[id.topic][id.number].Offset {
			continue
		}
		t := openTransaction{id, stable.Offset}
		since, known := earlier[t]
		if !known {
			since = time.Now()
		}
		w.since[t] = since
		if time.Since(since) >= patience {
			overdue = append(overdue, t)
		}
	}
	if len(overdue) == 0 || !w.warnings.Allow(time.Minute) {
		return
	}
	t := overdue[0]
	c.reg.Logger.Warn("partition blocked by an open transaction", "topic", t.topic, "partition", t.number, "offset", t.offset,
		"records", ends[t.topic][t.number].Offset-t.offset, "blocked_partitions", len(overdue),
		"hint", "its producer must commit or abort; find it with kafka-transactions.sh describe-producers")
}
