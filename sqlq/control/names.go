package control

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/spelling"
)

// This file connects a queue to its former names, and detects mistyped names.
//
// Release 6133a07 stored the tables of all schemas under one name, and a Pulsar subscription under
// each spelling of its topics. A queue obeys the rows of these names in addition to its own. If no
// other queue has them, changes are written there, so that processes of both releases see them.

// NameOf returns the control name of a source.
//
// A Pulsar name omits "persistent://" and "public/default/". On SQLite, the schema "main" counts as
// none. A change to an unknown name is stored, and logs a warning with the closest known name.
func NameOf(source settle.Source) string { return source.Place().ControlName() }

// ids returns the ids of the queue's own row and of the rows of its former names.
func (q *queueState) ids() []string {
	all := []string{digest(string(q.Name))}
	for _, name := range q.Former {
		all = append(all, digest(string(name)))
	}
	return all
}

// addFormer adds names to q.Former, which stays sorted.
func (q *queueState) addFormer(names ...text) {
	all := slices.DeleteFunc(slices.Concat(q.Former, names), func(name text) bool { return name == "" || name == q.Name })
	slices.Sort(all)
	q.Former = slices.Compact(all)
}

// obeys reports whether name is a former name of q.
func (q *queueState) obeys(name text) bool { return slices.Contains(q.Former, name) }

// shares reports whether other is another queue, and one name applies to both.
func (q *queueState) shares(other queueState) bool {
	return other.Name != q.Name && (other.Current && q.obeys(other.Name) || other.obeys(q.Name) || slices.ContainsFunc(other.Former, q.obeys))
}

// absorb adds the pause and the limits of other. The longer pause and the lower limit apply.
func (q *queueState) absorb(other queueState) {
	if other.Paused && !q.Paused {
		q.Paused = true
		q.Until = other.Until
	} else if other.Paused && q.Until != 0 && (other.Until == 0 || other.Until > q.Until) {
		q.Until = other.Until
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
		if invalid := c.store.decode(id, r, &state); invalid == nil {
			all = append(all, state)
			revision += r.revision
		} else if len(ids) > 0 {
			return nil, 0, invalid
		}
	}
	slices.SortFunc(all, func(a, b queueState) int { return cmp.Compare(a.Name, b.Name) })
	return all, revision, nil
}

// inherit adds the state of q's former names to q, and returns the sum of their revisions. usageID
// is the parent of q's usage rows: a former name with limits is counted together with the processes
// of the older release. snap is used if it has all queues.
func (c *Control) inherit(ctx context.Context, snap snapshot, q *queueState) (usageID string, revision int64, err error) {
	ids := q.ids()
	if len(ids) == 1 {
		return ids[0], 0, nil
	}
	if !snap.whole {
		if snap, err = c.store.read(ctx, queuesParent, ids[1:]...); err != nil {
			return "", 0, err
		}
	}
	formers, revision, err := c.statesIn(snap, ids[1:]...)
	for _, former := range formers {
		if len(former.Limits) > 0 {
			usageID = cmp.Or(usageID, digest(string(former.Name)))
		}
		former.Paused = former.Paused && revision != q.Resumed
		q.absorb(former)
	}
	return cmp.Or(usageID, ids[0]), revision, err
}

var errHasFormer = errors.New("control: the queue has former names")

// change applies an operator's edit to the rows that hold a queue's state.
func (c *Control) change(ctx context.Context, queue string, edit func(*queueState) error) error {
	var own queueState
	err := c.update(ctx, queue, func(q *queueState) error {
		own = *q
		if len(q.Former) > 0 {
			return errHasFormer
		}
		return edit(q)
	})
	if err == nil && !own.Known && plainNames(c.runtime)[queue] == "" {
		all, _, _ := c.states(ctx) // the change is stored even if this fails
		if _, closest := lookUp(all, own.Name); closest != "" {
			c.warnUnknown(own.Name, closest)
		}
	}
	if !errors.Is(err, errHasFormer) {
		return err
	}
	all, _, err := c.states(ctx)
	formers, revision, failed := c.states(ctx, own.ids()[1:]...)
	if err = cmp.Or(err, failed); err != nil {
		return err
	}
	if len(formers) == 0 || slices.ContainsFunc(all, own.shares) {
		err = c.update(ctx, queue, func(q *queueState) error {
			q.formerRevision = revision
			return edit(q)
		})
		if len(formers) > 0 && errors.Is(err, ErrNoLimit) {
			err = fmt.Errorf("%w; if it belongs to the former name %q, which other queues share, remove it there", err, formers[0].Name)
		}
		return err
	}
	applied := false
	for _, former := range formers {
		err = c.update(ctx, string(former.Name), func(q *queueState) error {
			q.absorb(own)
			return edit(q)
		})
		applied = applied || err == nil
		if err != nil && !errors.Is(err, ErrNoLimit) {
			return err
		}
	}
	if !applied {
		return err
	}
	return c.update(ctx, queue, func(q *queueState) error {
		q.Paused = false
		q.Until = 0
		q.Limits = nil
		return nil
	})
}

// lookUp reports whether a consumed queue has name as its own or former name. If none has, closest
// is the most similar name of a consumed queue, if there is any.
func lookUp(all []queueState, name text) (known bool, closest string) {
	var names, containing []string
	for _, q := range all {
		switch {
		case !q.Known:
		case q.Name == name || q.obeys(name):
			return true, ""
		case isPart(name, q.Name):
			containing = append(containing, string(q.Name))
		default:
			names = append(names, string(q.Name))
		}
	}
	if len(containing) > 0 {
		names = containing
	}
	return false, cmp.Or(spelling.Closest(string(name), names)...)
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
