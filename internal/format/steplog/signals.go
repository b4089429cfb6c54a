package steplog

import (
	"crypto/sha256"
	"encoding/json/jsontext"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"
)

// This file says which signals a job waits for, and which it can still receive.

// Never is the deadline of a wait that has none.
var Never = time.Date(9999, time.January, 1, 0, 0, 0, 0, time.UTC)

// HasDeadline reports whether a wait ends at its Until.
func (e Entry) HasDeadline() bool { return e.Until.Before(Never) }

// SignalName returns the name of the entry for one round of a signal. round may be empty.
func SignalName(signal, round string) string {
	if round == "" {
		return signal
	}
	return signal + "/" + round
}

// SplitSignalName is the inverse of [SignalName].
func SplitSignalName(name string) (signal, round string) {
	signal, round, _ = strings.Cut(name, "/")
	return signal, round
}

// Topic is one round of a signal, or a mailbox.
type Topic struct {
	Name, Round string
	Mailbox     bool
}

// Entry returns the name by which a job's entries refer to the topic.
func (t Topic) Entry() string { return SignalName(t.Name, t.Round) }

// Awaited returns the topics of an Await or a First, and nil for any other entry.
func (e Entry) Awaited() (all []Topic) {
	signals := e.Signals
	if e.Kind == Await {
		signals = []string{e.Name}
	}
	for _, signal := range signals {
		name, round := SplitSignalName(signal)
		all = append(all, Topic{Name: name, Round: round})
	}
	for _, name := range e.Mailboxes {
		all = append(all, Topic{Name: name, Mailbox: true})
	}
	return all
}

// OpenFor returns the open waits for a topic.
func (l Log) OpenFor(t Topic) (waits []Entry) {
	for _, e := range l.Entries {
		if e.IsOpenAwait() && slices.Contains(e.Awaited(), t) {
			waits = append(waits, e)
		}
	}
	return waits
}

// awaitStatus is [Entry.Status] for an open wait.
func (e Entry) awaitStatus() string {
	what := "its signal"
	if e.Kind == First {
		names := slices.Concat(e.Signals, e.Mailboxes)
		for i, name := range names {
			names[i] = strconv.Quote(name)
		}
		what = strings.Join(names, " or ")
	}
	if !e.HasDeadline() {
		return "waits for " + what + " without a deadline"
	}
	return "waits for " + what + " until " + e.Until.UTC().Format(time.RFC3339)
}

// DigestOf identifies a JSON value, whatever its spaces, its escapes and the order of its members.
func DigestOf(value []byte) string {
	canonical, err := jsontext.AppendFormat(nil, value, jsontext.ReorderRawObjects(true))
	if err != nil { // no valid value equals it
		canonical = value
	}
	return fmt.Sprintf("%.12x", sha256.Sum256(canonical))
}

// ClosesSignal reports whether e is the mark of a signal that a First has received.
func (e Entry) ClosesSignal() bool { return e.Kind == Retired && e.Digest != "" }

// FindSignal is like [Log.Find], but also returns the mark of a received signal.
func (l Log) FindSignal(name string) (Entry, bool) {
	if i := slices.IndexFunc(l.Marks, func(e Entry) bool { return e.Name == name && e.ClosesSignal() }); i >= 0 {
		return l.Marks[i], true
	}
	return l.Find(name)
}

// These are job.ErrSignalTooLate and job.ErrSignalConflict.
var (
	ErrTooLate  = errors.New("the signal is too late")
	ErrConflict = errors.New("the job was sent this signal with a different value, and keeps the first; for further values, use a round or a mailbox")
)

// Accepts reports whether the job can still receive a signal. It returns false without an error if the job has
// received an equal value.
func (l Log) Accepts(name string, value []byte) (bool, error) {
	e, found := l.FindSignal(name)
	switch {
	case !found:
		return true, nil
	case e.Kind != Await && e.Kind != Signal && !e.ClosesSignal():
		return false, errors.New("the job has a step or a wait with the signal's name; rename one of them")
	case e.TimedOut:
		return false, fmt.Errorf("%w: the job's wait %s", ErrTooLate, e.Status())
	case e.IsOpenAwait():
		return true, nil
	case e.Value != nil:
		e.Digest = DigestOf(e.Value)
	}
	// A finished round in format 1 may have neither its value nor a digest.
	if e.Digest != "" && e.Digest != DigestOf(value) {
		return false, ErrConflict
	}
	return false, nil
}
