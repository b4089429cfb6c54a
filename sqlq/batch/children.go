package batch

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/workflow"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/internal/admin"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file creates the batches that hold the children of a job; see job.Type.Map. Such a batch is created
// closed, in the transaction that stores it in its parent's steps. children_service.go maintains it.

// WorkflowJob returns the database's side of a running job of the table. limitOf returns the attempt limit of a
// queue if this process consumes it. It is meant for package app.
func WorkflowJob(bs *Batches, o workflow.Origin, limitOf func(queue string) (limit int, known bool)) workflow.Job {
	return &parent{bs: bs, Origin: o, limitOf: limitOf}
}

// parent implements [workflow.Job].
type parent struct {
	bs *Batches
	workflow.Origin
	limitOf func(queue string) (limit int, known bool)
}

// IsOrdered implements [workflow.Job].
func (p *parent) IsOrdered() bool { return p.Table.FIFO }

// Unread implements [workflow.Job].
func (p *parent) Unread(ctx context.Context, names []string, limit int) ([]workflow.Signal, error) {
	return p.bs.admin.UnreadSignals(p.Values.Replace(ctx), p.Origin, names, limit)
}

// Abandon implements [workflow.Job].
func (p *parent) Abandon(ctx context.Context) error {
	return p.bs.admin.AbandonSignals(p.Values.Replace(ctx), p.ID)
}

// Start implements [workflow.Job].
func (p *parent) Start(ctx context.Context, children []settle.Message, prepare workflow.PrepareFunc) error {
	return p.commit(ctx, children[0].Type, prepare, func(ctx context.Context, c *newCall) error {
		msgs := cloneMessages(children)
		for i := range msgs {
			if msgs[i].Priority == workflow.InheritedPriority {
				msgs[i].Priority = int(c.priority.Int64)
			}
		}
		_, err := c.addAdmitted(ctx, c.tx, c.id, schema.NewID(), func(tx engine.Execer) error { return p.publish(ctx, c.store, tx, msgs) })
		if fatal(err) == nil { // the rejection of one child would recur
			err = settle.Permanent(err)
		}
		return err
	})
}

// publish inserts the children of one call, which all have the same To. Publish middleware, such as telemetry, gets
// their queue as the destination. The parent's queue inserts them, so an invalid To is the error of a message.
func (p *parent) publish(ctx context.Context, s *store, tx engine.Execer, children []settle.Message) error {
	to := s.queue("", cmp.Or(children[0].To, p.Table.GroupValue)).Place()
	return s.db.Through(ctx, to, children, func(ctx context.Context, passed []settle.Message) error {
		return s.queue("", p.Table.GroupValue).PublishIn(database.WithoutMiddleware(ctx), tx, passed...)
	})
}

// Renew implements [workflow.Job].
func (p *parent) Renew(ctx context.Context, old string, children []workflow.Child, prepare workflow.PrepareFunc) error {
	return p.commit(ctx, children[0].Message.Type, prepare, func(ctx context.Context, c *newCall) error {
		s, tx, id := c.store, c.tx, c.id
		revived, err := p.revivals(ctx, s, tx, old, children)
		if err != nil {
			return err
		}
		var ids []any
		added := map[string]int64{}
		for _, child := range children {
			row, err := schema.ParseID(s.layout, child.ID)
			if err != nil {
				return err
			}
			ids = append(ids, row)
			if child.Pending || child.Final != "" { // any other may be in a dead-letter queue, which is no queue of the batch
				added[child.Queue]++
			}
		}
		move := fmt.Sprintf("UPDATE %s SET %s = :id WHERE %s", s.layout.Ref(), s.layout.Q(schema.RoleBatch), s.layout.Among(""))
		for part := range slices.Chunk(ids, schema.RowsPerStatement(s.db.Dialect, cancelRows)) {
			if _, err := s.exec(ctx, tx, move, schema.Args{"id": id, "among": s.db.Dialect.List(part)}); err != nil {
				return err
			}
		}
		if err := s.addParts(ctx, tx, id, schema.NewID(), added); err != nil {
			return err
		}
		if _, err := s.deleteBatchesIn(ctx, tx, []string{old}); err != nil {
			return err
		}
		return p.bs.admin.Revive(ctx, tx, revived)
	})
}

// revivals returns how the selected children of a batch run again. It reads them again, because an operator may have
// let one use its only attempt while the parent was running.
func (p *parent) revivals(ctx context.Context, s *store, tx engine.Execer, batch string, children []workflow.Child) (all []admin.Ended, err error) {
	selected := make(map[string]bool)
	for _, child := range children {
		if child.Revive {
			selected[child.ID] = true
		}
	}
	if len(selected) == 0 {
		return nil, nil
	}
	stored, err := p.readChildren(ctx, s, tx, []string{batch})
	for _, child := range stored {
		if selected[child.ID] && child.revival != nil {
			all = append(all, *child.revival)
		}
	}
	return all, err
}

// newCall is a batch of children that an open transaction has created.
type newCall struct {
	*store
	tx       engine.Execer
	id       string
	priority sql.NullInt64 // of the parent
}

