package settle

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/settlemq/settle/internal/hook"
	"github.com/settlemq/settle/internal/util/ctxtime"
)

// This file implements Options.MaxCrashes. A dying process can record nothing, so a worker stores a
// message's next crash count before the handler starts, and the settlement takes it back. The higher
// its count, the fewer interrupted messages run alongside a message, until a crash points to it alone:
//
//	0  It runs as usual, also during the search.
//	1  It runs at full concurrency. From here on, the next count is stored before the handler starts.
//	2  It is a suspect. Suspects start one at a time; each that finishes lets one more run concurrently.
//	3  It is isolated: it runs after those with lower counts, and with no other interrupted message.
//
// crashes_survived.go discounts the interruptions that were no crashes.

// The values of Delivery.Crashes at which the concurrency of a message is restricted.
const (
	suspectCrashes  = 2
	isolatedCrashes = 3
)

const maxCrashLimit = 10 // Kafka's ledger has space only for small counts

// crashPause is the longest deferral of an interrupted message. An isolated message starts only when
// no message with a lower count has asked for a slot for that long. Those would have to wait for it,
// and on Kafka they are much of the backlog.
const crashPause = time.Second

// errCrashDeferral is the cause of a release when an interrupted message cannot start yet.
var errCrashDeferral = errors.New("settle: deferred during the search for a message that crashes the process")

// crashSlots limits the interrupted messages that run concurrently. A delivery holds its slot for as
// long as a crash would count against it. Messages that were never interrupted need no slot.
type crashSlots struct {
	mu       sync.Mutex // guards the fields below
	taken    int
	suspects int       // the slots that suspects have taken
	cleared  int       // suspects that have finished; each allows one more to run
	isolated bool      // an isolated message has the only slot
	asked    time.Time // the last request with a lower count, or else the first request
}

// processSlots is global, because a crash ends the handlers of every Runtime.
var processSlots crashSlots

// take reports whether a message with the given count may start, and if so takes a slot.
func (c *crashSlots) take(crashes int) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if crashes < isolatedCrashes || c.asked.IsZero() {
		c.asked = time.Now()
	}
	busy := c.taken > 0 || time.Since(c.asked).Abs() < crashPause // the fake clocks of tests can go back
	if c.isolated || crashes >= isolatedCrashes && busy || crashes == suspectCrashes && c.suspects > c.cleared {
		return false
	}
	c.taken++
	c.isolated = crashes >= isolatedCrashes
	if crashes == suspectCrashes {
		c.suspects++
	}
	return true
}

// free returns a slot. finished reports whether the handler decided the message.
func (c *crashSlots) free(crashes int, finished bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.taken--
	c.isolated = false
	if crashes != suspectCrashes {
		return
	}
	c.suspects--
	if finished {
		c.cleared++
	}
}

// freeCrashSlot returns the slot of a submitted delivery, if it has one.
func (d *Delivery) freeCrashSlot() {
	if d.state.crashSlot {
		d.state.crashSlot = false
		processSlots.free(d.crashes(), d.state.verdict.Action != ActionRelease)
	}
}

// checkMaxCrashes validates MaxCrashes against the other options.
func (o *Options) checkMaxCrashes(invalid func(setting, reason, fix string)) {
	switch {
	case o.MaxCrashes <= 0:
	case o.MaxCrashes > maxCrashLimit:
		invalid(hook.SettingMaxCrashes, fmt.Sprintf("%d is too large", o.MaxCrashes), fmt.Sprintf("use at most %d", maxCrashLimit))
	case o.DeadLetter == "" && !o.noDeadLetter:
		invalid(hook.SettingMaxCrashes, "it is set without a dead-letter queue", "set DeadLetter to a queue or to settle.NoDeadLetter, or remove MaxCrashes")
	case o.Lane != nil:
		invalid(hook.SettingMaxCrashes, "a suspect that waits for its turn would lose its position in its Lane",
			"replace Lane with a FIFO queue table or Kafka's OrderByKey, or remove MaxCrashes")
	}
}

// checkMaxCrashes returns a ConfigError if the session cannot support Options.MaxCrashes.
func (s *session) checkMaxCrashes() error {
	invalid := &ConfigError{Source: s.sub.name, Setting: hook.SettingMaxCrashes}
	switch {
	case s.sub.reg.MaxCrashes == 0:
		return nil
	case s.traits.StoreCrashes == nil || s.traits.Whole:
		invalid.Reason = "the source cannot count crashes"
		invalid.Fix = "remove MaxCrashes"
	case s.sequential() && s.sub.reg.Batch > 1 && !s.traits.Ordered:
		invalid.Reason = "separating the suspects in a batch would reorder the messages of a single worker"
		invalid.Fix = "use Handle, Kafka's OrderByKey or more Workers, or remove MaxCrashes"
	default:
		return nil
	}
	return invalid
}

