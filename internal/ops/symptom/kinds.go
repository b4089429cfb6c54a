package symptom

import (
	"fmt"
	"slices"
)

// The severities. They are values of settle.Severity.
const (
	Urgent  = "urgent"
	Warning = "warning"
	Info    = "info"
)

var severities = []string{Urgent, Warning, Info}

// Kind is the type of a problem. It is stored and shown as it is.
type Kind string

// The kinds of problem.
const (
	NoWorkers    Kind = "no-workers"     // a backlog, and no live worker
	Failing      Kind = "failing"        // a subscription cannot receive
	Crashing     Kind = "crashing"       // processes of the queue are lost repeatedly
	Stalled      Kind = "stalled"        // due messages do not move
	Hung         Kind = "hung"           // handlers do not return
	Unsettled    Kind = "unsettled"      // acks, retries or dead letters cannot be stored
	Breaker      Kind = "breaker"        // an open circuit breaker
	FailingJobs  Kind = "failing-jobs"   // attempts keep failing
	Unhandled    Kind = "unhandled-type" // a job type has no handler
	Looping      Kind = "looping"        // messages are snoozed or released in a tight loop
	Snoozing     Kind = "snoozing"       // the messages of a type are snoozed, and none completes
	Restarting   Kind = "restarting"     // shutdowns keep cancelling the same job
	Dropping     Kind = "dropping"       // nearly all messages are dropped or expire
	Uncontrolled Kind = "uncontrolled"   // workers do not obey a shared limit or pause
	Service      Kind = "service"        // background work fails or hangs
	Batch        Kind = "stalled-batch"  // a job batch does not finish
	Growing      Kind = "growing"        // the backlog keeps growing
	Limited      Kind = "limited"        // the backlog keeps growing behind a limit
	DeadLetters  Kind = "dead-letters"   // dead letters of the last 15 minutes
	Policy       Kind = "policy"         // a RabbitMQ policy can lose or strand messages
	Paused       Kind = "paused"         // a pause, shared or in one process
	Overdue      Kind = "overdue"        // no scheduler publishes an entry
	Leftover     Kind = "leftover-jobs"  // completed jobs that no worker's retention covers
	Unchecked    Kind = "unchecked"      // the backlog cannot be read
)

type kindInfo struct {
	name     Kind
	severity string
}

// kinds has the default severity of each kind, in the order in which problems are listed. A new kind
// needs a constant, a line here, and a row in docs/problems.md.
var kinds = []kindInfo{
	{NoWorkers, Urgent},
	{Failing, Urgent},
	{Crashing, Urgent},
	{Stalled, Urgent},
	{Hung, Urgent},
	{Unsettled, Urgent},
	{Breaker, Urgent},
	{FailingJobs, Urgent},
	{Unhandled, Urgent},
	{Looping, Urgent},
	{Snoozing, Urgent},
	{Restarting, Urgent},
	{Dropping, Urgent},
	{Uncontrolled, Urgent},
	{Service, Urgent},
	{Batch, Warning},
	{Growing, Urgent},
	{Limited, Warning},
	{DeadLetters, Warning},
	{Policy, Warning},
	{Paused, Warning},
	{Overdue, Urgent},
	{Leftover, Info},
	{Unchecked, Info},
}

// KindOrder returns the position of a kind in a list of problems. Unknown kinds come first.
func KindOrder(kind Kind) int {
	return slices.IndexFunc(kinds, func(k kindInfo) bool { return k.name == kind })
}

// SeverityOrder returns 0 for the most urgent severity, and higher numbers for the others.
func SeverityOrder[S ~string](severity S) int { return slices.Index(severities, string(severity)) }

// SeverityOf returns stated if that is a severity, and otherwise the default of the kind. An unknown
// kind is urgent, so that an omission cannot hide an incident.
func SeverityOf[S ~string](kind Kind, stated S) S {
	if SeverityOrder(stated) >= 0 {
		return stated
	}
	if i := KindOrder(kind); i >= 0 {
		return S(kinds[i].severity)
	}
	return Urgent
}

// BatchSeverity returns the severity of a stalled batch. A batch may be open on purpose, and if a
// pending member holds it up, the member's queue reports whatever is urgent.
func BatchSeverity(leftOpen bool, pendingMember string) string {
	if leftOpen || pendingMember != "" {
		return Warning
	}
	return Urgent
}

// StoreSeverity returns the severity of the problem of a store. It is urgent if a schedule fails or is overdue.
// A dead or blocking job often concerns one customer, and the job's queue reports whatever is urgent.
func StoreSeverity(failsOrOverdue bool) string {
	if failsOrOverdue {
		return Urgent
	}
	return Warning
}

// StoreText returns the text of the problem of a store whose schedules need attention.
func StoreText(count int, example string) string {
	return fmt.Sprintf("Stored schedules that need attention: %d, such as %q.", count, example)
}
