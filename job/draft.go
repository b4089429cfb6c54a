package job

import (
	"sync"
	"time"

	"github.com/settlemq/settle"
)

// draft has the values of options for which a message has no field. They are resolved after the last
// option, so the order of the options does not matter.
type draft struct {
	period  time.Duration // of UniquePer, or zero
	at      time.Time     // of At, or zero
	atDelay time.Duration // the Delay that At has set
}

// drafts maps a *settle.Message to its *draft while applyOptions runs. An [Option] receives only the
// message, and programs also apply options to their own messages, which must get no extra header.
var drafts sync.Map

// draftOf returns the draft of m, or nil outside applyOptions.
func draftOf(m *settle.Message) *draft {
	stored, _ := drafts.Load(m)
	d, _ := stored.(*draft)
	return d
}

// applyOptions applies the defaults and then the options to m. from is the time from which a delay
// counts when the period of [UniquePer] is chosen.
func applyOptions(m *settle.Message, from time.Time, defaults, options []Option) error {
	if len(defaults)+len(options) == 0 {
		return nil
	}
	d := new(draft)
	drafts.Store(m, d)
	defer drafts.Delete(m)
	for _, all := range [][]Option{defaults, options} {
		for _, apply := range all {
			if err := apply(m); err != nil {
				return err
			}
		}
	}
	if d.period > 0 && m.Unique.Key != "" {
		holdPeriod(&m.Unique, d.due(m, from), d.period)
	}
	return nil
}

// setDelay sets the delay of m. at is the time that the delay was computed from, or zero.
func setDelay(m *settle.Message, delay time.Duration, at time.Time) {
	m.Delay = max(delay, 0)
	if d := draftOf(m); d != nil {
		d.at = at
		d.atDelay = m.Delay
	}
}

// due returns the due time of m. The time of At is exact, also if it has passed.
func (d *draft) due(m *settle.Message, from time.Time) time.Time {
	if !d.at.IsZero() && m.Delay == d.atDelay { // a custom option may have changed the delay
		return d.at
	}
	return from.Add(m.Delay)
}
