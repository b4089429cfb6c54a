package steplog

import (
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"time"
)

// This file has the rules for waits that the worker, the delivery of signals and the tools share.

// Run identifies a run of a job by its Delivery.Attempt and Delivery.Snoozes.
type Run struct {
	Attempt int `json:"attempt"`
	Snoozes int `json:"snoozes"`
}

// Waits reports whether a job whose next run is next waits for e. A wait snoozes the job, so that run directly
// follows the one that stopped at e. After a failure or any other run, the job waits for its backoff instead.
func (e Entry) Waits(next Run) bool {
	if e.Kind == Sleep {
		return time.Until(e.Until) > 0
	}
	return e.WaitsAfter != Run{} && next == Run{e.WaitsAfter.Attempt, e.WaitsAfter.Snoozes + 1} && e.Received.IsZero() && !e.TimedOut
}

// Waiting returns the entries that a job waits for; see [Entry.Waits].
func (l Log) Waiting(next Run) (entries []Entry) {
	for _, e := range l.Entries {
		if e.Waits(next) {
			entries = append(entries, e)
		}
	}
	return entries
}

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

// ErrTooLate rejects a signal that its job can no longer receive.
var ErrTooLate = errors.New("the signal is too late")

// Accepts reports whether the log would store a signal. It returns false without an error if it already has one
// with that name, because the first value wins.
func (l Log) Accepts(name string) (bool, error) {
	e, found := l.Find(name)
	switch {
	case !found:
		return true, nil
	case e.TimedOut:
		return false, fmt.Errorf("%w: the job's wait %s", ErrTooLate, e.Status())
	case e.Kind != Await && e.Kind != Signal:
		return false, errors.New("the job has a " + e.Kind + " with the signal's name; rename one of them")
	}
	return e.Received.IsZero(), nil
}

// Receive stores a signal that the log [Log.Accepts]. It reports whether a job whose next run is next waited for it.
func (l *Log) Receive(name string, value json.RawMessage, next Run) (waited bool) {
	now := time.Now().UTC()
	i := l.Index(name)
	if i < 0 {
		i = len(l.Entries)
		l.Entries = append(l.Entries, Entry{Name: name, Kind: Signal, At: now})
	}
	e := &l.Entries[i]
	waited = e.Waits(next)
	e.Value = value
	e.Received = now
	l.Revision = NewRevision()
	return waited
}
