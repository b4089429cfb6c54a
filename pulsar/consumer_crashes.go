package pulsar

import (
	"context"
	"slices"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/backend"
	"github.com/settlemq/settle/internal/util/outage"
)

// This file keeps the crash counts of a session's deliveries in the crash log.

// readCrashes sets Delivery.Crashes of the arrived deliveries. A local redelivery keeps its count.
func (c *consumer) readCrashes(ctx context.Context) {
	l := c.crashes
	if l == nil {
		return
	}
	// A message can arrive before the last record of the process that it killed.
	if slices.ContainsFunc(c.arrived, func(d *delivery) bool { return !d.crashesRead && l.state.interrupted(d.native) }) {
		// After a failure the counts may be outdated, and storeCrashes reports the cause.
		_ = l.catchUp(ctx)
	}
	for _, d := range c.arrived {
		if !d.crashesRead {
			d.crashesRead = true
			d.Crashes = l.state.receive(d.native)
		}
	}
}

func countRecord(d *delivery, crashes int) crashRecord {
	return crashRecord{Kind: recordCount, Message: messageID(d.native.ID()), Crashes: crashes}
}

// storeCrashes implements [settle.Traits].StoreCrashes.
func (c *consumer) storeCrashes(ctx context.Context, of *settle.Delivery, n int) error {
	if c.isLost() {
		return c.lostErr
	}
	d := of.Native.(*delivery)
	c.tracker.mu.Lock()
	inFlight := d.state == stateInFlight
	if inFlight {
		d.marked = true // before the write, which can succeed despite an error
	}
	c.tracker.mu.Unlock()
	if !inFlight {
		return errSettled
	}
	return c.crashes.write(ctx, countRecord(d, n))
}

var resetTask = outage.Task{Name: "resetting crash counts", Effect: "a redelivered message may reach MaxCrashes early"}

// resetCrashes takes back the counts that storeCrashes has raised for the claimed deliveries of batch.
// It precedes the verdicts, because a nack can pass a message to another consumer.
func (c *consumer) resetCrashes(ctx context.Context, batch []settle.Settlement) {
	if c.crashes == nil {
		return
	}
	var records []crashRecord
	c.tracker.mu.Lock()
	for _, b := range batch {
		if d, ok := b.Delivery.Native.(*delivery); ok && b.Err == nil && d.marked {
			d.marked = false
			records = append(records, countRecord(d, backend.CrashesAfter(b.Delivery, b.Verdict)))
		}
	}
	c.tracker.mu.Unlock()
	if len(records) == 0 {
		return
	}
	// A count that stays too high matters only if the message is redelivered, and its next settlement
	// resets it. That is no reason to hold up the verdicts.
	call, cancel := context.WithTimeout(ctx, copyWait)
	defer cancel()
	err := c.crashes.write(call, records...)
	c.resets.Record(ctx, c.logger, resetTask, err)
}

// recordClose writes the session's recordClosed, unless a delivery is unsettled. Without that record,
// the next session assumes a crash, which only costs writes.
func (c *consumer) recordClose() {
	if c.crashes == nil {
		return
	}
	c.tracker.mu.Lock()
	unsettled := slices.Collect(c.tracker.owners.all())
	c.tracker.mu.Unlock()
	if len(unsettled) == 0 {
		_ = c.crashes.write(c.broker.ctx, crashRecord{Kind: recordClosed})
	}
}
