package consume

import "github.com/settlemq/settle/internal/outage"

// backgroundChecks reports the failures of a session's work that no claim or settlement depends on.
type backgroundChecks struct {
	missing, requests, extendHold, releaseHold, levels outage.Check
}

var (
	missingTask  = outage.Task{Name: "looking for cancelled messages", Effect: "handlers learn of a cancellation late"}
	requestsTask = outage.Task{Name: "reading cancellation requests", Effect: "running messages cannot be cancelled"}
	holdTask     = outage.Task{Name: "holding the unique key of a cancelled message", Effect: "the next message with the key may start early or late"}
	revivedTask  = outage.Task{Name: "checking a table for revived rows", Effect: "each queue checks separately"}
	levelsTask   = outage.Task{Name: "reading the priorities of delayed messages", Effect: "claims may be slow"}
)
