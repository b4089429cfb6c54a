package symptom

import (
	"fmt"
	"time"
)

// This file finds the job types whose messages are all snoozed, as after HTTP 429.

// Thresholds for the number of different messages. A small fixed set may be polling for something slow.
const (
	fewSnoozed      = 3  // listed
	arrivingSnoozed = 10 // urgent above it, if new ones keep arriving
	manySnoozed     = 30 // urgent
)

// snoozes is what a job type has done since it last completed a message.
type snoozes struct {
	episode
	messages map[uint64]bool // at most manySnoozed
	newest   time.Time       // when the latest of them was published; may be zero
}

// addSnooze counts a setback of the kind Snoozing. The caller holds the queue's lock.
func (t *jobType) addSnooze(s Setback, now time.Time) {
	if t.snoozes == nil || t.snoozes.atLast != t.completed {
		t.snoozes = &snoozes{episode: episode{atLast: t.completed}, messages: make(map[uint64]bool)}
	}
	t.snoozes.add(s, now)
	if !t.snoozes.messages[s.Key] && s.Published.After(t.snoozes.newest) {
		t.snoozes.newest = s.Published
	}
	if len(t.snoozes.messages) < manySnoozed {
		t.snoozes.messages[s.Key] = true
	}
}

// checkSnoozes returns at most one finding for each type. The caller holds mu.
func (q *Queue) checkSnoozes(limits Thresholds, now time.Time) (found []Finding) {
	for _, t := range q.types {
		s := t.snoozes
		switch {
		case s == nil:
		case t.completed > s.atLast, q.peers.Completed[t.name].After(s.first), q.expired(&s.episode, limits, now):
			t.snoozes = nil
		case len(s.messages) >= fewSnoozed && s.last.Sub(s.first) >= max(limits.After, limits.LongestRun):
			f := Finding{Kind: Snoozing, Name: t.name, MessageID: s.latest.ID, Since: s.first}
			f.Text = fmt.Sprintf("Messages%s were snoozed %d times in %v, and none has completed. If they may wait this long, set Attention.LongestRun.",
				ofType(t.name), s.count, Elapsed(s.first, now))
			arriving := len(s.messages) > arrivingSnoozed && s.newest.Sub(s.first) >= limits.After
			if len(s.messages) < manySnoozed && !arriving {
				f.Severity = Info
			}
			found = append(found, f)
		}
	}
	return found
}
