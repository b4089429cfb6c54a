package admin

import (
	"context"
	"fmt"
	"slices"

	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file lists the unread and the rejected signals of one job for an operator.

// Signals implements [action.Inspector].
func (t TableJobs) Signals(ctx context.Context, job string, perGroup int) (listed []sqlq.Job, omitted int, err error) {
	j, err := t.withColumns(ctx, schema.RoleSteps, schema.RoleGroup, schema.RoleKey, schema.RoleAttempt, schema.RoleProcessedAt, schema.RoleFinalState)
	if j == nil {
		return nil, 0, err
	}
	l := j.l
	type signalRow struct {
		id     any
		status sqlq.JobState
	}
	// In a table without the index of signals, the range lets the claim index skip all other queues. An ORDER BY could
	// make the server scan the primary key instead.
	text := fmt.Sprintf("SELECT %s, %s, %s, %s, t.%s FROM %s AS t WHERE %s AND t.%s > 'settle' AND t.%[8]s < 'settlf' AND t.%s IS NULL",
		l.Out(schema.RoleID, "t"), l.Out(schema.RoleGroup, "t"), stateExpression(l, false), l.Out(schema.RoleAttempt, "t"), l.Q(schema.RoleFinalState),
		l.Ref(), signalsOf(l, "t"), l.Q(schema.RoleGroup), l.Q(schema.RoleProcessedAt))
	byGroup := make(map[string][]signalRow)
	err = j.query(ctx, text, schema.Args{"key": job}, func(rows driver.Rows) error {
		var c candidate
		err := rows.Scan(&c.ID, &c.group, &c.state, &c.Attempt, &c.final)
		row := signalRow{c.ID, liveStatus(sqlq.State(c.state), c.Attempt)}
		if c.final.String == string(sqlq.FinalDead) {
			row.status = sqlq.JobDead
		}
		byGroup[c.group.String] = append(byGroup[c.group.String], row)
		return err
	})
	if err != nil {
		return nil, 0, j.failed("reading the signals of a job", err)
	}
	var ids []any
	states := make(map[string]sqlq.JobState)
	for _, rows := range byGroup {
		slices.SortFunc(rows, func(a, b signalRow) int { return schema.CompareIDs(a.id, b.id) })
		if rows[0].status == sqlq.JobDead {
			slices.Reverse(rows)
		}
		omitted += max(len(rows)-perGroup, 0)
		for _, row := range rows[:min(len(rows), perGroup)] {
			ids = append(ids, row.id)
			states[schema.IDText(row.id)] = row.status
		}
	}
	if len(ids) == 0 {
		return nil, 0, nil
	}
	slices.SortFunc(ids, schema.CompareIDs)
	infos, err := t.Queue.GetAll(ctx, ids)
	for _, info := range infos {
		listed = append(listed, sqlq.Job{Info: info, Status: states[info.ID]})
	}
	return listed, omitted, err
}
