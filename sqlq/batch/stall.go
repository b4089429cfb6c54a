package batch

import (
	"cmp"
	"context"
	"database/sql"
	"fmt"
	"time"

	"github.com/settlemq/settle/internal/ops/waiting"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file finds the batches that make no progress. stall_member.go judges their pending members.

const (
	defaultStallAfter = 3 * time.Minute
	maxStalls         = 20  // returned per check
	maxExamined       = 100 // idle batches per check
	examinedMembers   = 3   // per batch

	checkingStalls = "checking for stalled batches" // the operation, in errors
)

// Stall describes a batch that makes no progress.
type Stall struct {
	// ID is the id of the batch.
	ID string `json:"id"`
	// Since is when the batch last made progress, by the database's clock.
	Since time.Time `json:"since"`
	// Text names the batch, the cause and the fix in sentences for a person. The wording may change.
	Text string `json:"text"`
	// Job is the row id of a member that holds up the batch, and Queue is its queue. Both are empty if
	// no member is pending.
	Job   string `json:"job,omitempty"`
	Queue string `json:"queue,omitempty"`
	// Child is the id of the stalled batch below this one that the other fields describe, or empty.
	Child string `json:"child,omitempty"`
	// Err is the last error of that member, or of finishing the batch. It may be empty.
	Err string `json:"error,omitempty"`
	// LeftOpen reports that the batch only waits to be closed, which may be intended.
	LeftOpen bool `json:"left_open,omitempty"`
}

// Stalled returns up to 20 batches that need attention, oldest first. No member of such a batch has
// completed for 3 minutes (see [StallAfter]), and for as long one of these has been true:
//
//   - A member keeps failing, or waits for a retry.
//   - A member is due, but it is paused, or its queue is idle or skips it. The text says what it waits for.
//   - No member is pending, and the batch has stayed open, or has not finished since it was closed.
//
// Members that run, are scheduled, sleep or wait behind a moving backlog do not stall a batch. A stalled
// child is returned without its parent.
//
// Stalled only reads the database, so it needs no running worker. Its work is bounded: it examines the
// 100 oldest idle batches, and a sample of 256 members of each. If one batch cannot be read, it returns
// the error together with the other batches.
func (bs *Batches) Stalled(ctx context.Context) (stalls []Stall, err error) {
	err = bs.runOnPool(ctx, checkingStalls, func(ctx context.Context, s *store) error {
		stalls, _, err = s.stalled(ctx)
		return err
	})
	return stalls, err
}

// Stalled is like [Batches.Stalled] for one batch. It returns nil if the batch is not stalled or does
// not exist. A parent is also stalled if a batch below it is, and then names that in Stall.Child.
func (b *Batch) Stalled(ctx context.Context) (stall *Stall, err error) {
	err = b.bs.runOnPool(ctx, b.doing("checking"), func(ctx context.Context, s *store) error {
		c := s.newStallCheck()
		stalls, err := c.find(ctx, "b.id", b.id)
		if len(stalls) > 0 && stalls[0].ID == b.id {
			stall = &stalls[0]
		} else if err == nil {
			stall, err = c.stalledBelow(ctx, b.id)
		}
		return err
	})
	return stall, err
}

// stallCheck is one search for stalled batches.
type stallCheck struct {
	*store
	now      time.Time                // by the database's clock
	activity map[string]queueActivity // by queue
	reasons  *waiting.Reader          // nil until a member needs it
}

func (s *store) newStallCheck() *stallCheck {
	return &stallCheck{store: s, activity: make(map[string]queueActivity)}
}

// idleBatch is an unfinished batch without a recently completed member.
type idleBatch struct {
	row
	progress  time.Time // the latest that is known
	cutoff    time.Time // anything later is recent
	hasActive bool      // a child is unfinished
}

// advance notes progress, and reports whether the batch has made any recently.
func (b *idleBatch) advance(at time.Time) (recent bool) {
	if at.After(b.progress) {
		b.progress = at
	}
	return b.progress.After(b.cutoff)
}

// stalled checks all batches. It also returns the database's time.
func (s *store) stalled(ctx context.Context) ([]Stall, time.Time, error) {
	c := s.newStallCheck()
	stalls, err := c.find(ctx, "", "")
	return stalls, c.now, err
}

// find checks the batches b that have id in a column, or all if column is empty.
func (c *stallCheck) find(ctx context.Context, column, id string) (stalls []Stall, err error) {
	idle, err := c.idleBatches(ctx, column, id)
	if err != nil {
		return nil, err
	}
	for _, b := range idle {
		stall, failed := c.examine(ctx, b)
		if failed != nil && err == nil { // it must not hide the other batches
			err = fmt.Errorf("batch %q: %w", b.ID, failed)
		}
		if stall == nil {
			continue
		}
		stall.ID = b.ID
		stall.Since = b.progress.UTC()
		stall.Text = fmt.Sprintf("The batch %q makes no progress. %s", cmp.Or(b.Name, b.ID), stall.Text)
		stalls = append(stalls, *stall)
		if len(stalls) == maxStalls {
			break
		}
	}
	return stalls, err
}

// idleBatches returns the oldest idle batches, and sets c.now. It omits those that evidently wait only
// for scheduled members or for children, so that any number of these cannot hide a stalled one. A batch
// of child jobs never stalls, so its members are not read.
func (c *stallCheck) idleBatches(ctx context.Context, column, id string) (idle []*idleBatch, err error) {
	hasActive := c.hasActiveChild()
	suspect := fmt.Sprintf("(%s > 1 OR %s <= %s)", c.column(schema.RoleAttempt), c.due(), c.side.Clock())
	where := fmt.Sprintf("%s AND CASE WHEN %s THEN 0 WHEN %s THEN 1 WHEN %s THEN 1 WHEN %s OR %s THEN 0 ELSE 1 END = 1",
		in("b.state", Open, Closed, Cancelling), schema.HoldsChildren, c.hasMany(), exists(c.pendingIf("b.id", suspect, "DESC")), exists(c.pending("b.id")), hasActive)
	if column != "" {
		where += " AND " + column + " = :id"
	}
	text := fmt.Sprintf("SELECT %s, %s, %s, %s FROM %s AS b WHERE %s ORDER BY b.created_at", rowFields, c.side.Clock(), c.lastCompleted(), hasActive, c.batches, where)
	err = c.query(ctx, c.db.DB, text, schema.Args{"id": id}, func(rows driver.Rows) (err error) {
		var b idleBatch
		var now, completed sql.NullInt64
		b.row, err = scanRow(rows, &now, &completed, &b.hasActive)
		c.now = time.UnixMicro(now.Int64)
		b.progress = b.Created
		b.cutoff = c.now.Add(-cmp.Or(b.notes.StallAfter, defaultStallAfter))
		recent := b.advance(time.UnixMicro(completed.Int64))
		if !recent && b.notes.StallAfter >= 0 && len(idle) < maxExamined {
			idle = append(idle, &b)
		}
		return err
	})
	return idle, err
}

// lastCompleted returns the expression for when a member of the batch b last completed. It reads one
// entry of the index of batches.
func (c *stallCheck) lastCompleted() string {
	processed := c.column(schema.RoleProcessedAt)
	from := c.members("", "b.id")
	if c.postgres() { // the others sort NULL lowest, and MySQL would apply this condition row by row
		from += " AND " + processed + " IS NOT NULL"
	}
	micros := c.db.Dialect.Out(schema.RoleRetryAfter, c.layout.Column(schema.RoleProcessedAt), processed)
	return fmt.Sprintf("(SELECT %s FROM %s ORDER BY %s DESC, %s DESC LIMIT 1)", micros, from, c.column(schema.RoleBatch), processed)
}

// examine returns the cause and the evidence if an idle batch is stalled, or nil.
func (c *stallCheck) examine(ctx context.Context, b *idleBatch) (*Stall, error) {
	var v survey
	var err error
	v.pending, err = c.pendingAmong(ctx, c.byIndex(c.unprocessed("", ":id"), "ASC"), schema.Args{"id": b.ID})
	if err == nil && len(v.pending) == 0 {
		v, _, err = c.findPending(ctx, c.examined, surveyKey{b.ID, b.State})
	}
	switch {
	case err != nil:
		return nil, err
	case len(v.pending) > 0:
		return c.examineMembers(ctx, b, v.pending[:min(len(v.pending), examinedMembers)])
	case b.hasActive, b.advance(v.lastDead):
		return nil, nil
	}
	if active, err := c.isActive(ctx, b); active || err != nil {
		return nil, err
	}
	switch {
	case b.State == Open:
		return &Stall{Text: "It is still open, and no member is pending. Close it if it is complete, or cancel it.", LeftOpen: true}, nil
	case b.notes.Failure != "":
		return &Stall{Text: "No member is pending, but finishing it or enqueuing its completion jobs fails.", Err: b.notes.Failure}, nil
	}
	return &Stall{Text: "No member is pending, but it has not finished. Check that a process runs the batch service, " +
		"rt.Add(batches), and that no transaction that added members is still open."}, nil
}

// isActive looks for the progress that the job table does not show: a member that was added and has
// been deleted, a change of the batch's state, a member in a dead-letter table, and a finished child.
func (c *stallCheck) isActive(ctx context.Context, b *idleBatch) (bool, error) {
	lastDead, err := c.lastInDeadTable(ctx, b)
	if err != nil {
		return false, err
	}
	var part sql.NullString
	_, err = c.queryRow(ctx, c.db.DB, fmt.Sprintf("SELECT max(part_key) FROM %s WHERE batch_id = :id", c.parts), schema.Args{"id": b.ID}, &part)
	if err != nil {
		return false, err
	}
	var added int64
	_, _ = fmt.Sscanf(part.String, "%16x", &added) // a key starts with its time, except that of the guard
	if b.advance(time.UnixMicro(added)) || b.advance(lastDead) {
		return true, nil
	}

	var child Status
	var finished int64
	var stored string
	text := "SELECT id, state, COALESCE(finished_at, created_at), completions FROM " + c.batches + " WHERE parent_id = :id ORDER BY 3 DESC LIMIT 1"
	found, err := c.queryRow(ctx, c.db.DB, text, schema.Args{"id": b.ID}, &child.ID, (*string)(&child.State), &finished, &stored)
	if !found || err != nil {
		return false, err
	}
	child.Finished = time.UnixMicro(finished)
	if recent := b.advance(child.Finished); recent || b.State != Open {
		return recent, nil
	}
	return c.awaitsStage(ctx, &child, stored)
}

// lastInDeadTable returns when a member of b last moved to its dead-letter table, or zero. It reads all
// of those members, so its result is reused like a survey.
func (c *stallCheck) lastInDeadTable(ctx context.Context, b *idleBatch) (time.Time, error) {
	key := surveyKey{id: b.ID} // the surveys of the job table have a state
	v := c.examined.get(key)
	if b.deadTable == "" || time.Now().Before(v.expires) {
		return v.lastDead, nil
	}
	var last sql.NullInt64
	var total int64
	text := fmt.Sprintf("SELECT max(%s), count(*) FROM %s", c.due(), c.unprocessed(b.deadTable, ":id"))
	if _, err := c.queryRow(ctx, c.db.DB, text, schema.Args{"id": b.ID}, &last, &total); err != nil {
		return time.Time{}, err
	}
	v = deadSurvey(last.Int64, total)
	c.examined.put(key, v)
	return v.lastDead, nil
}

// awaitsStage reports whether a completion job of a child is still waiting for its first attempt or
// running it. That job may add the next stage to the open parent. It is found by its due time.
func (c *stallCheck) awaitsStage(ctx context.Context, child *Status, stored string) (bool, error) {
	l := c.layout
	jobs, err := completionsFor(stored, child.State)
	if err != nil || !l.Has(schema.RoleRetryAfter) || !l.Has(schema.RoleHeaders) {
		return false, err
	}
	due := l.Column(schema.RoleRetryAfter)
	where := fmt.Sprintf("%s AND %s BETWEEN %s AND %s AND %s LIKE :status", l.Mine("t"),
		c.column(schema.RoleRetryAfter), c.db.Dialect.Later(due, ":from"), c.db.Dialect.Later(due, ":to"),
		c.db.Dialect.Header(l.Column(schema.RoleHeaders), c.column(schema.RoleHeaders), header))
	if l.Has(schema.RolePriority) {
		where += fmt.Sprintf(" AND %s = %s", c.column(schema.RolePriority), l.In(schema.RolePriority, ":level"))
	}
	for _, job := range jobs {
		job = *cmp.Or(job.Prepared, &job)
		delay := child.Finished.Add(job.Delay).Sub(c.now)
		found, err := c.queryRow(ctx, c.db.DB, fmt.Sprintf("SELECT 1 FROM %s AS t WHERE %s LIMIT 1", l.Ref(), where), schema.Args{
			"group": job.To, "level": int64(job.Priority), "status": "%" + child.ID + "%",
			"from": (delay - callTimeout).Microseconds(), "to": (delay + callTimeout).Microseconds(),
		}, new(int))
		if found || err != nil {
			return found, err
		}
	}
	return false, nil
}
