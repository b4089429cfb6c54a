package sqlq

import (
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/settlemq/settle"
)

var (
	// ErrNotFound reports that the queue has no such message. It may have been handled, cancelled
	// or dead-lettered. If a row id belongs to another queue of the table, the error names that queue.
	ErrNotFound = errors.New("sqlq: message not found")

	// ErrInFlight reports that a message is in flight, and was therefore left unchanged.
	ErrInFlight = errors.New("sqlq: message is in flight")

	// ErrNotResumable reports that a job is neither dead nor cancelled, and was therefore left unchanged.
	ErrNotResumable = errors.New("sqlq: only a dead or cancelled job can be resumed")
)

// State is the state of a message in its table.
type State uint8

// The states of a message. Only a [Lease] records that a message is in flight; with the other forms
// it stays StateReady.
const (
	StateReady     State = iota + 1 // due and waiting for a worker
	StateDelayed                    // not yet due
	StateInFlight                   // claimed by a worker
	StateCompleted                  // acked, dropped or cancelled, and retained
	StateDead                       // dead-lettered
	StateElsewhere                  // in another group, such as a dead-letter group
)

var stateWords = [...]string{
	StateReady: "ready", StateDelayed: "delayed", StateInFlight: "in work", StateCompleted: "processed", StateDead: "dead", StateElsewhere: "elsewhere",
}

func (s State) String() string {
	if int(s) < len(stateWords) && stateWords[s] != "" {
		return stateWords[s]
	}
	return fmt.Sprintf("state %d", uint8(s))
}

// Info is a message as stored in its table. Fields without a column are zero.
type Info struct {
	// ID is the row id as text, with bytes in hexadecimal. Get, Cancel, Reschedule and SetPriority
	// take it. It is not Message.ID.
	ID    string
	State State
	// Group is the value of the Group column.
	Group string
	// Attempts is the number of deliveries so far. A [RowLock] counts a delivery only once it has
	// failed. A job with steps counts from the last run that made progress.
	Attempts int
	// Snoozes is how often the message was snoozed.
	Snoozes int
	// Due is when the message is or was due. For a dead letter it is the time of dead-lettering.
	Due time.Time
	// LeasedUntil is when the lease of an in-flight message ends unless it is renewed.
	LeasedUntil time.Time
	// Published is when the row was inserted, and Processed when it finished.
	Published, Processed time.Time
	// Cause is the error of the last attempt, or the reason why the message finished.
	Cause string
	// Message is the stored message, including its ID, Key, Headers, Body and Priority.
	Message settle.Message
	// Batch is the id of the job batch that the message is a member of, or empty.
	Batch string

	// The remaining fields are the job record; see [Jobs]. A page of jobs with a JobQuery.Preview
	// omits Result and Steps, and History unless the job is running; see JobQuery.Record.

	// Final is how the job ended. It is empty until then, and if the process that ended the job keeps
	// no record.
	Final FinalState
	// Progress is the last progress that a handler reported.
	Progress Progress
	// History lists the first and the latest attempts, oldest first.
	History []Attempt
	// Result is the result that the handler stored with its ack, or nil.
	Result json.RawMessage
	// Steps is the job's Steps column, or nil. The finished steps of a long workflow are not in it, but
	// in the table NAME_steps.
	Steps json.RawMessage
}

// ListQuery selects and pages the messages that [Queue.List] returns.
type ListQuery struct {
	// State selects messages in one state. Zero selects all of the queue's rows, including
	// processed ones. StateInFlight requires a [Lease].
	State State
	// DeadLetter is the [settle.Options].DeadLetter to list. Set it exactly when State is
	// StateDead.
	DeadLetter string
	// After is the next value that the previous call returned. Leave it empty for the first page.
	After string
	// Newest lists the highest ids first.
	Newest bool
	// Limit is the page size. The default is 100 and the maximum 1,000.
	Limit int
}
