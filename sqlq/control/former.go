package control

import (
	"context"
	"encoding/json"
	"errors"
	"slices"
)

// This file migrates a pause and limits that are stored under a former name, such as "jobs/emails" for
// "billing:jobs/emails". A former name has no schema, or has the topics as spelled. A queue's stored row
// may list that name in Former, and the queue then obeys both rows.
//
// The first registration or change that concerns a former row copies it to each queue that lists it, ends
// those listings and deletes it. That is one transaction, which starts again if any of the rows has changed.
// Until then, readers add the former row themselves, because a consumer may have no write access. A row that
// is Current belongs to another queue, and is neither copied nor deleted.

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
	if err := c.store.decodeQueue(snap, id, &q); err != nil {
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
		_, err = c.inherit(snap, q)
		q.Former = nil
	}
	return err
}

// hasFormerRow reports whether name has a row in snap that is not Current. all has the valid rows of snap.
func hasFormerRow(snap snapshot, all []queueState, name text) bool {
	return snap.rows[digest(string(name))].revision != 0 && !slices.ContainsFunc(all, func(q queueState) bool { return q.Name == name && q.Current })
}

// migrate copies the former rows of a queue to all queues that list them, and deletes those rows. If the queue's
// own row is a former row, it is one of them. With keep, that row becomes Current instead of being deleted.
func (c *Control) migrate(ctx context.Context, queue text, keep bool) error {
	for range maxConflicts {
		changes, err := c.planMigration(ctx, queue, keep)
		if err != nil || len(changes) == 0 {
			return err
		}
		if err := c.store.swapAll(ctx, changes); !errors.Is(err, errChanged) {
			c.poller.wake()
			return err
		}
	}
	return c.writesDiscarded()
}

// planMigration reads all queues, and returns the changes that migrate must make.
func (c *Control) planMigration(ctx context.Context, queue text, keep bool) (changes []*change, _ error) {
	snap, all, err := c.latestStates(ctx)
	i := slices.IndexFunc(all, func(q queueState) bool { return q.Name == queue })
	if err != nil || i < 0 {
		return nil, err
	}
	own := all[i]
	moves := func(name text) bool {
		return name == queue && own.isFormer(all) || slices.Contains(own.Former, name) && hasFormerRow(snap, all, name)
	}
	for _, q := range all {
		id := digest(string(q.Name))
		next := &change{parent: queuesParent, id: id, from: snap.rows[id].revision}
		switch {
		case moves(q.Name) && keep && q.Name == queue:
			q.Current = true
		case moves(q.Name):
			changes = append(changes, next) // without a state, it deletes the row
			continue
		case slices.ContainsFunc(q.Former, moves):
			if err := c.copyFormer(snap, &q); err != nil {
				return nil, err
			}
		default:
			continue
		}
		document, err := json.Marshal(q)
		if err != nil {
			return nil, err
		}
		next.state = string(document)
		changes = append(changes, next)
	}
	return changes, nil
}

// migrateBeforeChange makes sure that a change to a row affects only the queue of that name, and that
// no former row overrides it.
func (c *Control) migrateBeforeChange(ctx context.Context, queue string) error {
	own, _, err := c.states(ctx, digest(queue))
	if err != nil || len(own) == 0 || own[0].Current && len(own[0].Former) == 0 {
		return err
	}
	return c.migrate(ctx, text(queue), false)
}
