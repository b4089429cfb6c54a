package control

import (
	"context"
	"encoding/json"
	"maps"
	"slices"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/gate"
	"github.com/settlemq/settle/internal/outage"
	"github.com/settlemq/settle/sqlq/internal/admission"
	"github.com/settlemq/settle/sqlq/internal/database"
)

// This file records that a runtime consumes a queue. Queues that start together share three statements: a read,
// the insert of the new rows, and another read. A queue whose row is not as it should be then writes it alone.

// registration is one queue's part of that. The fields after member are set by [Control.registerTogether].
type registration struct {
	member gate.Member[*settle.Delivery]
	former []text
	isNew  bool
	snap   snapshot     // of all queues, after the insert
	all    []queueState // in snap
}

var insertTask = outage.Task{Name: "recording several queues together", Effect: "each queue is recorded separately", Once: true}

// register returns the state of the member's queue, and the snapshot that it is from. The write may fail if
// the queue is already known, so that a consumer with read access obeys its pause.
func (c *Control) register(ctx context.Context, m gate.Member[*settle.Delivery]) (own queueState, _ snapshot, err error) {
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
		return own, snapshot{}, err
	}
	own, encoded, err := c.registered(r)
	if err == nil && encoded != r.snap.rows[digest(m.Queue)].state {
		err = c.registerAlone(ctx, r, &own)
	}
	if err == nil {
		c.warnOfNames(r.all, own)
	}
	return own, r.snap, err
}

// registerTogether inserts the rows of the new queues, and sets the fields of each registration.
func (c *Control) registerTogether(ctx context.Context, batch []*registration) error {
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
		if _, encoded, err := c.registered(r); err == nil && r.snap.rows[id].revision == 0 {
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
	return c.readAll(ctx, batch) // of two queues that register concurrently, at least one sees the other
}

// readAll gives each registration the current rows.
func (c *Control) readAll(ctx context.Context, batch []*registration) error {
	snap, _, err := c.store.readLatest(ctx, queuesParent)
	if err != nil {
		return err
	}
	all, _, err := c.statesIn(snap)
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
	r.former = []text{text(m.Former)}
	for _, q := range r.all {
		if r.isNew && m.IsSpelling != nil && m.IsSpelling(string(q.Name)) {
			r.former = append(r.former, q.Name)
		}
	}
}

// mark records in q that a runtime consumes the queue.
func (r *registration) mark(q *queueState) {
	q.addFormer(r.former...)
	q.Known = true
	q.Current = true
	q.Pending = false
}

// registered returns the state that the queue's row in the snapshot should have.
func (c *Control) registered(r *registration) (state queueState, encoded string, err error) {
	id := digest(r.member.Queue)
	state.Name = text(r.member.Queue)
	if err := c.store.decode(id, r.snap.rows[id], &state); err != nil {
		return state, "", err
	}
	r.mark(&state)
	document, err := json.Marshal(state)
	return state, string(document), err
}

// registerAlone writes the queue's row, updates own, and reads all rows again.
func (c *Control) registerAlone(ctx context.Context, r *registration, own *queueState) error {
	ctx, end := database.Admit(ctx, c.store.DB, admission.Start, c.store.Name, 0)
	defer end()
	writeErr := c.update(ctx, r.member.Queue, func(q *queueState) error {
		r.mark(q)
		*own = *q
		return nil
	})
	if writeErr != nil && r.isNew {
		return writeErr
	}
	if err := c.readAll(ctx, []*registration{r}); err != nil {
		return err
	}
	if writeErr != nil {
		c.logger.Warn("control: recording the queue's name failed", "queue", r.member.Queue, "error", writeErr,
			"hint", "pauses apply, but limits and worker reports need write access to the control table")
	}
	return nil
}

// warnOfNames logs a former name that applies to other queues too, and unused names that resemble own's.
func (c *Control) warnOfNames(all []queueState, own queueState) {
	inUse := slices.ContainsFunc(all, func(q queueState) bool { return own.obeys(q.Name) && (q.Current || q.Paused || len(q.Limits) > 0) })
	if i := slices.IndexFunc(all, own.shares); i >= 0 && (inUse || all[i].obeys(own.Name)) {
		c.logger.Warn("control: a former name applies to several queues", "queue", string(own.Name), "other", string(all[i].Name),
			"hint", "move its pause and limits to each queue's own name; if it is the name of a table without Schema, set ControlName on the other table")
	}
	for _, q := range all {
		if !q.Known && !q.Pending && isPart(q.Name, own.Name) && !slices.ContainsFunc(all, func(other queueState) bool { return other.obeys(q.Name) }) {
			c.warnUnknown(q.Name, string(own.Name))
		}
	}
}