// create inserts the batch, reads its parent and sends further writes, in one round trip.
func (c *newCall) create(ctx context.Context, name string, parent int64, further []statement) error {
	l := c.layout
	args := schema.Args{"id": c.id, "job": parent}
	cancelledAncestors := 0
	all := []statement{{c.belowCancelled("c.batch_id = " + c.fieldOf(schema.RoleBatch, ":job")), args, countRows(&cancelledAncestors)}}
	if l.Has(schema.RolePriority) {
		text := fmt.Sprintf("SELECT %s FROM %s AS t WHERE %s = :job", l.Out(schema.RolePriority, "t"), l.Ref(), c.column(schema.RoleID))
		all = append(all, statement{text, args, into(&c.priority)})
	}
	// The queues of the children report their own problems, and a child may wait for days.
	all = append(all, c.creation(c.id, Closed, schema.WakesParent, &definition{name: name, notes: notes{StallAfter: -1}})...)
	all = append(all, statement{text: "INSERT INTO " + c.children + " (batch_id, job_id) VALUES (:id, :job)", args: args})
	if err := c.send(ctx, c.tx, append(all, further...)...); err != nil || cancelledAncestors == 0 {
		return err
	}
	return settle.Permanent(workflow.ErrBelowCancelled)
}

// commit creates a batch of the parent's children in one transaction. fill adds its members.
func (p *parent) commit(ctx context.Context, name string, prepare workflow.PrepareFunc, fill func(context.Context, *newCall) error) error {
	// The connection is that of the queue's own account. Publish middleware still sees the handler's context.
	own := p.Values.Replace(ctx)
	noting, wakeConsumers := p.bs.db.Noting(ctx)
	err := p.bs.run(own, p.bs.db.DB, "starting child jobs", func(s *store) error {
		parent, err := s.checkParent(own, p.ID)
		if err != nil {
			return err
		}
		id := p.bs.newBatch().id
		write, err := prepare(id)
		if err != nil {
			return err
		}
		releases, err := s.releases(own, write.Finals, parent)
		if err != nil {
			return err
		}
		return database.CommitLimited(own, s.db, func(tx engine.Execer) error {
			if err := s.dropFailed(own, tx, write.Finals); err != nil {
				return err
			}
			c := &newCall{store: s, tx: tx, id: id}
			if err := c.create(own, name, parent, releases); err != nil {
				return err
			}
			if err := fill(noting, c); err != nil {
				return err
			}
			return write.Store(own, tx)
		})
	})
	if err == nil {
		p.bs.quiet.noteBatch()
		wakeConsumers()
	}
	return err
}

// checkParent returns the id of a job as the table of children stores it.
func (s *store) checkParent(ctx context.Context, id string) (int64, error) {
	parent, err := strconv.ParseInt(id, 10, 64)
	if err != nil || parent == 0 || s.layout.Column(schema.RoleID).Kind != schema.KindInteger {
		return 0, settle.Permanent(fmt.Errorf("%w: child jobs need a table whose ids are integers", errors.ErrUnsupported))
	}
	return parent, s.checkChildrenTable(ctx)
}

// Children implements [workflow.Job].
func (p *parent) Children(ctx context.Context, batches []string) (map[string][]workflow.Child, error) {
	ctx = p.Values.Replace(ctx)
	primary := database.Primary(p.bs.db)
	finished := make(map[string][]workflow.Child, len(batches))
	for _, id := range batches {
		finished[id] = nil
	}
	err := p.bs.run(ctx, p.bs.db.DB, "reading child jobs", func(s *store) error {
		for page := range slices.Chunk(batches, cancelRows) {
			among, args := s.among("id", page)
			// COALESCE rules out the index of finish times.
			unfinished, err := s.idsIn(ctx, primary, fmt.Sprintf("SELECT id FROM %s WHERE %s AND COALESCE(finished_at, 0) = 0", s.batches, among), args)
			if err != nil {
				return err
			}
			for _, id := range unfinished {
				delete(finished, id)
			}
		}
		stored, err := p.readChildren(ctx, s, primary, slices.Sorted(maps.Keys(finished)))
		for _, child := range stored {
			child.MayRevive = child.revival != nil
			finished[child.batch] = append(finished[child.batch], child.Child)
		}
		return err
	})
	return finished, err
}

// ParentJob returns the id of the job whose children the batch holds, or "" if it is another kind of batch.
func (b *Batch) ParentJob(ctx context.Context) (id string, err error) {
	err = b.bs.runOnPool(ctx, b.doing("reading the parent job of"), func(ctx context.Context, s *store) error {
		holds, err := s.queryRow(ctx, s.db.DB, "SELECT 1 FROM "+s.batches+" AS b WHERE b.id = :id AND "+schema.HoldsChildren, schema.Args{"id": b.id}, new(int))
		if holds {
			id, err = s.parentJob(ctx, s.db.DB, b.id)
		}
		return err
	})
	return id, err
}

// parentJob returns the parent of a batch that holds children.
func (s *store) parentJob(ctx context.Context, ex driver.Execer, batch string) (job string, err error) {
	q := s.parentJobQuery(batch, &job)
	err = s.query(ctx, ex, q.text, q.args, q.scan)
	return job, err
}

// parentJobQuery returns the query of parentJob. It leaves job unchanged if the batch has no parent.
func (s *store) parentJobQuery(batch string, job *string) statement {
	return statement{"SELECT job_id FROM " + s.children + " WHERE batch_id = :id", schema.Args{"id": batch}, func(rows driver.Rows) error {
		var id int64
		err := rows.Scan(&id)
		*job = strconv.FormatInt(id, 10)
		return err
	}}
}
