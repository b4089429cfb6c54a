package consume

import "github.com/settlemq/settle/internal/util/outage"

// backgroundChecks reports the failures of a session's work that no claim or settlement depends on.
type backgroundChecks struct {
	missing, requests, accept, extendHold, releaseHold, levels, progress, scan, fair outage.Check
}

var (
	missingTask  = outage.Task{Name: "looking for cancelled messages", Effect: "handlers learn of a cancellation late"}
	requestsTask = outage.Task{Name: "reading cancellation requests", Effect: "running messages cannot be cancelled"}
	acceptTask   = outage.Task{Name: "answering a cancellation request", Effect: "Cancel can fail, and the message can be redelivered", Once: true}
	progressTask = outage.Task{Name: "storing the progress of a job", Effect: "its progress is shown late"}
	scanTask     = outage.Task{Name: "skipping messages whose limit is reached", Effect: "they are claimed and deferred, which is slower"}
	holdTask     = outage.Task{Name: "holding the unique key of a cancelled message", Effect: "the next message with the key may start early or late"}
	probeTask    = outage.Task{Name: "reading the first rows of a queue", Effect: "each check for revived rows takes several queries"}
	levelsTask   = outage.Task{Name: "reading the priorities of delayed messages", Effect: "claims may be slow"}
)
