package rabbit

import "github.com/settlemq/settle"

// Jobs returns a source for the named queue that supports [settle.JobOptions] and Options.MaxCrashes
// with no further setting. It does not contact the server. You may change the source's fields before
// you register it.
//
// The source consumes an existing quorum or classic queue as it is, and declares a missing queue as a
// quorum queue; see [QuorumQueue].UseExisting. It also declares the dead-letter queue, which is
// "<queue>.dead" by default, and [DelayLevels] in which retries wait for up to 4 hours.
//
// The source is also the target of an enqueue or a schedule; see [QuorumQueue.Prepare] and
// [QuorumQueue.Publish].
func (b *Broker) Jobs(queue string) *QuorumQueue {
	return &QuorumQueue{
		Broker:          b,
		Queue:           queue,
		DeclareTopology: true,
		UseExisting:     true,
		Delay:           DelayLevels{Max: settle.JobOptions(1, "").Backoff.Max},
		jobs:            true,
	}
}

// DefaultDeadLetter implements [settle.DefaultDeadLetterSource]. It returns "<queue>.dead" for a source
// from [Broker.Jobs], unless Settings.DeadLetter routes the dead letters. Other sources have no default.
func (q *QuorumQueue) DefaultDeadLetter() string {
	if !q.jobs || q.Settings.DeadLetter != nil {
		return ""
	}
	return q.Queue + deadSuffix
}

const deadSuffix = ".dead"
