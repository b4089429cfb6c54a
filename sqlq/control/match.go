package control

import (
	"slices"

	"github.com/settlemq/settle"
)

// This file finds the limits and pauses that apply to messages.

// Match is a limit together with one key that it applies to.
type Match struct {
	Limit Limit
	// Usage names the key, and has its current use.
	Usage Usage
	// Messages is how many of the given messages have the key.
	Messages int
}

// Matches returns the limits that apply to some messages, including exemptions, once for each key. It does no I/O.
func (q Queue) Matches(messages ...settle.Message) (all []Match) {
	r := newRules(q.Limits)
	var fields []By // r.fields omits those that have only exemptions
	for _, l := range q.Limits {
		fields = append(fields, l.By)
	}
	usage := make(map[scopeKey]Usage)
	for _, u := range slices.Concat(q.Usage, q.otherUsage) {
		usage[scopeKey{u.By, u.Key}] = u
	}
	for _, by := range slices.Compact(fields) {
		position := make(map[string]int) // in all, by key
		for _, m := range messages {
			key := by.keyIn(m)
			l := r.of(scopeKey{by, key})
			if l == (Limit{}) {
				continue
			}
			if _, seen := position[key]; !seen {
				u := usage[scopeKey{by, key[:min(len(key), maxKeyLength)]}]
				u.By = by
				u.Key = key
				position[key] = len(all)
				all = append(all, Match{Limit: l, Usage: u})
			}
			all[position[key]].Messages++
		}
	}
	return all
}

// Applies reports whether a message has the paused value.
func (p KeyPause) Applies(m settle.Message) bool { return p.By.keyIn(m) == p.Key }

// keyIn is like keyOf for a stored message.
func (b By) keyIn(m settle.Message) string {
	return b.keyOf(&settle.Delivery{Key: m.Key, Type: m.Type, Headers: m.Headers})
}
