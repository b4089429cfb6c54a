// Package deadletter lists, redrives and deletes the messages of a dead-letter queue (DLQ), with
// the same calls on every backend.
//
// Get the [Queue] from a subscription, or by name from the backend:
//
//	dead, err := deadletter.Of(subscription) // or broker.DeadLetters("orders.dead")
//
// [List] returns a page of dead letters, and [Get] returns one. Set Query.Preview to keep large
// bodies out of memory:
//
//	letters, next, err := deadletter.List(ctx, dead, deadletter.Query{Limit: 20, Preview: 200})
//
// [Search] does the same within a time limit, for a filter that may match few of many dead letters.
//
// [Redrive] redrives dead letters to the queue they came from, where they restart at attempt 1.
// [Delete] removes them permanently. Both take a [Filter] and support a dry run:
//
//	result, err := deadletter.Redrive(ctx, dead, deadletter.Filter{Cause: "timeout"}, deadletter.Options{})
//
// [RedriveEdited] redrives one dead letter with a corrected body.
//
// A dead letter is removed only after its copy is confirmed or committed. An interrupted redrive
// can leave duplicates, but loses nothing.
//
// If the name belongs to a live queue, calls fail with a [*LiveQueueError] instead of treating its
// pending messages as dead letters. Filter.AllowLive overrides the check.
//
// If the server could lose or overwrite data because of a listing or a redrive, the call fails with
// [ErrMayLoseData]. Filter.AllowLoss overrides that check.
//
// To support this package in a custom source, implement [Source] and [Queue], and wrap the queue
// with [Guard].
package deadletter

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ops/search"
)

// ErrMayLoseData reports that an operation was not started, because the server could lose or
// overwrite data as a result. The error that wraps it names the cause and the fix. Filter.AllowLoss
// overrides the check.
var ErrMayLoseData = errors.New("the operation could lose data")

// Letter is a dead-lettered message with the details of its failure.
type Letter struct {
	// ID identifies the dead letter for as long as it is in its queue. It is not Message.ID.
	ID string
	// Message is the original message, without the headers added by dead-lettering.
	Message settle.Message
	// Size is the length of the whole body in bytes. It exceeds len(Message.Body) if Query.Preview
	// truncated the body.
	Size int
	// Cause is the text of the error that dead-lettered the message, or empty if none was recorded.
	Cause string
	// Attempts is the number of deliveries before dead-lettering, or 0 if unknown.
	Attempts int
	// Snoozes is how often the message was snoozed, or 0 if unknown.
	Snoozes int
	// Source is the Name of the original source, such as `rabbit: queue "orders"`, or empty if
	// unknown.
	Source string
	// To is the redrive destination, in the form of [settle.Message].To. A Walk visitor may change
	// it. It is empty if the origin is unknown; a redrive then needs Options.To.
	To string
	// At is when the message was dead-lettered, or zero if unknown.
	At time.Time
	// Batch is the id of the job batch that the message is a member of, or empty.
	Batch string
	// Expired reports that the message is here because it expired in its original queue, as happens on
	// RabbitMQ. See [Redrive].
	Expired bool
	// Live reports that the message appears to be waiting for a consumer: nothing shows that it was
	// dead-lettered into this queue. See [Guard].
	Live bool
}

// Action is what a Walk visitor asks to be done with a dead letter.
type Action uint8

// The actions that a visitor can return.
const (
	ActionKeep    Action = iota // leave it unchanged
	ActionRedrive               // redrive it to Letter.To
	ActionDelete                // delete it permanently
	ActionStop                  // leave it unchanged and end the walk
)

// Queue is one dead-letter queue: a broker queue, a topic, or rows of a table. Its methods are safe
// for concurrent use. Most programs call [List], [Get], [Redrive] and [Delete] instead of Walk.
type Queue interface {
	// Name identifies the queue in logs and errors, such as `rabbit: queue "orders.dead"`.
	Name() string

	// Walk calls visit for each dead letter and applies the returned action. It returns once every
	// action has succeeded or failed. An implementation must follow these rules:
	//
	//   - Visit each dead letter that matches query ([Filter.Match]) and was present when the walk
	//     began, exactly once. Skip messages dead-lettered later, including redriven ones that fail
	//     again. Visit in order of dead-lettering, as far as the broker keeps that order.
	//   - Remove a dead letter only after its copy is confirmed or committed, so that a crash leaves
	//     a duplicate at worst. Send copies in batches, and keep a bounded number of bodies in memory.
	//   - Give the copy the message's ID, key, headers, properties and whole body, and reset its
	//     attempt count.
	//   - Call [Query.Tell] once for each ActionRedrive or ActionDelete: with nil on success, or with
	//     the reason why the dead letter remains. One failure does not stop the others. If the
	//     copy may have arrived or the deletion may have been applied, and only then, the error
	//     must match [settle.ErrUnconfirmed].
	//   - Leave other dead letters unchanged, without spending an attempt if the broker allows that.
	//   - Call visit, Tell and OnRisk on the goroutine that called Walk. The visitor may retain the
	//     Letter.
	//
	// An error means that the walk ended early, for example because the server is unavailable or ctx
	// ended. It is [ErrNotFound] if query.After no longer exists and its position is unknown. It is
	// [errors.ErrUnsupported], before any visit, if the broker cannot list the newest first.
	Walk(ctx context.Context, query Query, visit func(*Letter) Action) error
}

