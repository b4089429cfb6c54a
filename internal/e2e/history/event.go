// Package history records what happens to the messages of one queue, and checks that record against
// docs/guarantees.md. The history checker and the soak test use it.
//
// All processes of a test append events to one [Journal]. A [History] indexes the events, and
// [History.Check] applies the rules, which are pure functions of the events and the [Model].
//
// The order of events is the order in the journal. An event is written before or after its action,
// whichever keeps the rules free of false alarms; each [Kind] says which.
package history

import (
	"fmt"
	"strings"
	"time"
)

// Kind is the type of an event.
type Kind string

// Events of publishers and operators.
const (
	Publish   Kind = "publish"   // before the call; without one of the next three, the result is unknown
	Accepted  Kind = "accepted"  // after the message was confirmed or committed
	Duplicate Kind = "duplicate" // after the message was skipped because of its unique key
	Aborted   Kind = "aborted"   // after the transaction rolled back, or an error said that it was not published
	Cancel    Kind = "cancel"    // before the call
	Cancelled Kind = "cancelled" // after the call succeeded
	Dead      Kind = "dead"      // after the message was seen in the dead-letter queue, Count times in one listing
	Redrive   Kind = "redrive"   // before the call
	Effect    Kind = "effect"    // after Count committed writes of the message's handler were seen
	Change    Kind = "change"    // before the queue's limit and pause are set to Limit
	Changed   Kind = "changed"   // after the call succeeded
	Recorded  Kind = "recorded"  // after the job's record was read, when all workers had stopped
	Close     Kind = "close"     // before the job batch with the number Count is closed
	StepWrite Kind = "written"   // after Count committed writes of the job's durable step were seen
)

// Events of a second queue, which shares the outbox and gets the runs of a schedule. Count numbers its jobs.
const (
	SecondAccepted Kind = "second-accepted" // after a job for it was confirmed or committed
	SecondRelayed  Kind = "second-relayed"  // after the broker confirmed such a job to the relay; its key is in Note
	SecondRan      Kind = "second-ran"      // after its handler got such a job
	Misrouted      Kind = "misrouted"       // after its handler got the message ID of the first queue
	ScheduledRan   Kind = "scheduled-ran"   // after its handler got the run of Instant; the id is in Note
)

// Events of an operator who pauses that schedule.
const (
	SchedulePaused   Kind = "schedule-paused"   // after Scheduler.Pause returned
	ScheduleResuming Kind = "schedule-resuming" // before Scheduler.Resume is called
)

// Events of workflows. Subject names the workflow, one of its jobs, or a fact about that job.
const (
	FlowEnqueued  Kind = "flow-enqueued"  // after the workflow was enqueued
	FlowSucceeded Kind = "flow-succeeded" // after it was seen to have succeeded
	FlowResume    Kind = "flow-resume"    // before it is resumed
	FlowStopped   Kind = "flow-stopped"   // after the wait for its cancellation, with Count descendants unfinished
	FlowFailures  Kind = "flow-failures"  // after its child that always fails was seen to have Count stored failures
	FlowSignal    Kind = "flow-signal"    // before the job is sent the value in Note
	FlowReceived  Kind = "flow-received"  // after the job's wait returned the value in Note
	FlowSaw       Kind = "flow-saw"       // after a handler learned an id, a key or a stored result, which is in Note
	FlowWrite     Kind = "flow-written"   // after Count committed writes of the job's transactional step were seen
	FlowDead      Kind = "flow-dead"      // after it was seen dead, but not by its script; Note has the cause
	FlowErased    Kind = "flow-erased"    // after it was deleted; Count rows of the tables in Note had its data
)

// Events of orders, which are workflows that either ship or refund. Subject names the order.
const (
	OrderPlaced   Kind = "order-placed"   // after it was enqueued
	OrderAttempt  Kind = "order-attempt"  // after the function of a step with the attempt limit Count was called
	OrderShipped  Kind = "order-shipped"  // after the effect
	OrderRefunded Kind = "order-refunded" // after the effect
)

