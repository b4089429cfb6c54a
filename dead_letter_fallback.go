package settle

// This file has the two cases of a subscription without Options.DeadLetter: its source creates a
// dead-letter queue at first use, or the program has chosen NoDeadLetter.

// FallbackDeadLetterSource is a [Source] that may create a dead-letter queue when it first needs one.
type FallbackDeadLetterSource interface {
	Source
	// FallbackDeadLetter returns the name of that queue, or "" if the source may not create it. It does
	// no I/O. Unlike a default for Options.DeadLetter, it changes nothing about the consumed queue.
	FallbackDeadLetter() string
}

// offerFallback passes the source's fallback to a session that has no other destination for dead letters.
func (sub *Subscription) offerFallback(reg *Registration) {
	source, ok := sub.source.(FallbackDeadLetterSource)
	if !ok || reg.DeadLetter != "" || reg.NoDeadLetter {
		return
	}
	name := source.FallbackDeadLetter()
	if name == "" {
		return
	}
	reg.FallbackDeadLetter = name
	reg.FallbackExists = func() {
		sub.mu.Lock()
		defer sub.mu.Unlock()
		sub.options.DeadLetter = name
	}
}

// discards reports whether the verdict of d is a dead letter that nothing keeps.
func (d *Delivery) discards() bool {
	s := d.state.sess
	if d.state.verdict.Action != ActionDeadLetter || !s.sub.reg.NoDeadLetter {
		return false
	}
	return s.traits.ServerDeadLetters == nil || !s.traits.ServerDeadLetters()
}

// countedAction returns the action as which the verdict of d is counted.
func (d *Delivery) countedAction() Action {
	if d.discards() {
		return ActionDrop
	}
	return d.state.verdict.Action
}
