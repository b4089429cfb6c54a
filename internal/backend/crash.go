package backend

import "github.com/settlemq/settle"

// This file has the definitions that backends share to store [settle.Delivery].Crashes. See
// [settle.Traits].StoreCrashes for the contract.

// CrashHeader carries the count in the copy of a message.
const CrashHeader = "x-settle-crashes"

// SuspectCrashes is the count at which a message becomes a suspect. Only StoreCrashes may raise a count
// above it.
const SuspectCrashes = 2

// CrashesAfter returns the count that the message of d has once v is applied.
func CrashesAfter(d *settle.Delivery, v settle.Verdict) int {
	if v.Action == settle.ActionRelease || v.Deferred {
		return d.Crashes
	}
	return 0
}