// Events of chats, which are workflows that receive signals and messages in a loop. Subject names the chat.
const (
	ChatSent     Kind = "chat-sent"     // after the value in Note was accepted
	ChatReceived Kind = "chat-received" // after the wait with the number Count, from 1, returned the value in Note
	ChatDead     Kind = "chat-dead"     // after the value in Note was seen to be a dead letter, whose cause is in Err
	ChatReplied  Kind = "chat-replied"  // after the effect of a step of the version Count
	ChatOutdated Kind = "chat-outdated" // after a worker of version 1 called the function of a step
)

// Events of workers.
const (
	Start    Kind = "start"    // after the handler was called
	Read     Kind = "read"     // after the handler's transaction read the committed effects
	Return   Kind = "return"   // before the handler returns or panics
	Refuse   Kind = "refuse"   // before a router gets a job whose type it lacks
	Settled  Kind = "settled"  // after the settlement succeeded or finally failed
	Early    Kind = "early"    // after the runtime reported that delays end early
	Handover Kind = "handover" // after a session was paused, drained or opened
	Remove   Kind = "remove"   // before the subscription is removed and added again
	Step     Kind = "step"     // after the function of the job's durable step was called
	Stored   Kind = "stored"   // after the step returned its result, which is in Note
	Finished Kind = "finished" // after the completion job of the job batch with the number Count started
	Tick     Kind = "tick"     // after a job of the process's probe queue started; see History.Rounds

	Migrate    Kind = "migrate"  // before the call
	Migrated   Kind = "migrated" // after the call succeeded or failed
	RunAtStart Kind = "at-start" // after the job of an entry with RunOnStart started; its id is in Note
)

// Events of processes and the network.
const (
	Up    Kind = "up"    // before a process starts
	Stop  Kind = "stop"  // before a graceful shutdown
	Kill  Kind = "kill"  // before kill -9
	Crash Kind = "crash" // before a handler kills its own process
	Down  Kind = "down"  // after a process has ended
	Cut   Kind = "cut"   // before an outage begins
	Heal  Kind = "heal"  // after the outage is over
	Slow  Kind = "slow"  // before the database begins to take up to Delay for each statement
	Fast  Kind = "fast"  // after that slowness is over
	Lost  Kind = "lost"  // after a worker lost its session or a lease, or could not receive or settle
	Info  Kind = "info"  // context for the reader, which no rule uses

	Vanish Kind = "vanish" // after the Down of a process whose connections the database still has
	Freed  Kind = "freed"  // after the database has ended the transactions of that process
)

// Outcome is the result of a handler in a Return event, or the action in a Settled event.
type Outcome string

// The outcomes. The first six equal the names of settle's actions.
const (
	Ack        Outcome = "ack"
	Drop       Outcome = "drop"
	DeadLetter Outcome = "dead-letter"
	Retry      Outcome = "retry" // an immediate retry, or an error of a typed job
	Snooze     Outcome = "snooze"
	Release    Outcome = "release"
	RetryAfter Outcome = "retry-after" // settle.RetryAfter from a handler without a type
	Panic      Outcome = "panic"
)

func (o Outcome) failure() bool { return o == Retry || o == RetryAfter || o == Panic }

func (o Outcome) final() bool { return o == Ack || o == Drop || o == DeadLetter }

// Event is one entry of a journal. Each kind uses only some fields.
type Event struct {
	Kind     Kind
	At       time.Time
	Process  int           `json:",omitempty"`
	ID       int           `json:",omitempty"` // the message; ids start at 1, and those of a key grow in publishing order
	Delivery int64         `json:",omitempty"` // identifies one delivery within its process
	Batch    int64         `json:",omitempty"` // the first delivery of the same handler call
	Attempt  int           `json:",omitempty"`
	Outcome  Outcome       `json:",omitempty"`
	Delay    time.Duration `json:",omitempty"` // the shortest time until the next delivery
	Err      string        `json:",omitempty"` // why the handler was cancelled or the settlement failed
	Note     string        `json:",omitempty"`
	Subject  string        `json:",omitempty"` // in the event of a workflow
	Count    int           `json:",omitempty"`
	Parent   int           `json:",omitempty"` // in a Close event, the number of the parent batch
	Visible  []int         `json:",omitempty"` // the messages whose effects a Read saw
	Message  *Message      `json:",omitempty"`
	Limit    *Limit        `json:",omitempty"`
	Record   *Record       `json:",omitempty"`
	Finish   *Finish       `json:",omitempty"`
	Place    *Place        `json:",omitempty"` // in a Start event, if partitions are strictly ordered
	Deadline time.Time     `json:",omitzero"`  // in a Start event, that of the handler's context
	Instant  time.Time     `json:",omitzero"`  // in a RunAtStart or ScheduledRan event, the time that the entry's Message got

	Interrupted bool `json:",omitempty"` // in a Return event, the handler's context had ended
	Released    bool `json:",omitempty"` // in an Up event, the process runs the last release
}

