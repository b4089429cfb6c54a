package admin

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/workflow"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file finds the signals and messages that a job has not read. The index of signals serves all its queries.

// signalsOf returns the condition that a row is a signal for the job :key. alias names the table, or is empty.
func signalsOf(l *schema.Layout, alias string) string {
	return fmt.Sprintf("%s = %s AND %s", qualified(l, alias, schema.RoleKey), l.In(schema.RoleKey, ":key"), schema.IsSignal(l, alias))
}

// signalsIn is like signalsOf for the signals in the group that a parameter names.
func signalsIn(l *schema.Layout, alias, group string) string {
	return fmt.Sprintf("%s AND %s = %s", signalsOf(l, alias), qualified(l, alias, schema.RoleGroup), l.In(schema.RoleGroup, group))
}

// unreadIn is like signalsIn for the unread ones.
func unreadIn(l *schema.Layout, alias, group string) string {
	return signalsIn(l, alias, group) + " AND " + qualified(l, alias, schema.RoleProcessedAt) + " IS NULL"
}

func qualified(l *schema.Layout, alias string, r schema.Role) string {
	return strings.TrimPrefix(alias+"."+l.Q(r), ".")
}

// databaseNow returns the expression for the database's time, in microseconds since 1970.
func databaseNow(l *schema.Layout) string {
	d, c := schema.DialectOf(l), l.Column(schema.RoleRetryAfter)
	return d.Out(schema.RoleRetryAfter, c, d.Now(c))
}

// createdOf is like databaseNow for the creation of the row t. It is not positive if that is unknown.
func createdOf(l *schema.Layout) string {
	if !l.Has(schema.RoleCreatedAt) {
		return "0"
	}
	return l.Out(schema.RoleCreatedAt, "t")
}

// UnreadSignals implements workflow.Job. One statement reads all names, so it sees them at the same time:
//
//	SELECT * FROM (SELECT 0, id, headers, payload, ... FROM jobs AS t WHERE msg_key = :key AND queue = :queue0
//		AND processed_at IS NULL ORDER BY id LIMIT 1) AS s0 UNION ALL ...
func (q *Queue) UnreadSignals(ctx context.Context, job workflow.Origin, names []string, limit int) ([]workflow.Signal, error) {
	j, err := q.jobsOn(ctx, q.db.DB)
	if err != nil {
		return nil, err
	}
	l := j.l
	if err := checkOrdered(l); err != nil && len(names) > 1 {
		return nil, err
	}
	column := func(r schema.Role) string { return qualified(l, "t", r) }
	args := schema.Args{"key": job.ID}
	// Plain SQL can schedule a signal, which counts once it has been due.
	where := fmt.Sprintf("(%s <= %s OR %s > 0 OR %s > 1)", column(schema.RoleRetryAfter), q.db.Dialect.Now(l.Column(schema.RoleRetryAfter)),
		column(schema.RoleSnoozes), column(schema.RoleAttempt))
	parts := make([]string, len(names))
	for i, name := range names {
		group := fmt.Sprint("queue", i)
		args[group] = workflow.SignalQueue(name)
		parts[i] = fmt.Sprintf(`SELECT * FROM (SELECT %d AS c0, %s AS c1, %s AS c2, %s AS c3, %s AS c4, %s AS c5, %s AS c6
			FROM %s AS t WHERE %s AND %s ORDER BY %s LIMIT %d) AS s%[1]d`,
			i, l.Out(schema.RoleID, "t"), l.Out(schema.RoleHeaders, "t"), l.Out(schema.RolePayload, "t"), createdOf(l), l.Out(schema.RoleRetryAfter, "t"), databaseNow(l),
			l.Ref(), unreadIn(l, "t", ":"+group), where, column(schema.RoleID), limit)
	}
	type found struct {
		id any
		workflow.Signal
	}
	var all []found
	primary := database.Primary(q.db)
	asked := time.Now()
	err = j.runOn(ctx, primary, driver.Step{Walk: true}, strings.Join(parts, " UNION ALL "), args, func(rows driver.Rows) error {
		var f found
		var name int
		var headers, body []byte
		var created, due, now int64
		if err := rows.Scan(&name, &f.id, &headers, &body, &created, &due, &now); err != nil {
			return err
		}
		m := settle.Message{Key: job.ID, Body: body}
		m.Headers, _ = schema.DecodeHeaders(headers) // the delivery finds no round in unreadable headers either
		f.Signal = workflow.SignalOf(names[name], m)
		f.Row = schema.IDText(f.id)
		if created <= 0 && due <= now { // see stampSignals
			created = due
		}
		if f.Inserted = timeOf(created); created > 0 {
			f.Sent = f.Inserted.Add(asked.Sub(timeOf(now)))
		}
		all = append(all, f)
		return nil
	})
	if err != nil {
		return nil, err
	}
	slices.SortFunc(all, func(a, b found) int { return schema.CompareIDs(a.id, b.id) })
	signals := make([]workflow.Signal, min(len(all), limit))
	get := sync.OnceValues(func() (sqlq.Info, error) { return q.GetIn(ctx, q.db.DB, job.ID) })
	for i := range signals {
		signals[i] = all[i].Signal
		if signals[i].Replaced, err = signals[i].WasReplaced(job.Created, get); err != nil {
			return nil, err
		}
	}
	return signals, nil
}

