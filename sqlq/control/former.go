package control

import (
	"context"
	"slices"
)

// This file migrates a pause and limits that are stored under a former name, such as "jobs/emails" for
// "billing:jobs/emails". Release 6133a07 stored them without the schema, or with the topics as spelled.
// Up to release 23184211, a queue's row lists that name in Former, and the queue obeys both rows.
//
// The first registration or change that concerns a former row copies it to each queue that lists it, and
// then deletes it. The write that copies also ends the listing, so a queue gets one copy. Until then,
// readers add the former row themselves, because a consumer may have no write access. A row that is
// Current belongs to another queue, and is neither copied nor deleted.

// ids returns the ids of the queue's own row and of the rows of its former names.
func (q *queueState) ids() []string {
	all := []string{digest(string(q.Name))}
	for _, name := range q.Former {
		all = append(all, digest(string(name)))
	}
	return all
}

// assumeFormer adds names to q.Former, unless a registration has already recorded or copied them.
func (q *queueState) assumeFormer(names []text) {
	if !q.Known || !q.Current {
		all := slices.DeleteFunc(slices.Concat(q.Former, names), func(name text) bool { return name == "" || name == q.Name })
		slices.Sort(all)
		q.Former = slices.Compact(all)
	}
}

// isFormer reports whether q is not Current, and a queue in all lists its name.
func (q *queueState) isFormer(all []queueState) bool {
	return !q.Current && slices.ContainsFunc(all, func(other queueState) bool { return slices.Contains(other.Former, q.Name) })
}

// inherit adds the former rows in snap to q, and returns the sum of their revisions.
func (c *Control) inherit(snap snapshot, q *queueState) (revision int64, err error) {
	if len(q.Former) == 0 {
		return 0, nil
	}
	formers, revision, err := c.statesIn(snap, q.ids()[1:]...)
	for _, former := range formers {
		if !former.Current {
			former.Paused = former.Paused && revision != q.Resumed
			q.absorb(former)
		}
	}
	return revision, err
}

// effective returns the state in the row id together with its former rows, and the sum of all their
// revisions. assumed has the names of a queue that is not registered.
func (c *Control) effective(ctx context.Context, snap snapshot, id string, assumed queueState) (q queueState, revision int64, err error) {
	q.Name = assumed.Name
	if err := c.store.decode(id, snap.rows[id], &q); err != nil {
		return q, 0, err
	}
	q.assumeFormer(assumed.Former)
	if len(q.Former) > 0 && !snap.whole {
		// The own row is read again, or a migration between the two reads would hide the pause.
		if snap, err = c.store.read(ctx, queuesParent, q.ids()...); err != nil {
			return q, 0, err
		}
		snap.whole = true
		return c.effective(ctx, snap, id, assumed)
	}
	revision, err = c.inherit(snap, &q)
	return q, revision + snap.rows[id].revision, err
}

// copyFormer is the edit that copies the former rows in snap to q.
func (c *Control) copyFormer(snap snapshot, q *queueState) (err error) {
	if len(q.Former) > 0 {
		q.Resumed, err = c.inherit(snap, q) // a running process of 23184211 ignores the copied pause too
		q.Former = nil
	}
	return err
}

// migrate copies the rows of names to the queues that list them. It then deletes those rows, except
// that of keep. snap and all have every queue.
func (c *Control) migrate(ctx context.Context, snap snapshot, all []queueState, names []text, keep text) error {
	var deletions []*change
	for _, name := range names {
		id := digest(string(name))
		if snap.rows[id].revision == 0 || slices.ContainsFunc(all, func(q queueState) bool { return q.Name == name && q.Current }) {
			continue
		}
		for _, q := range all {
			if slices.Contains(q.Former, name) {
				if err := c.update(ctx, string(q.Name), func(q *queueState) error { return c.copyFormer(snap, q) }); err != nil {
					return err
				}
			}
		}
		if name != keep {
			deletions = append(deletions, &change{parent: queuesParent, id: id, from: snap.rows[id].revision})
		}
	}
	if len(deletions) == 0 {
		return nil
	}
	return c.store.swap(ctx, deletions)
}

// migrateBeforeChange makes sure that a change to a row affects only the queue of that name, and that
// no former row overrides it.
func (c *Control) migrateBeforeChange(ctx context.Context, queue string) error {
	own, _, err := c.states(ctx, digest(queue))
	if err != nil || len(own) == 0 || own[0].Current && len(own[0].Former) == 0 {
		return err
	}
	snap, all, err := c.latestStates(ctx)
	if err != nil {
		return err
	}
	names := own[0].Former
	if own[0].isFormer(all) {
		names = append(names, own[0].Name)
	}
	return c.migrate(ctx, snap, all, names, "")
}
