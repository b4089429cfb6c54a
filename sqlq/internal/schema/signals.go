package schema

import "github.com/settlemq/settle/internal/workflow"

// This file has the index that finds the signals and mailbox messages of a job.

// IsSignal returns the condition that a row is a signal or a mailbox message, in any state. alias names the table, or
// is empty. A statement must contain exactly this condition to use the partial index of signals.
func IsSignal(l *Layout, alias string) string {
	group := l.Q(RoleGroup)
	if alias != "" {
		group = alias + "." + group
	}
	return l.d.HasPrefix(group, workflow.SignalQueuePrefix)
}

// SignalIndex returns the index of signals by their job. A table has it only if a program uses signals, and every
// statement also works without it.
//
// A database without partial indexes has all rows in it. No claim or ack changes its columns. It begins with the key,
// so that no query for the rows of a queue can choose it.
func SignalIndex(l *Layout) *Index {
	return &Index{Suffix: "signals", What: "signals", Columns: []Role{RoleKey, RoleGroup, RoleID}, Where: IsSignal(l, "")}
}
