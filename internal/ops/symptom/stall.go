package symptom

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/settlemq/settle/internal/ops/countcache"
)

// This file finds due work that does not move, whatever the cause.

// Depth is a reading of a queue's backlog. Worker reports store it, and have its times already.
type Depth struct {
	At      time.Time      `json:"-"`
	Age     *time.Duration `json:"-"`
	Due     int            `json:"due,omitempty"` // 0 if the server cannot tell due messages from delayed ones
	Running int            `json:"running,omitempty"`
	Inexact bool           `json:"inexact,omitempty"` // Running is unknown, and Due may include it
	Empty   bool           `json:"empty,omitempty"`   // no message is left in any state
}

// Counts has the fields of settle.Depth, which converts to it.
type Counts struct {
	Ready, Delayed, InWork, Dead *int
	Age                          *time.Duration
	Unsettled                    *int
}

// Depth returns the counts as a reading.
func (c Counts) Depth(at time.Time) Depth {
	d := Depth{At: at, Age: c.Age, Inexact: c.InWork == nil}
	switch {
	case c.Ready != nil:
		d.Due = *c.Ready
	case c.Unsettled != nil && c.Delayed != nil:
		d.Due = max(*c.Unsettled-*c.Delayed, 0)
	}
	if c.InWork != nil {
		d.Running = *c.InWork
	}
	zero := func(n *int) bool { return n != nil && *n == 0 }
	d.Empty = zero(c.Unsettled) || zero(c.Ready) && zero(c.Delayed) && zero(c.InWork)
	return d
}

// Peers is what the control table says about the last minute of a queue, in all processes.
type Peers struct {
	Known     bool
	Active    bool                 // deliveries have ended
	LongRun   bool                 // see [Queue.HasLongRun]
	Completed map[string]time.Time // by type, a time after which a message has completed
	Interval  time.Duration        // between two calls at the slowest shared rate limit
	// OnlyPauses reports that the queue has paused keys but no shared limit, and that Depth omits their messages.
	OnlyPauses bool
}

// Observe stores the latest facts from outside the process. It ignores a Depth that is not new.
func (q *Queue) Observe(d Depth, p Peers) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if d.At.After(q.depth.At) {
		q.depth = d
		q.unreadCount = 0
	}
	q.peers = p
}

// DepthFailed records a failed depth query. The next new reading, by any process, ends the series.
func (q *Queue) DepthFailed(err error) {
	if errors.Is(err, errors.ErrUnsupported) {
		return
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.unreadCount == 0 {
		q.unread = Finding{Kind: Unchecked, Since: time.Now(), Text: "The backlog cannot be read, so a stalled or growing backlog is not detected."}
	}
	q.unreadCount++
	q.unread.Err = err
	if errors.Is(err, context.DeadlineExceeded) { // unlike a missing privilege, this is never intended
		q.unread.Severity = Warning
	}
}

// checkUnread returns a finding if the depth query keeps failing. The caller holds mu.
func (q *Queue) checkUnread() []Finding {
	if q.unreadCount < minStreak {
		return nil
	}
	return []Finding{q.unread}
}

const (
	// CountLimit is the most rows that a queue table counts.
	CountLimit = countcache.Limit
	// ageJitter allows for the time between a depth query and its result.
	ageJitter = 2 * time.Second
)

// MovedSince reports whether the backlog has shrunk, or its oldest message has changed.
func (d Depth) MovedSince(earlier Depth) bool {
	if earlier.Due == 0 || d.Due < earlier.Due {
		return true
	}
	return d.Age != nil && earlier.Age != nil && d.At.Sub(earlier.At)-(*d.Age-*earlier.Age) > ageJitter
}

// checkBacklog returns at most one finding. It runs after checkHandlers. The caller holds mu.
func (q *Queue) checkBacklog(s *State, now time.Time) []Finding {
	d := q.depth
	if now.Sub(d.At) > max(s.After, time.Minute) {
		d = Depth{Inexact: true}
	}
	moved := d.MovedSince(q.head)
	if moved {
		q.head = d
	}
	if q.idle.IsZero() || !q.standsStill(s, d, moved) {
		q.idle = now
	}
	if q.passed.IsZero() || moved || !q.couldTakeOldest(s, d) {
		q.passed = now
	}
	patience := max(s.After, 2*s.Interval, 2*q.peers.Interval)
	confirmed := s.hasPrefetched() || d.At.After(q.idle) // an earlier reading may be out of date
	f := Finding{Kind: Stalled}
	switch {
	case confirmed && now.Sub(q.idle) >= patience && !q.anyRun(func(r run) bool { return !r.unusual }):
		f.Since = q.idle
		f.Text = fmt.Sprintf("Messages are due, and none has finished for %v. %s", Elapsed(f.Since, now), q.explain(s))
	case d.At.Sub(q.passed) >= patience:
		f.Since = q.passed
		f.Text = fmt.Sprintf("The oldest due message has waited for %v, although workers are free. %s", d.Age.Round(time.Second), notDelivered)
	default:
		return nil
	}
	if f.Since.Sub(q.lastErrAt) < s.After {
		f.Err = q.lastErr
	}
	return []Finding{f}
}

// hasPrefetched reports whether deliveries wait in the process for a handler.
func (s *State) hasPrefetched() bool { return s.InFlight > len(s.Calls)*s.Batch }

// countBusy updates busyChecks. The caller holds mu.
func (q *Queue) countBusy(s *State) {
	if s.hasPrefetched() || s.Limited || len(s.Calls) == s.Workers {
		q.busyChecks++
	} else {
		q.busyChecks = 0
	}
}

// IsSaturated reports whether a due message would have had to wait at each of the last two checks.
func (q *Queue) IsSaturated() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.busyChecks >= 2
}