// AbandonSignals implements workflow.Job. It also resets their snoozes, so that they are checked again soon if the job
// has not ended yet. It writes nothing if there is none.
func (q *Queue) AbandonSignals(ctx context.Context, job string) error {
	j, err := q.jobsOn(ctx, q.db.DB)
	if err != nil {
		return err
	}
	l := j.l
	snoozed := fmt.Sprintf("%s IS NULL AND %s > 0 AND %s > %s", l.Q(schema.RoleProcessedAt), l.Q(schema.RoleSnoozes),
		l.Q(schema.RoleRetryAfter), q.db.Dialect.Now(l.Column(schema.RoleRetryAfter)))
	var ids []any
	queues := map[string]bool{}
	text := fmt.Sprintf("SELECT %s, %s FROM %s AS t WHERE %s AND %s", l.Out(schema.RoleID, "t"), l.Out(schema.RoleGroup, "t"), l.Ref(), signalsOf(l, "t"), snoozed)
	err = j.runOn(ctx, q.db.DB, driver.Step{Walk: true}, text, schema.Args{"key": job}, func(rows driver.Rows) error {
		var id any
		var queue string
		err := rows.Scan(&id, &queue)
		ids = append(ids, id)
		queues[queue] = true
		return err
	})
	if err != nil || ids == nil {
		return err
	}
	text = fmt.Sprintf("UPDATE %s SET %s, %s = 0 WHERE %s AND %s", l.Ref(), delayAssignment(l, schema.RoleRetryAfter), l.Q(schema.RoleSnoozes), l.Among(""), snoozed)
	noting, wakeConsumers := q.db.Noting(ctx)
	for queue := range queues {
		key := q.key
		key.Group = queue
		database.WakeOnCommit(noting, q.db, key, 0)
	}
	for part := range slices.Chunk(ids, eraseStep) {
		err := database.CommitLimited(ctx, q.db, func(tx driver.Execer) error {
			return j.writeRows(ctx, tx, []rowWrite{{text: text, args: schema.Args{"among": q.db.Dialect.List(part), "delay": int64(0)}}})
		})
		if err != nil {
			return err
		}
	}
	wakeConsumers()
	return nil
}

// HasUnread implements workflow.StepRows. It need not count the messages if their ids are close together.
func (r StepRows) HasUnread(ctx context.Context, job, mailbox string, n int) (has bool, err error) {
	j, err := r.Queue.jobsOn(ctx, r.Ex)
	if err != nil {
		return false, err
	}
	l := j.l
	if err := checkOrdered(l); err != nil {
		return false, err
	}
	id := "t." + l.Q(schema.RoleID)
	ids := func(where string) string {
		return fmt.Sprintf("SELECT %s FROM %s AS t WHERE %s ORDER BY %[1]s", id, l.Ref(), where)
	}
	text := fmt.Sprintf("SELECT CASE WHEN (%s DESC LIMIT 1) - (%[1]s LIMIT 1) >= %d THEN (%s LIMIT 1 OFFSET %[2]d) END",
		ids(signalsIn(l, "t", ":queue")), n-1, ids(unreadIn(l, "t", ":queue")))
	err = j.runOn(ctx, r.Ex, driver.Step{}, text, schema.Args{"key": job, "queue": workflow.SignalQueue(mailbox)}, func(rows driver.Rows) error {
		var last any
		err := rows.Scan(&last)
		has = last != nil
		return err
	})
	return has, j.failed("counting unread messages", err)
}

// HoldsKey implements workflow.StepRows.
func (r StepRows) HoldsKey(ctx context.Context, mailbox, key string) (bool, error) {
	_, err := r.Sibling(workflow.SignalQueue(mailbox)).GetUniqueHoldIn(ctx, r.Ex, key)
	if errors.Is(err, sqlq.ErrNotFound) {
		return false, nil
	}
	return err == nil, err
}

// checkOrdered returns an error unless the ids of a table say which of two signals is the earlier.
func checkOrdered(l *schema.Layout) error {
	if l.Column(schema.RoleID).Kind == schema.KindInteger {
		return nil
	}
	return settle.Permanent(fmt.Errorf("%w: job.First and mailboxes need a table whose ids are integers", errors.ErrUnsupported))
}
