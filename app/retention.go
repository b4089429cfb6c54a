package app

import (
	"slices"
	"strings"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/symptom"
)

// warnOfMissingRetention warns once of a queue of the app's table that is consumed without [App.Queue].
// Config.KeepCompleted and KeepDead do not apply to such a queue.
func (a *App[Q]) warnOfMissingRetention(sub *settle.Subscription) {
	if limit(0, a.keep.completed) == 0 && limit(0, a.keep.dead) == 0 {
		return
	}
	place := sub.Status().Place
	name, inTable := strings.CutPrefix(place.Queue, a.table.Name+"/")
	if !inTable {
		return
	}
	q := a.EnqueueOnly(name)
	a.queuesMu.Lock()
	_, added := a.queues[name]
	a.queuesMu.Unlock()
	isRetention := func(s settle.Status) bool { return s.Source == symptom.RetentionName(q.Name()) }
	if added || q.Place() != place || slices.ContainsFunc(a.Runtime.Services(), isRetention) {
		return
	}
	if _, warned := a.unretained.LoadOrStore(name, true); !warned {
		a.logger().Warn("finished jobs are kept indefinitely", "source", q.Name(),
			"hint", "KeepCompleted and KeepDead apply only to Queue and QueueTx; call Queue, with Router.Untyped for messages without a type, or add the queue's Retention to the runtime")
	}
}
