package symptom

import (
	"fmt"
	"time"
)

// This file finds the job types and messages whose deliveries keep ending without a completion.

// Setback is a delivery that did not complete its message.
type Setback struct {
	Kind      Kind
	Type, ID  string
	Err       error
	Attempt   int           // for a failed attempt
	Published time.Time     // may be zero
	Delay     time.Duration // until the next try
	// Key identifies the message if it is a symptom by itself, even while others of its type complete.
	// For Snoozing, it only distinguishes messages.
	Key uint64
	// Blocks reports that later messages wait until Delay has passed, so one setback is enough.
	Blocks bool
	// NoDeadLetter reports that the message is Unsettled because it has no dead-letter queue. That never
	// passes by itself, so it is reported immediately.
	NoDeadLetter bool
}

// episode is a series of setbacks of one kind, for a job type or for one message.
type episode struct {
	latest      Setback
	since       time.Time // may be an estimate before first
	first, last time.Time // of the setbacks in this process
	until       time.Time // when the last retry is due, so that a long backoff does not end the episode
	count       int
	bad, good   float64 // recent setbacks and completions
	counted     int64   // jobType.completed at the last check
	atLast      int64   // jobType.completed at the latest setback
}

const (
	minStreak  = 3   // setbacks without any completion
	minSample  = 10  // setbacks among completions, or of a kind that is normal in small numbers
	decayAbove = 100 // deliveries; beyond it, earlier ones lose weight
)

func (e *episode) add(s Setback, now time.Time) {
	if e.count == 0 {
		e.first = now
	}
	began := now
	if s.Attempt >= minStreak && !s.Published.IsZero() {
		// Other processes may have had the earlier attempts. With exponential backoff, those took about
		// as long as the next delay.
		began = now.Add(-max(min(s.Delay, now.Sub(s.Published)), 0))
	}
	if e.count == 0 || began.Before(e.since) {
		e.since = began
	}
	if due := now.Add(s.Delay); due.After(e.until) {
		e.until = due
	}
	e.latest = s
	e.last = now
	e.count++
	e.bad++
}

// Add counts a setback. One without a Kind, such as a long snooze, only shows that work goes on.
func (q *Queue) Add(s Setback) {
	now := time.Now()
	q.mu.Lock()
	defer q.mu.Unlock()
	q.ended++
	if s.Kind == "" {
		return
	}
	if s.Err != nil {
		q.lastErr = s.Err
		q.lastErrAt = now
	}
	t := q.typeOf(s.Type)
	s.Type = t.name
	if s.Kind == Snoozing {
		t.addSnooze(s, now)
		return
	}
	e := t.episodes[s.Kind]
	if e == nil {
		e = &episode{counted: t.completed}
		t.episodes[s.Kind] = e
	}
	e.add(s, now)
	e.atLast = t.completed

	if s.Key != 0 && q.messages[s.Key] == nil && len(q.messages) < maxMessages {
		if q.messages == nil {
			q.messages = make(map[uint64]*episode)
		}
		q.messages[s.Key] = new(episode)
	}
	if own := q.messages[s.Key]; own != nil {
		own.add(s, now)
	}
}

// Tally counts the successful settlements of one batch. It holds the queue's lock until Close.
type Tally struct{ q *Queue }

// Tally begins a batch.
func (q *Queue) Tally() Tally {
	q.mu.Lock()
	return Tally{q}
}

// Completed counts a completed message.
func (t Tally) Completed(jobType string) {
	t.q.ended++
	t.q.typeOf(jobType).completed++
}

// WatchesMessages reports whether Settled needs to be called.
func (t Tally) WatchesMessages() bool { return len(t.q.messages) > 0 }

// Settled ends the episode of a message that has left the queue, or that could not be settled before.
func (t Tally) Settled(key uint64, left bool) {
	if e := t.q.messages[key]; e != nil && (left || e.latest.Kind == Unsettled) {
		delete(t.q.messages, key)
	}
}

// Close ends the batch.
func (t Tally) Close() { t.q.mu.Unlock() }

