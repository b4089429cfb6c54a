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

// Policy is the kind of a RabbitMQ policy that can lose or strand messages.
const Policy = "policy"

type kindInfo struct{ name, severity string }

// kinds has the default severity of each kind, in the order in which problems are listed. A new kind
// needs only a line here, and a row in docs/problems.md.
var kinds = []kindInfo{
	{"no-workers", Urgent},
	{"failing", Urgent},
	{"crashing", Urgent},
	{Stalled, Urgent},
	{Hung, Urgent},
	{Unsettled, Urgent},
	{"breaker", Urgent},
	{FailingJobs, Urgent},
	{Unhandled, Urgent},
	{Looping, Urgent},
	{Snoozing, Urgent},
	{"restarting", Urgent},
	{Dropping, Urgent},
	{"uncontrolled", Urgent},
	{Service, Urgent},
	{Batch, Warning},
	{"growing", Urgent},
	{"limited", Warning},
	{"dead-letters", Warning},
	{Policy, Warning},
	{"paused", Warning},
	{"overdue", Urgent},
	{Unchecked, Info},
}

// KindOrder returns the position of a kind in a list of problems. Unknown kinds come first.
func KindOrder[K ~string](kind K) int {
	return slices.IndexFunc(kinds, func(k kindInfo) bool { return k.name == string(kind) })
}

// SeverityOrder returns 0 for the most urgent severity, and higher numbers for the others.
func SeverityOrder[S ~string](severity S) int { return slices.Index(severities, string(severity)) }

// SeverityOf returns stated if that is a severity, and otherwise the default of the kind. An unknown
// kind is urgent, so that an omission cannot hide an incident.
func SeverityOf[K, S ~string](kind K, stated S) S {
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

// StoreText returns the text of the problem of a store whose schedules fail or are overdue.
func StoreText(count int, example string) string {
	return fmt.Sprintf("Stored schedules that fail or are overdue: %d, such as %q.", count, example)
}
