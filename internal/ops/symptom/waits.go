package symptom

import (
	"context"
	"fmt"
	"time"
)

// This file finds a queue whose workers are all blocked in job.Wait for jobs of that queue.

// NoteWait records that the handler call with the given [Call].Token waits for a job of its own queue, until end is
// called. It does nothing outside a runtime.
func NoteWait(ctx context.Context, token any) (end func()) {
	b := NewReporter(ctx).board
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.waits == nil {
		b.waits = make(map[any]int)
	}
	b.waits[token]++
	return func() {
		b.mu.Lock()
		defer b.mu.Unlock()
		if b.waits[token]--; b.waits[token] == 0 {
			delete(b.waits, token)
		}
	}
}

// IsWaiting reports whether a handler call is between [NoteWait] and its end.
func (b *Board) IsWaiting(token any) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.waits[token] > 0
}

// checkWaits returns a finding if the last two checks saw every worker in the same waiting call. It does not wait for
// After, because the handlers' timeout usually comes first. The finding is only a warning, since another process may
// run the awaited jobs. It runs after checkHandlers. The caller holds mu.
func (q *Queue) checkWaits(s *State, now time.Time) []Finding {
	if len(s.Calls) == 0 || len(s.Calls) < s.Workers || q.anyRun(func(r run) bool { return !r.keepsWaiting }) {
		return nil
	}
	latest := q.running[s.Calls[0].Token]
	for _, r := range q.running {
		if r.since.After(latest.since) {
			latest = r
		}
	}
	text := fmt.Sprintf("Every worker has been in job.Wait for a job of its own queue for %v, so this process cannot run those jobs. "+
		"Use Call or Map, which wait for child jobs without a worker.", Elapsed(latest.since, now))
	return []Finding{{Kind: Stalled, Severity: Warning, Name: q.typeOf(latest.Type).name, MessageID: latest.ID, Since: latest.since, Text: text}}
}