// Source is implemented by a [settle.Source] whose dead letters can be browsed.
type Source interface {
	// DeadLetters returns the dead-letter queue that name denotes as a [settle.Options].DeadLetter.
	DeadLetters(name string) Queue
}

// Of returns the dead-letter queue of a subscription. It fails if Options.DeadLetter is empty, and
// with [errors.ErrUnsupported] if the source does not implement [Source].
func Of(sub *settle.Subscription) (Queue, error) {
	name := sub.Source().Name()
	source, ok := sub.Source().(Source)
	switch {
	case sub.DeadLetter() == "":
		return nil, fmt.Errorf("%s: no dead-letter queue: Options.DeadLetter is empty", name)
	case !ok:
		return nil, fmt.Errorf("%s: source cannot list dead letters: %w", name, errors.ErrUnsupported)
	}
	return source.DeadLetters(sub.DeadLetter()), nil
}

// Filter selects dead letters. The zero value selects all. Every field that is set must match.
type Filter struct {
	IDs   []string  // values of Letter.ID; an empty, non-nil slice selects nothing
	Cause string    // a case-sensitive substring of Letter.Cause; use Only for an exact match
	From  string    // the origin: equal to Letter.Source or Letter.To
	Since time.Time // dead-lettered at or after this time
	Until time.Time // dead-lettered before this time
	Type  string    // equal to Message.Type
	Key   string    // equal to Message.Key
	// ID equals Letter.ID or Message.ID. [Redrive] and [Delete] fail if it is the row id of one dead letter and
	// the Message.ID of another. IDs and MessageID each have one meaning.
	ID, MessageID string
	// Text occurs in the body, the cause, the type, the key, Message.ID or a header value, ignoring
	// case. It has no wildcards. Whole bodies are read, whatever Query.Preview says.
	Text string
	// Argument is PATH=VALUE, such as Order=10444 or Items[0].SKU=A-7. It selects a body that is JSON and
	// has the value at the path. Whole bodies are read, as for Text. If the value is data, call
	// sqlq.ArgumentEquals. [Redrive] and [Delete] reject a value that the syntax would alter.
	Argument string
	// Schedule selects the jobs of the scheduler's entry with this name, ignoring case. StoredSchedule
	// selects those of the stored schedule with exactly this name. In a table, both require a Headers column.
	Schedule, StoredSchedule string
	// Only, if set, is called for each dead letter that matches the other fields, and selects it by
	// returning true.
	Only func(*Letter) bool
	// AllowLive treats the messages of a live queue as dead letters, instead of failing with a
	// [*LiveQueueError].
	AllowLive bool
	// AllowLoss confirms an operation that would otherwise fail with [ErrMayLoseData].
	AllowLoss bool
	// AllowExpired makes [Redrive] include expired messages, as a Cause does. Use it if Only selects the
	// cause.
	AllowExpired bool

	// stopAtLive makes a live message match, so that Guard sees it whatever the filter selects.
	stopAtLive bool
}

// Match reports whether the filter selects l. A dead letter without a time matches neither Since
// nor Until.
func (f *Filter) Match(l *Letter) bool {
	if f.stopAtLive && l.Live {
		return true
	}
	return (f.IDs == nil || slices.Contains(f.IDs, l.ID)) &&
		strings.Contains(l.Cause, f.Cause) &&
		(f.From == "" || f.From == l.Source || f.From == l.To) &&
		(f.Since.IsZero() || !l.At.Before(f.Since)) &&
		(f.Until.IsZero() || !l.At.IsZero() && l.At.Before(f.Until)) &&
		(f.Type == "" || f.Type == l.Message.Type) &&
		(f.Key == "" || f.Key == l.Message.Key) &&
		(f.ID == "" || f.ID == l.ID || f.ID == l.Message.ID) &&
		(f.MessageID == "" || f.MessageID == l.Message.ID) &&
		search.OfSchedule(&l.Message, f.Schedule, f.StoredSchedule) &&
		(f.Text == "" || search.New(f.Text).InMessage(&l.Message, l.Cause)) &&
		(f.Argument == "" || search.HasArgument(l.Message.Body, f.Argument)) &&
		(f.Only == nil || f.Only(l))
}

