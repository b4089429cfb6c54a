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
	return group + " LIKE '" + workflow.SignalQueuePrefix + "%'"
}
