package pulsar

import "github.com/settlemq/settle"

// This file maps a verdict to the operation that applies it. It does no I/O.

// operation is what settles one delivery on the broker.
type operation uint8

const (
	opUnsupported operation = iota
	opAck                   // acknowledge
	opKeep                  // leave a dead letter that has no destination unsettled
	opCopy                  // publish a copy, and acknowledge after its confirmation
	opNack                  // redeliver as the next attempt; see consumer_redeliver.go
	opRelease               // redeliver as the same attempt
)

// operationFor maps a verdict to its operation.
func (s *settings) operationFor(v settle.Verdict) operation {
	switch v.Action {
	case settle.ActionAck, settle.ActionDrop:
		return opAck
	case settle.ActionRetry:
		if s.copiesRetries() {
			return opCopy
		}
		return opNack
	case settle.ActionDeadLetter:
		switch {
		case s.reg.NoDeadLetter:
			return opAck
		case s.deadLetter == "":
			return opKeep
		}
		return opCopy
	case settle.ActionSnooze:
		if s.copiesRetries() && countsAsSnooze(v) {
			return opCopy
		}
		return opRelease
	case settle.ActionRelease:
		return opRelease
	}
	return opUnsupported
}