// standsStill reports whether work has waited for this process since the last check, and none has ended.
func (q *Queue) standsStill(s *State, d Depth, moved bool) bool {
	busy := len(s.Calls)
	prefetched := s.hasPrefetched()
	switch {
	case !s.Open, q.ended > 0:
		return false
	case busy > 0 && d.Inexact:
		return prefetched || busy == s.Workers && d.Due > s.InFlight+s.Held
	case busy > 0:
		return prefetched || d.Due > 0
	case q.peers.Active, q.othersMayRun(s, d): // they may have the key, the partition or the permits
		return false
	}
	return prefetched || d.Due > 0 && !moved
}

// couldTakeOldest reports whether nothing that is healthy explains why the oldest due message waits.
func (q *Queue) couldTakeOldest(s *State, d Depth) bool {
	switch {
	case d.Age == nil, d.Due >= CountLimit: // it may be moving unseen
		return false
	case !s.Open, q.isLimited(s), len(s.Calls) == s.Workers, s.InFlight >= s.Workers*s.Batch:
		return false
	case s.Ordered, d.Inexact:
		return !q.anyRun(isLong) && !q.othersMayRun(s, d)
	}
	return true
}

// isLimited reports whether a limit delays the due messages. State.Limited is also set by a paused key.
func (q *Queue) isLimited(s *State) bool { return s.Limited && (!q.peers.OnlyPauses || s.Interval > 0) }

// othersMayRun reports whether another process may be running a long job.
func (q *Queue) othersMayRun(s *State, d Depth) bool {
	if q.peers.Known {
		return q.peers.LongRun
	}
	return d.Inexact || d.Running > s.InFlight+s.Held
}

const notDelivered = "Look for a blocked ordering key or partition, or for locked rows."

// explain names the cause of a standstill, as far as it is known.
func (q *Queue) explain(s *State) string {
	switch {
	case len(s.Calls) > 0 && !q.anyRun(func(r run) bool { return !r.Waits }):
		return "The running handlers are in job.Wait for this queue; use Call or Map instead."
	case q.anyRun(func(r run) bool { return r.hung != "" }):
		return "Handlers hang."
	case len(s.Calls) > 0:
		return "The running handlers do not return. If they may take this long, set Attention.LongestRun."
	case q.isLimited(s):
		return "A limit admits nothing, although no handler runs."
	case s.Held > 0:
		return fmt.Sprintf("Messages that wait in memory for a retry: %d.", s.Held)
	}
	return "No handler runs. " + notDelivered
}

// Interval returns the time between two calls under a rate limit. A rate that allows less than one
// call a day stops the queue, and so excuses no wait.
func Interval(perSecond float64, batch int) time.Duration {
	seconds := float64(batch) / perSecond
	if seconds > (25 * time.Hour).Seconds() {
		return 0
	}
	return time.Duration(seconds * float64(time.Second))
}