// Place is the location of a Kafka record.
type Place struct {
	Partition int32
	Offset    int64
}

// Message holds the properties of a published message that the rules depend on.
type Message struct {
	Key       string        `json:",omitempty"` // the ordering key
	Scope     string        `json:",omitempty"` // messages with the same scope share an allowance of the limit
	UniqueKey string        `json:",omitempty"`
	Relayed   bool          `json:",omitempty"` // sent through an outbox, so it can be late or duplicated
	JobBatch  int           `json:",omitempty"` // the number of the job batch that it is a member of
	Expires   time.Duration `json:",omitempty"`
	Kills     bool          `json:",omitempty"` // its handler kills the process until MaxCrashes stops it

	AttemptLimit int           `json:",omitempty"` // its job.AttemptLimit, if that is below MaxAttempts
	TimeLimit    time.Duration `json:",omitempty"` // its job.TimeLimit

	PeriodKey string    `json:",omitempty"` // the job type and the key of job.UniquePer
	Due       time.Time `json:",omitzero"`  // with PeriodKey, a time in the period in which it is due
}

// Record is what a queue table has stored about a job.
type Record struct {
	State    string // a sqlq.FinalState
	Attempts int    // the entries of its history
	Unended  int    // those without an end
	Result   string // the RunName of the run that set the result
	Progress string // the RunName of the run that reported progress last
}

// RunName identifies a handler call among those of all processes.
func RunName(process int, delivery int64) string { return fmt.Sprintf("%d/%d", process, delivery) }

// Finish is what the completion job of a job batch received.
type Finish struct {
	Job                       string    // the id of the completion job, which is the same in a redelivery
	At                        time.Time // by the clock of the database
	Total, Succeeded, Expired int
}

// Limit is the shared state of the queue. It applies to each scope, and zero means no limit.
type Limit struct {
	Concurrency int     `json:",omitempty"`
	Rate        float64 `json:",omitempty"`
	Burst       int     `json:",omitempty"`
	Paused      bool    `json:",omitempty"`
	PausedKey   string  `json:",omitempty"` // a Message.Key
}

// causedBy reports whether the cause of a Settled or Dead event includes err.
func (e Event) causedBy(err error) bool { return strings.Contains(e.Note, err.Error()) }

// String formats the event as one line of a report.
func (e Event) String() string {
	var b strings.Builder
	fmt.Fprintf(&b, "%s %-9s", e.At.Format("15:04:05.000"), e.Kind)
	add := func(present bool, name string, value any) {
		if present {
			fmt.Fprintf(&b, " %s=%+v", name, value)
		}
	}
	add(e.ID != 0, "message", e.ID)
	add(e.Subject != "", "subject", e.Subject)
	add(e.Process != 0, "process", e.Process)
	add(e.Attempt != 0, "attempt", e.Attempt)
	add(e.Outcome != "", "outcome", e.Outcome)
	add(e.Delay != 0, "delay", e.Delay)
	add(e.Count != 0, "count", e.Count)
	add(e.Message != nil, "with", e.Message)
	add(e.Limit != nil, "limit", e.Limit)
	add(e.Record != nil, "record", e.Record)
	add(e.Finish != nil, "finish", e.Finish)
	add(e.Parent != 0, "parent", e.Parent)
	add(e.Place != nil, "place", e.Place)
	add(!e.Deadline.IsZero(), "timeout", e.Deadline.Sub(e.At).Round(time.Millisecond))
	add(!e.Instant.IsZero(), "instant", e.Instant)
	add(e.Interrupted, "interrupted", true)
	add(e.Released, "released", true)
	add(e.Err != "", "err", e.Err)
	add(e.Note != "", "note", e.Note)
	return b.String()
}
