package kafka

import "github.com/settlemq/settle"

// This file maps a verdict to the operation that applies it. It does no I/O.

// operation is what happens to a record's entry in its partition's ledger. The next offset commit makes
// the change durable.
type operation uint8

const (
	opUnsupported operation = iota
	opFinish                // remove the entry, so that the committed offset can pass the record
	opPostpone              // store the attempt and the due time; a long delay moves the record to the retry topic
	opDeadLetter            // publish a copy to the dead-letter topic, and finish after its confirmation
	opRelease               // keep the entry unchanged, and redeliver the record
)

// operationFor maps a verdict to its operation. keepsDead is false with [settle.NoDeadLetter].
func operationFor(v settle.Verdict, keepsDead bool) operation {
	switch v.Action {
	case settle.ActionAck, settle.ActionDrop:
		return opFinish
	case settle.ActionRetry, settle.ActionSnooze:
		return opPostpone
	case settle.ActionDeadLetter:
		if keepsDead {
			return opDeadLetter
		}
		return opFinish
	case settle.ActionRelease:
		return opRelease
	}
	return opUnsupported
}