// checkEpisodes ends the episodes that are over, and returns the others that have lasted. It returns
// one finding for each kind and type. The caller holds mu.
func (q *Queue) checkEpisodes(limits Thresholds, now time.Time) (found []Finding) {
	type subject struct {
		kind    Kind
		jobType string
	}
	listed := make(map[subject]bool)
	list := func(e *episode, who string) {
		s := &e.latest
		if e.lasts(limits, now) && !listed[subject{s.Kind, s.Type}] {
			listed[subject{s.Kind, s.Type}] = true
			found = append(found, Finding{Kind: s.Kind, Name: s.Type, MessageID: s.ID, Since: e.since, Text: e.describe(who, now), Err: s.Err})
		}
	}
	for _, t := range q.types {
		for kind, e := range t.episodes {
			e.weigh(t.completed)
			completedSince := t.completed > e.atLast || q.peers.Completed[t.name].After(e.last)
			recovered := completedSince && now.Sub(e.last) >= limits.grace()
			if recovered || e.rate() < limits.rateOf(kind) || q.expired(e, limits, now) {
				delete(t.episodes, kind)
			} else {
				list(e, "messages")
			}
		}
	}
	for key, e := range q.messages {
		if q.expired(e, limits, now) {
			delete(q.messages, key)
		} else {
			list(e, "one message")
		}
	}
	return found
}

// expired reports whether the messages of e are gone, or their retries have not failed here.
func (q *Queue) expired(e *episode, limits Thresholds, now time.Time) bool {
	if q.depth.Empty && q.depth.At.After(e.last) {
		e.until = e.last
	}
	return now.Sub(e.until) > limits.After
}

// weigh adds the completions since the last check.
func (e *episode) weigh(completed int64) {
	e.good += float64(completed - e.counted)
	e.counted = completed
	if e.bad+e.good > decayAbove {
		e.bad /= 2
		e.good /= 2
	}
}

func (e *episode) rate() float64 { return e.bad / (e.bad + e.good) }

// rateOf returns the lowest part of a type's deliveries at which setbacks are a symptom.
func (t Thresholds) rateOf(kind Kind) float64 {
	switch kind {
	case Looping, Unhandled:
		return 1
	case Dropping:
		return max(t.FailureRate, .9) // a handler may drop many messages as a filter
	}
	return t.FailureRate
}

// lasts reports whether e is too long and too frequent to be occasional.
func (e *episode) lasts(limits Thresholds, now time.Time) bool {
	if e.latest.NoDeadLetter {
		return true
	}
	if now.Sub(e.first) < limits.grace() { // completions may yet outweigh it
		return false
	}
	needed := minStreak
	if e.good > 0 || e.latest.Kind == Looping {
		needed = minSample
	} else if e.latest.Blocks {
		needed = 1
	}
	return max(e.count, e.latest.Attempt) >= needed && min(now.Sub(e.since), e.until.Sub(e.since)) >= limits.After
}

var episodeTexts = map[Kind]string{
	FailingJobs: "Attempts of %s have kept failing for %v.",
	Unsettled:   "The server has not accepted the outcome of %s for %v, so handlers may run again.",
	Looping:     "Deliveries of %s have been snoozed or released in a loop for %v.",
	Dropping:    "Deliveries of %s have been dropped or have expired for %v.",
	Unhandled:   "The router has had no handler for %s for %v.",
}

const noDeadLetterText = "Dead letters%s stay in their queue, because the subscription has no dead-letter queue. " +
	"The queue stops when they accumulate. Set Options.DeadLetter to a queue, or to settle.NoDeadLetter to drop them."

func (e *episode) describe(who string, now time.Time) string {
	if e.latest.NoDeadLetter {
		return fmt.Sprintf(noDeadLetterText, ofType(e.latest.Type))
	}
	text := fmt.Sprintf(episodeTexts[e.latest.Kind], who+ofType(e.latest.Type), Elapsed(e.since, now))
	if e.latest.Blocks {
		text += " A failing message blocks its key or partition."
	}
	if e.good > 0 {
		return text + fmt.Sprintf(" That affects %.0f%% of the deliveries.", 100*e.rate())
	}
	return text + " No delivery has completed."
}

func ofType(name string) string {
	if name == "" {
		return ""
	}
	return fmt.Sprintf(" of type %.200q", name)
}

// Elapsed returns the time between since and now, rounded for a text.
func Elapsed(since, now time.Time) time.Duration { return now.Sub(since).Round(time.Second) }
