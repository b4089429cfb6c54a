package batch

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"slices"
	"strconv"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/hook"
	"github.com/settlemq/settle/internal/workflow"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/internal/admin"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file creates and reads the batches that hold the children of a job; see job.Type.Map. Such a batch is created
// closed, in the transaction that stores it in its parent's steps. children_service.go maintains it.

// WorkflowJob returns the database's side of a running job of the table. isOneAttempt reports whether a queue
// allows one attempt. It is meant for package app.
func WorkflowJob(bs *Batches, o workflow.Origin, isOneAttempt func(queue string) bool) workflow.Job {
	return &parent{bs: bs, Origin: o, isOneAttempt: isOneAttempt}
}

// parent implements [workflow.Job].
type parent struct {
	bs *Batches
	workflow.Origin
	isOneAttempt func(queue string) bool
}

// IsOrdered implements [workflow.Job].
func (p *parent) IsOrdered() bool { return p.Table.FIFO }

// SignalPending implements [workflow.Job].
func (p *parent) SignalPending(ctx context.Context, signal, round string) (bool, error) {
	return p.bs.admin.SignalPending(p.Values.Replace(ctx), workflow.Signal{Name: signal, Round: round, Job: p.ID})
}

// Start implements [workflow.Job].
func (p *parent) Start(ctx context.Context, children []settle.Message, keep workflow.StoreFunc) error {
	for i := range children {
		if children[i].Priority == workflow.InheritedPriority {
			children[i].Priority = 0
		}
	}
	return p.commit(ctx, children[0].Type, keep, func(ctx context.Context, s *store, tx engine.Execer, id string) error {
		_, err := s.add(ctx, tx, id, schema.NewID(), func(tx engine.Execer) error {
			return s.queue("", p.Table.GroupValue).PublishIn(ctx, tx, cloneMessages(children)...)
		})
		if fatal(err) == nil { // the rejection of one child would recur
			err = settle.Permanent(err)
		}
		return err
	})
}

// Renew implements [workflow.Job].
func (p *parent) Renew(ctx context.Context, old string, children []workflow.Child, keep workflow.StoreFunc) error {
	return p.commit(ctx, children[0].Message.Type, keep, func(ctx context.Context, s *store, tx engine.Execer, id string) error {
		var ids []any
		var revived []admin.Ended
		added := map[string]int64{}
		for _, child := range children {
			row, err := schema.ParseID(s.layout, child.ID)
			if err != nil {
				return err
			}
			ids = append(ids, row)
			if child.Revive {
				revived = append(revived, admin.Ended{ID: row, Queue: child.Queue, Interrupted: child.Interrupted})
			}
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
		for queue, n := range added {
			if err := s.addPart(ctx, tx, id, queue, schema.NewID(), n); err != nil {
				return err
			}
		}
		if _, err := s.deleteBatchesIn(ctx, tx, []string{old}); err != nil {
			return err
		}
		return p.bs.admin.Revive(ctx, tx, revived)
	})
}

// commit creates a batch of the parent's children in one transaction. fill adds its members.
func (p *parent) commit(ctx context.Context, name string, keep workflow.StoreFunc, fill func(context.Context, *store, engine.Execer, string) error) error {
	// The connection is that of the queue's own account. Publish middleware still sees the handler's context.
	own := p.Values.Replace(ctx)
	noting, wakeConsumers := p.bs.db.Noting(ctx)
	err := p.bs.run(own, p.bs.db.DB, "starting child jobs", func(s *store) error {
		job, err := s.checkParent(own, p.ID)
		if err != nil {
			return err
		}
		return database.CommitLimited(own, s.db, func(tx engine.Execer) error {
			id := p.bs.newBatch().id
			// The queues of the children report their own problems, and a child may wait for days.
			if err := s.create(own, tx, id, &definition{name: name, notes: notes{StallAfter: -1}, parentJob: job}); err != nil {
				return err
			}
			if err := fill(noting, s, tx, id); err != nil {
				return err
			}
			return keep(own, tx, id)
		})
	})
	if err == nil {
		wakeConsumers()
	}
	return err
}

// checkParent returns the id of a job as the table of children stores it.
func (s *store) checkParent(ctx context.Context, id string) (int64, error) {
	job, err := strconv.ParseInt(id, 10, 64)
	if err != nil || job == 0 || s.layout.Column(schema.RoleID).Kind != schema.KindInteger {
		return 0, settle.Permanent(fmt.Errorf("%w: child jobs need a table whose ids are integers", errors.ErrUnsupported))
	}
	return job, s.checkChildrenTable(ctx)
}

// Children implements [workflow.Job].
func (p *parent) Children(ctx context.Context, batches []string) (map[string][]workflow.Child, error) {
	ctx = p.Values.Replace(ctx)
	primary := database.Primary(p.bs.db)
	finished := map[string][]workflow.Child{}
	err := p.bs.run(ctx, p.bs.db.DB, "reading child jobs", func(s *store) error {
		for _, id := range batches {
			unfinished, err := s.queryRow(ctx, primary, "SELECT 1 FROM "+s.batches+" WHERE id = :id AND finished_at IS NULL", schema.Args{"id": id}, new(int))
			if err == nil && !unfinished {
				finished[id], err = s.readChildren(ctx, primary, id)
			}
			if err != nil {
				return err
			}
			for i := range finished[id] {
				child := &finished[id][i]
				oneAttempt := p.isOneAttempt(child.Queue) || hook.HasOneAttempt(child.Message.Type, child.Message.Headers.Get)
				child.MayRevive = child.Final != "" && child.Final != sqlq.FinalSucceeded && !oneAttempt
			}
		}
		return nil
	})
	return finished, err
}

// Finish implements [workflow.Job].
func (p *parent) Finish(ctx context.Context, _ []workflow.Final, keep workflow.StoreFunc) error {
	own := p.Values.Replace(ctx)
	return database.CommitLimited(own, p.bs.db, func(tx engine.Execer) error { return keep(own, tx, "") })
}

func (s *store) readChildren(ctx context.Context, ex driver.Execer, id string) (children []workflow.Child, err error) {
	l := s.layout
	final := s.column(schema.RoleFinalState)
	text := fmt.Sprintf("SELECT %s, %s, %s, %s, %s, CASE WHEN %s = '%s' THEN %s END FROM %s", l.Fields("t"), s.category(), s.group(),
		s.column(schema.RoleResult), l.Out(schema.RoleCause, "t"), final, sqlq.FinalCancelled, s.column(schema.RoleHistory), s.members("", ":id"))
	err = s.query(ctx, ex, text, schema.Args{"id": id}, func(rows driver.Rows) error {
		scan := schema.NewScanner(l)
		var category int
		var group string
		var result, cause, history sql.NullString
		if err := rows.Scan(append(scan.Dest, &category, &group, &result, &cause, &history)...); err != nil {
			return err
		}
		child := workflow.Child{
			ID: schema.IDText(scan.ID), Message: scan.Message(l), Pending: category == isPending, Final: finalStates[category],
			Cause: schema.Unmarked(cause.String), Result: []byte(result.String), Interrupted: admin.Interrupted(history.String),
		}
		child.Queue = admin.HomeQueue(group, child.Final, scan.Headers)
		children = append(children, child)
		return nil
	})
	return children, err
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
func (s *store) parentJob(ctx context.Context, ex driver.Execer, batch string) (string, error) {
	var job int64
	found, err := s.queryRow(ctx, ex, "SELECT job_id FROM "+s.children+" WHERE batch_id = :id", schema.Args{"id": batch}, &job)
	if !found {
		return "", err
	}
	return strconv.FormatInt(job, 10), err
}
