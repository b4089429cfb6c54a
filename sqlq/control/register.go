package control

import (
	"context"
	"encoding/json"
	"maps"
	"slices"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/hook"
	"github.com/settlemq/settle/internal/util/outage"
	"github.com/settlemq/settle/sqlq/internal/admission"
	"github.com/settlemq/settle/sqlq/internal/database"
)

// This file records that a runtime consumes a queue. Queues that start together share three statements: a read,
// the insert of the new rows, and another read. A queue whose row is not as it should be then writes it alone.

// registration is one queue's part of that. The fields after member are set by [Control.registerTogether].
type registration struct {
	member hook.GateMember[*settle.Delivery]
	former []text
	isNew  bool
	snap   snapshot     // of all queues, after the insert
	all    []queueState // in snap
}

var insertTask = outage.Task{Name: "recording several queues together", Effect: "each queue is recorded separately", Once: true}

// register records the member's queue. It returns the queue's former names, and a snapshot with the queue's
// row and the row plainID. The write may fail if the queue is already known, so that a consumer with read
// access obeys its pause.
func (c *Control) register(ctx context.Context, m hook.GateMember[*settle.Delivery], plainID string) (former []text, _ snapshot, err error) {
	r := &registration{member: m}
	work := database.SharedWork(ctx, c.store.DB, admission.Call{Class: admission.Start, Table: c.store.Name}, maxIDs, c.registerTogether)
	if c.store.DB.SessionsVary {
		call, leave := work.Enter(ctx)
		err = c.registerTogether(call, []*registration{r})
		leave()
	} else {
		err = c.joining.Do(ctx, struct{}{}, r, work)
	}
	if err != nil {
		return nil, snapshot{}, err
	}
	encoded, err := c.registered(r)
	if err == nil && (len(r.former) > 0 || encoded != r.snap.rows[digest(m.Queue)].state) {
		err = c.registerAlone(ctx, r, plainID)
	}
	for _, q := range r.all {
		if !q.Known && !q.Pending && q.Name != text(m.Queue) && isPart(q.Name, text(m.Queue)) {
			c.warnUnknown(q.Name, m.Queue)
		}
	}
	return r.former, r.snap, err
}

// registerTogether inserts the rows of the new queues, and sets the fields of each registration.
func (c *Control) registerTogether(ctx context.Context, batch []*registration) error {
	ctx = hook.SQLOnce(ctx)
	var warnings []error
	if !c.checked.Load() {
		warnings = c.store.PoolWarnings(ctx)
	}
	if err := c.readAll(ctx, batch); err != nil {
		return err
	}
	if !c.checked.Swap(true) {
		for _, w := range warnings {
			c.logger.Warn("control: guarantee weakened", "error", w)
		}
	}
	c.recordUses(ctx, batch)
	missing := make(map[string][]any)
	for _, r := range batch {
		r.findFormerNames()
		id := digest(r.member.Queue)
		if encoded, err := c.registered(r); err == nil && r.snap.rows[id].revision == 0 {
			missing[id] = []any{queuesParent, id, newRevision(), int64(0), encoded}
		}
	}
	if len(missing) < 2 {
		return nil
	}
	var rows [][]any
	for _, id := range slices.Sorted(maps.Keys(missing)) {
		rows = append(rows, missing[id])
	}
	ref, err := c.store.ref(ctx)
	if err == nil {
		err = c.store.InsertMissing(ctx, ref, columns, 2, rows)
	}
	if err == nil || c.store.DB.Answered(err) { // each new queue reports any other error of its own write
		c.insertCheck.Record(ctx, c.logger, insertTask, err)
	}
	return c.readAll(ctx, batch)
}

// readAll gives each registration the current rows.
func (c *Control) readAll(ctx context.Context, batch []*registration) error {
	snap, all, err := c.latestStates(ctx)
	for _, r := range batch {
		r.snap = snap
		r.all = all
	}
	return err
}

// findFormerNames sets isNew and former. Other spellings matter only if the spelling has just changed.
// Otherwise their rows are obsolete.
func (r *registration) findFormerNames() {
	m := &r.member
	r.isNew = !slices.ContainsFunc(r.all, func(q queueState) bool { return q.Known && (q.Name == text(m.Queue) || q.Name == text(m.Former)) })
	own := queueState{Name: text(m.Queue)}
	names := []text{text(m.Former)}
	for _, q := range r.all {
		if q.Name == own.Name {
			own = q
		} else if r.isNew && m.IsSpelling != nil && m.IsSpelling(string(q.Name)) {
			names = append(names, q.Name)
		}
	}
	own.assumeFormer(slices.DeleteFunc(names, func(name text) bool { return r.snap.rows[digest(string(name))].revision == 0 }))
	r.former = own.Former
}

// mark records in q that a runtime consumes the queue. It lists the former names for [Control.migrate], unless
// none has a row to copy.
func (c *Control) mark(r *registration, q *queueState) error {
	q.assumeFormer(r.former)
	q.Known = true
	q.Current = true
	q.Pending = false
	if r.needsMigration(q.Former) {
		return nil
	}
	return c.copyFormer(r.snap, q)
}

// needsMigration reports whether one of the names has a former row.
func (r *registration) needsMigration(names []text) bool {
	return slices.ContainsFunc(names, func(name text) bool { return hasFormerRow(r.snap, r.all, name) })
}

// registered returns the document that the queue's row in the snapshot should have.
func (c *Control) registered(r *registration) (string, error) {
	id := digest(r.member.Queue)
	state := queueState{Name: text(r.member.Queue)}
	if err := c.store.decode(id, r.snap.rows[id], &state); err != nil {
		return "", err
	}
	if err := c.mark(r, &state); err != nil {
		return "", err
	}
	document, err := json.Marshal(state)
	return string(document), err
}

// registerAlone writes the queue's row, migrates its former rows, and reads that row and the row plainID again.
func (c *Control) registerAlone(ctx context.Context, r *registration, plainID string) (err error) {
	ctx, end := database.Admit(ctx, c.store.DB, admission.Start, c.store.Name, 0)
	defer end()
	name := text(r.member.Queue)
	if slices.ContainsFunc(r.all, func(q queueState) bool { return q.Name == name && q.isFormer(r.all) }) {
		err = c.migrate(ctx, name, true) // others can no longer copy the row once it is Current
	}
	if err == nil {
		err = c.update(ctx, r.member.Queue, func(q *queueState) error { return c.mark(r, q) })
	}
	if err == nil && r.needsMigration(r.former) {
		err = c.migrate(ctx, name, true)
	}
	if err != nil && r.isNew {
		return err
	}
	writeErr := err
	if r.snap, _, err = c.store.readLatest(ctx, queuesParent, digest(r.member.Queue), plainID); err != nil {
		return err
	}
	if writeErr != nil {
		c.logger.Warn("control: recording the queue's name failed", "queue", r.member.Queue, "error", writeErr,
			"hint", "pauses apply, but limits and worker reports need write access to the control table")
	}
	return nil
}
