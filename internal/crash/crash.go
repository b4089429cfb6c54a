// Package crash has the definitions that backends share to store [settle.Delivery].Crashes. See
// [settle.Traits].StoreCrashes for the contract.
package crash

import "github.com/settlemq/settle"

// Header carries the count in the copy of a message.
const Header = "x-settle-crashes"

// Suspect is the count at which a message becomes a suspect. Only StoreCrashes may raise a count
// above it.
const Suspect = 2

// After returns the count that the message of d has once v is applied.
func After(d *settle.Delivery, v settle.Verdict) int {
	if v.Action == settle.ActionRelease || v.Deferred {
		return d.Crashes
	}
	return 0
}