// sequential reports whether the handler sees all messages in the source's order.
func (s *session) sequential() bool { return s.traits.Sequential && s.sub.reg.Workers == 1 }

// takeCrashSlots takes a slot for each interrupted delivery in active[from:to], or defers it.
func (w *worker) takeCrashSlots(from, to int) {
	for i := from; i < to; i++ {
		d := w.active[i]
		r := &w.results[i]
		crashes := d.crashes()
		if d.state.crashCount.overLimit {
			crashes = 1 // only keep isolated messages away, whose crash could duplicate the dead letter
		} else if crashes == 0 || w.skip(d, r) {
			continue
		}
		for tries := 1; !r.crashSlot && !r.denied; tries++ {
			if r.crashSlot = processSlots.take(crashes); !r.crashSlot {
				waitOrDefer(d, r, tries)
			}
		}
	}
}

// waitOrDefer defers an interrupted delivery that cannot start, which frees its worker. If the next
// message must not overtake it, waitOrDefer only waits, so that the caller can try again.
func waitOrDefer(d *Delivery, r *result, tries int) {
	s := d.state.sess
	if !s.sequential() || s.sub.reg.Batch > 1 {
		delay := Backoff{Base: crashPause, Min: crashPause / 4}.Delay(1)
		r.decision = postpone(Verdict{Action: ActionRelease, Cause: errCrashDeferral}, delay, d.age(), s.traits)
		r.denied = true
	} else if !ctxtime.Sleep(s.admission.Load().ctx, backoffDelay(time.Millisecond, crashPause, tries)) {
		r.verdict = Verdict{Action: ActionRelease}
		r.denied = true
	}
}

// raiseCrashCounts stores the next count of the interrupted deliveries in active[from:to]. The calls
// are concurrent, so that a source can combine the writes of a batch.
func (w *worker) raiseCrashCounts(from, to int) {
	var calls sync.WaitGroup
	for i := from; i < to; i++ {
		if w.results[i].crashSlot {
			calls.Go(func() { w.raiseCrashCount(w.active[i], &w.results[i]) })
		}
	}
	calls.Wait()
}

// raiseCrashCount stores the next count of d, or defers d. If the server rejects the count, d runs
// without it, because a healthy message would otherwise never run.
func (w *worker) raiseCrashCount(d *Delivery, r *result) {
	for tries := 1; !w.skip(d, r); tries++ {
		crashes := d.crashes()
		switch err := d.storeCrashes(crashes + 1); {
		case err == nil:
			w.sub.survivals.noteStart(d)
		case !IsRefused(err):
			waitOrDefer(d, r, tries)
			continue
		}
		if crashes >= suspectCrashes {
			log := crashes >= isolatedCrashes || w.sub.firstTime("suspect") // there can be thousands
			w.sub.notify(Notice{Kind: NoticeSuspect, Delivery: d}, log)
		}
		return
	}
}

// resetCrashCounts clears the count of handled deliveries that will wait in the process for a delay.
// A crash during that delay is not their fault.
func (w *worker) resetCrashCounts() {
	for i, d := range w.active {
		if r := &w.results[i]; r.crashSlot && r.hold > 0 && !r.denied {
			_ = d.storeCrashes(0) // the settlement clears it too
		}
	}
}

// storeCrashes calls Traits.StoreCrashes and reports a failure.
func (d *Delivery) storeCrashes(n int) error {
	s := d.state.sess
	ctx, cancel := context.WithTimeout(s.ctx.Context, settleTimeout)
	defer cancel()
	err := s.traits.StoreCrashes(ctx, d, n)
	if err == nil {
		s.crashCountOutage.Ends()
		return nil
	}
	failure := Notice{Kind: NoticeSettleFailed, Delivery: d, Err: fmt.Errorf("storing the crash count: %w", err)}
	switch {
	case IsRefused(err):
		s.sub.reportRejection(failure)
	case isOwnershipLost(err):
		d.endContext(err) // the worker then skips d
	case s.ctx.Err() == nil:
		s.sub.notify(failure, s.crashCountOutage.Begins())
	}
	return err
}
