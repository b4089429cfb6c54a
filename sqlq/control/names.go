package control

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ops/spelling"
)

// This file reads and changes the state of queues by name, and detects mistyped names.

// NameOf returns the control name of a source.
//
// A Pulsar name omits "persistent://" and "public/default/". On SQLite, the schema "main" counts as
// none. A change to an unknown name is stored, and logs a warning with the closest known name.
func NameOf(source settle.Source) string { return source.Place().ControlName() }

// absorb adds the pauses, the limits and their defaults of other. The longer pause and the lower limit apply.
func (q *queueState) absorb(other queueState) {
	if other.Paused {
		q.extendPause(other.Until)
	}
	for _, p := range other.KeyPauses {
		q.extendKeyPause(p)
	}
	for _, l := range other.Limits {
		i, found := q.find(By(l.By), string(l.Key))
		if !found {
			q.Limits = slices.Insert(q.Limits, i, l)
		}
		own := &q.Limits[i]
		own.Concurrency = min(cmp.Or(own.Concurrency, l.Concurrency), cmp.Or(l.Concurrency, own.Concurrency))
		if l.Rate > 0 && (own.Rate == 0 || l.Rate < own.Rate) {
			own.Rate = l.Rate
			own.Burst = l.Burst
		}
	}
	for _, l := range other.Defaults {
		q.adopt(l)
	}
}

// states returns the queues with the given ids, or all queues, sorted by name. Without ids it
// skips invalid rows, which only concern their own queues.
func (c *Control) states(ctx context.Context, ids ...string) (all []queueState, revision int64, err error) {
	snap, err := c.store.read(ctx, queuesParent, ids...)
	if err != nil {
		return nil, 0, err
	}
	return c.statesIn(snap, ids...)
}

// statesIn is like states for the rows of a snapshot.
func (c *Control) statesIn(snap snapshot, ids ...string) (all []queueState, revision int64, err error) {
	wanted := ids
	if len(ids) == 0 {
		wanted = slices.Collect(maps.Keys(snap.rows))
	}
	for _, id := range wanted {
		r, exists := snap.rows[id]
		if !exists {
			continue
		}
		var state queueState
		if invalid := c.store.decodeQueue(snap, id, &state); invalid == nil {
			all = append(all, state)
			revision += r.revision
		} else if len(ids) > 0 {
			return nil, 0, invalid
		}
	}
	slices.SortFunc(all, func(a, b queueState) int { return cmp.Compare(a.Name, b.Name) })
	return all, revision, nil
}

// latestStates returns all queues with every commit, and the snapshot that they are from.
func (c *Control) latestStates(ctx context.Context) (snap snapshot, all []queueState, err error) {
	if snap, _, err = c.store.readLatest(ctx, queuesParent); err == nil {
		all, _, err = c.statesIn(snap)
	}
	return snap, all, err
}

// change applies an operator's edit to a queue's row.
func (c *Control) change(ctx context.Context, queue string, edit func(*queueState) error) error {
	if err := c.migrateBeforeChange(ctx, queue); err != nil {
		return err
	}
	known := false
	err := c.update(ctx, queue, func(q *queueState) error {
		if known = q.Known; !known {
			q.Current = true
		}
		return edit(q)
	})
	if err == nil && !known && plainNames(c.runtime)[queue] == "" {
		all, _, _ := c.states(ctx) // the change is stored even if this fails
		if closest := closestName(all, text(queue)); closest != "" {
			c.warnUnknown(text(queue), closest)
		}
	}
	return err
}

// closestName returns the most similar name of a consumed queue. It is empty if there is none, or if a
// consumed queue has the name itself.
func closestName(all []queueState, name text) string {
	var names, containing []string
	for _, q := range all {
		switch {
		case !q.Known:
		case q.Name == name:
			return ""
		case isPart(name, q.Name):
			containing = append(containing, string(q.Name))
		default:
			names = append(names, string(q.Name))
		}
	}
	if len(containing) > 0 {
		names = containing
	}
	return cmp.Or(spelling.Closest(string(name), names)...)
}

// isPart reports whether part is name without its table, group, topic or subscription.
func isPart(part, name text) bool {
	return strings.Contains(string("/"+name+"/"), string("/"+part+"/"))
}

// warnUnknown logs a name that no consumer uses, once.
func (c *Control) warnUnknown(name text, closest string) {
	if _, logged := c.unknown.LoadOrStore(name, nil); !logged {
		c.logger.Warn("control: no consumer has used this queue name", "queue", string(name), "closest", closest,
			"hint", "unless the queue is new, its pause and limits have no effect; correct the name, and remove the old one with Forget")
	}
}
