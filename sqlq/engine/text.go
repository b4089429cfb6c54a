package engine

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/settlemq/settle"
)

// SQL returns every statement that Publish and a consumer with these options run. A comment above
// each gives its name and its parameters in placeholder order. SQL reads the table's columns.
func (q *Queue) SQL(ctx context.Context, o settle.Options) (string, error) {
	if q.invalid != nil {
		return "", q.invalid
	}
	r := settle.Registration{MaxAttempts: o.MaxAttempts, DeadLetter: o.DeadLetter, Batch: max(1, o.BatchSize)}
	if err := q.checkCap(r); err != nil {
		return "", err
	}
	l, err := q.layout(ctx, r)
	if err != nil {
		return "", err
	}
	t, err := build(l, formOf(l.Form, l.d, false), r.Batch, q.name)
	if err != nil {
		return "", err
	}
	in, err := q.prepare(ctx, q.db.DB)
	if err != nil {
		return "", err
	}
	var out listing
	out.add("publish", in.plain[0][0])
	out.add("publish with an id", in.plain[1][0])
	out.add("publish what expires", in.plain[0][1])
	once, err := in.layout.once()
	if err != nil {
		return "", err
	}
	if once != nil {
		out.add("publish with a key", once.waiting[0]...)
		out.add("publish with a key for a time", once.timed[0]...)
	}
	out.addAll(t, r.DeadLetter != "")
	for _, name := range slices.Sorted(maps.Keys(l.Events)) {
		fmt.Fprintf(&out, "-- event %s\n%s;\n\n", name, strings.Join(l.Events[name], ";\n"))
	}
	return out.String(), nil
}

// listing is the text of statements, one after the other.
type listing struct{ strings.Builder }

func (l *listing) add(name string, all ...*statement) {
	for _, s := range all {
		if s == nil {
			continue
		}
		fmt.Fprintf(l, "-- %s", name)
		for _, p := range s.params {
			fmt.Fprintf(l, " :%s", paramNames[p])
		}
		fmt.Fprintf(l, "\n%s;\n\n", s.sql)
	}
}

// addAll adds those of a session.
func (l *listing) addAll(t *texts, deadLetters bool) {
	l.add("due", t.due)
	l.add("due in which groups", t.stirring)
	l.add("guard", t.guard)
	l.add("claim", t.claim)
	l.add("claim of a full batch", t.claimFull)
	l.add("claim of one", t.single)
	l.add("mark of one", t.writeSingle)
	l.add("claim again", t.second)
	l.add("mark", t.claimWrite)
	l.add("unguard", t.unguard)
	l.add("candidates", t.candidates, t.tryLocks)
	l.add("locks", t.heldLocks)
	l.add("take", t.claimOne, t.claimMany)
	if len(t.unlocks) > 0 {
		fmt.Fprintf(l, "-- unlock :lock\n%s;\n\n", t.unlocks[0])
	}
	l.add("lock again", t.relock)
	l.add("count", t.count)
	l.add("renew", t.renew)
	l.add("renew many", t.renewMany)
	l.add("holding", t.lockFree, t.lockFreeToRenew)
	for e := range eventCount {
		if e == eventDeadLetter && !deadLetters {
			continue
		}
		l.add(strings.ToLower(eventNames[e]), t.events[e]...)
		l.add(strings.ToLower(eventNames[e])+" many", t.many[e])
	}
	l.add("put off", t.putOff...)
	l.add("set aside", t.setAside)
	l.add("expired keys", t.expire)
	l.add("confirm", t.confirm)
	l.add("before an event", t.keep)
	l.add("committed", t.committed)
}