// readsBody reports whether the filter needs whole bodies.
func (f *Filter) readsBody() bool { return f.Text != "" || f.Argument != "" }

// check returns an error if a field is too long, or Argument is invalid.
func (f *Filter) check(q Queue) error {
	if err := search.CheckLength(f.Cause, f.From, f.Type, f.Key, f.ID, f.MessageID, f.Text, f.Argument, f.Schedule, f.StoredSchedule); err != nil {
		return fmt.Errorf("%s: %w", q.Name(), err)
	}
	if _, err := search.ParseArgument(f.Argument); err != nil {
		return fmt.Errorf("%s: invalid Filter.Argument: %w", q.Name(), err)
	}
	return nil
}

// Query selects dead letters and sets their order and paging.
type Query struct {
	Filter
	// After is the ID of the dead letter to start after. Empty starts at the beginning.
	After string
	// Newest lists the most recent dead letters first.
	Newest bool
	// Limit is the maximum number of dead letters. Zero means all for Walk, and 100 for List.
	Limit int
	// Preview, if positive, truncates each Message.Body to this many bytes. Letter.Size keeps the full
	// length. Tables then read only the preview, so Only may see a truncated body too. A redrive
	// always sends the whole body.
	Preview int
	// Body, if not nil, replaces the body of each redriven copy. Only an [Editor] honours it; see
	// [RedriveEdited]. Do not reuse the slice after a failed redrive, whose send may still be reading it.
	Body []byte
	// Done, if set, is called after each redrive or deletion: with nil on success, or with the reason
	// why the dead letter remains. An error that matches [settle.ErrUnconfirmed] means an unknown result.
	Done func(*Letter, error)
	// Destination, if set, returns where the visitor is going to redrive a dead letter, without side
	// effects. A queue may call it before any visit, to fail with [ErrMayLoseData] before anything
	// changes. [Redrive] sets it, except in a dry run.
	Destination func(*Letter) string
	// OnRisk, if set, is called for each dead letter that the visitor keeps and whose redrive to
	// Letter.To would fail with [ErrMayLoseData]. It lets a caller warn before a redrive. A queue on
	// which a redrive cannot lose data ignores it.
	OnRisk func(*Letter, error)
	// OnReadable, if set, announces a deletion. A queue that cannot erase single records then erases all
	// that it can, including those of earlier deletions. If n of the walk's deleted dead letters are still
	// readable on the server, it calls OnReadable once, before Walk returns. [Delete] sets it, except in a
	// dry run.
	OnReadable func(n int, reason string)
}

// Tell reports the result for one dead letter to Done, if Done is set.
func (q *Query) Tell(l *Letter, err error) {
	if q.Done != nil {
		q.Done(l, err)
	}
}

// Read builds a Letter from a message that carries the settle.HeaderDead headers. It parses these
// headers and removes them from a copy of m.Headers. If the message has none of them, Letter.Live is
// true. The backend fills in ID and To, and corrects Live if it has other evidence.
func Read(m settle.Message) *Letter {
	l := &Letter{Message: m, Cause: m.Headers.Get(settle.HeaderDeadCause), Source: m.Headers.Get(settle.HeaderDeadSource)}
	l.Attempts, _ = strconv.Atoi(m.Headers.Get(settle.HeaderDeadAttempt))
	l.Snoozes, _ = strconv.Atoi(m.Headers.Get(settle.HeaderSnoozes))
	if ms, err := strconv.ParseInt(m.Headers.Get(settle.HeaderDeadAt), 10, 64); err == nil {
		l.At = time.UnixMilli(ms)
	}
	headers := m.Headers.Clone()
	for _, name := range []string{settle.HeaderDeadCause, settle.HeaderDeadSource, settle.HeaderDeadAttempt, settle.HeaderDeadAt} {
		delete(headers, name)
	}
	l.Live = len(headers) == len(m.Headers)
	if len(headers) == 0 {
		headers = nil
	}
	l.Message.Headers = headers
	l.Message.To = ""
	l.Message.Delay = 0
	return l
}
