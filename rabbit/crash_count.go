package rabbit

import (
	"fmt"

	"github.com/settlemq/settle/internal/backend"
	"github.com/settlemq/settle/internal/hook"
)

// This file reads Delivery.Crashes for Options.MaxCrashes. Every retry is then a copy, so the server
// counts only interruptions. crash_queue.go stores the count, and consumer_limit.go keeps a quorum
// queue's delivery limit from dead-lettering the messages that a crash interrupts.

// spareDeliveries raises the delivery limit of a new quorum queue. The limit then catches only
// messages that never reach the runtime.
const spareDeliveries = 100

func (s *settings) countsCrashes() bool { return s.reg.MaxCrashes > 0 }

// checkMaxCrashes rejects the queues that cannot support MaxCrashes, as far as they are known.
func (s *settings) checkMaxCrashes() error {
	switch {
	case !s.countsCrashes():
	case s.queueSettings.exclusive:
		return s.configError(hook.SettingMaxCrashes, "a broadcast queue ends with its process, so no message returns after a crash", "remove MaxCrashes")
	case s.singleActive():
		return s.configError(hook.SettingMaxCrashes, "it moves interrupted messages to the end of the queue, which breaks the order of a single active consumer",
			"remove MaxCrashes, or use a queue without a single active consumer")
	case s.delayedRetry.set():
		return s.configError(hook.SettingMaxCrashes, "it republishes every retry, so DelayedRetry would not delay them", "replace DelayedRetry with Options.Backoff and DelayLevels")
	case s.reg.DeadLetter == s.crashQueue().Name:
		return s.configError("DeadLetter", "MaxCrashes uses that queue for interrupted messages", "name another queue")
	}
	return nil
}

// checkCrashMargin rejects or warns about a delivery limit that crashes can exhaust.
func (o *opening) checkCrashMargin(limit int) error {
	ample := backend.SuspectCrashes + o.reg.MaxCrashes + 1
	fix := fmt.Sprintf("to rule that out, replace the queue with one whose limit is at least %d", ample)
	reason := fmt.Sprintf("the queue's x-delivery-limit is %d, so crashes can dead-letter healthy prefetched messages", limit)
	switch {
	case limit < 0 || !o.isQuorum():
	case limit < limitMargin && o.useExisting:
		o.warn("%s; %s", reason, fix)
	case limit < limitMargin:
		return o.configError(hook.SettingMaxCrashes, reason, fix)
	case limit < ample:
		o.warn("%s if they follow each other too quickly for MaxCrashes to republish those messages; %s", reason, fix)
	}
	return nil
}

// takeCrashes removes the stored count from the headers of d, and returns its Delivery.Crashes.
func (p *policy) takeCrashes(d *delivery) int {
	headers := d.native.Headers
	stored, _ := count(headers[backend.CrashHeader])
	delete(headers, backend.CrashHeader)
	if !p.countsCrashes {
		return 0
	}
	if text(headers[countQueueHeader]) != p.queue { // a moved message may still have the count of another queue
		stored = 0
	}
	switch {
	case p.inCrashQueue || !d.native.Redelivered:
		return stored
	case p.quorum.Load():
		return max(stored, min(stored+d.counts.server, backend.SuspectCrashes))
	}
	return max(stored, 1)
}
