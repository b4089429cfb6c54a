package admin

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/settlemq/settle/internal/ops/action"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file lists the queues of a table.

// Queues returns the queues of the table, each with its dead-letter group.
func (q *Queue) Queues(ctx context.Context) ([]sqlq.TableQueue, error) {
	m, err := q.messages(ctx, q.db.DB, "")
	if err != nil {
		return nil, err
	}
	if !m.l.Has(schema.RoleGroup) {
		return []sqlq.TableQueue{{}}, nil
	}
	groups, _, err := (&jobs{messages: m, l: m.l}).groups(ctx)
	if err != nil {
		return nil, m.failed("listing queues", err)
	}
	return queuesOf(groups), nil
}

// QueuesWithJob returns the queues of the table whose rows or dead letters have id as their row id or
// Message.ID. After an error, the result may be incomplete.
func (q *Queue) QueuesWithJob(ctx context.Context, id string) ([]sqlq.TableQueue, error) {
	m, err := q.messages(ctx, q.db.DB, "")
	if err != nil {
		return nil, err
	}
	l := m.l
	if !l.Has(schema.RoleGroup) {
		return []sqlq.TableQueue{{}}, nil
	}
	j := &jobs{messages: m, l: l}
	var groups []string
	find := func(step driver.Step, where string, args schema.Args) error {
		text := fmt.Sprintf("SELECT DISTINCT %s FROM %s AS t WHERE %s", l.Out(schema.RoleGroup, "t"), l.Ref(), where)
		return j.run(ctx, step, text, args, func(rows driver.Rows) error {
			var group sql.NullString
			err := rows.Scan(&group)
			groups = append(groups, group.String)
			return err
		})
	}
	if ids := l.ParseIDs([]string{id}); len(ids) > 0 {
		err = find(driver.Step{ByID: true}, l.Among("t"), schema.Args{"among": q.db.Dialect.List(ids)})
	}
	c := l.Column(schema.RoleID)
	isHeader := l.Has(schema.RoleHeaders) && (!q.db.Dialect.TakesID(c) || c.ReadOnly) && schema.InvalidText(id) == ""
	if err == nil && isHeader {
		err = find(driver.Step{}, q.db.Dialect.Header(l.Column(schema.RoleHeaders), "t."+l.Q(schema.RoleHeaders), sqlq.MessageIDHeader)+" = :id", schema.Args{"id": id})
	}
	slices.Sort(groups)
	groups = slices.DeleteFunc(slices.Compact(groups), func(group string) bool {
		internal, failed := j.internal(ctx, group)
		err = errors.Join(err, failed)
		return internal || group == ""
	})
	return queuesOf(groups), m.failed(fmt.Sprintf("looking for job %q", id), err)
}

// queuesOf pairs sorted groups with their dead-letter groups.
func queuesOf(groups []string) []sqlq.TableQueue {
	dead := make(map[string]string) // by queue name
	for _, group := range groups {  // a queue sorts before its dead-letter group
		if queue, ok := action.QueueByName(group); ok && dead[queue] == "" {
			dead[queue] = group
		} else {
			dead[group] = ""
		}
	}
	var all []sqlq.TableQueue
	for _, name := range slices.Sorted(maps.Keys(dead)) {
		all = append(all, sqlq.TableQueue{Name: name, DeadLetter: dead[name]})
	}
	return all
}

// groups returns the sorted groups that hold messages, and the queues that have held keys or cancel
// requests.
func (j *jobs) groups(ctx context.Context) (all, holding []string, err error) {
	l := j.l
	group := "t." + j.l.Q(schema.RoleGroup)
	parts := []string{""}
	_, indexesAll := j.q.db.Dialect.(schema.FullIndexer)
	if l.Has(schema.RoleProcessedAt) && !indexesAll { // each part has its own index
		parts = []string{" AND t." + l.Q(schema.RoleProcessedAt) + " IS NULL", " AND t." + l.Q(schema.RoleProcessedAt) + " IS NOT NULL"}
	}
	for _, part := range parts {
		var last string
		found := true
		for after := "IS NOT NULL"; found; after = "> " + l.In(schema.RoleGroup, ":group") {
			found = false
			text := fmt.Sprintf("SELECT %s FROM %s AS t WHERE %s %s%s ORDER BY %[3]s", l.Out(schema.RoleGroup, "t"), l.Ref(), group, after, part)
			err := j.query(ctx, j.q.db.Dialect.First(text, 1), schema.Args{"group": last}, func(rows driver.Rows) error {
				found = true
				return rows.Scan(&last)
			})
			if err != nil {
				return nil, nil, err
			}
			if !found || last == "" {
				continue
			}
			switch internal, err := j.internal(ctx, last); {
			case err != nil:
				return nil, nil, err
			case internal:
				holding = append(holding, last[:strings.LastIndexByte(last, '/')])
			default:
				all = append(all, last)
			}
		}
	}
	slices.Sort(all)
	return slices.Compact(all), holding, nil
}

// IsInternalName reports whether a group is named like those of unique keys or cancel requests.
func IsInternalName(group string) bool {
	return strings.HasSuffix(group, schema.HoldGroup("")) || strings.HasSuffix(group, requestGroup(""))
}

// internal reports whether a group holds unique keys or cancel requests. The name alone is not
// enough, because a queue may be named "orders/cancel".
func (j *jobs) internal(ctx context.Context, group string) (internal bool, err error) {
	l := j.l
	if !l.Has(schema.RoleUnique) || !IsInternalName(group) {
		return false, nil
	}
	body, _ := l.PayloadPrefix(len("null") + 1)
	text := fmt.Sprintf("SELECT %s, %s FROM %s AS t WHERE %s", l.Out(schema.RoleUnique, "t"), body, l.Ref(), l.Mine("t"))
	err = j.query(ctx, j.q.db.Dialect.First(text, 1), schema.Args{"group": group}, func(rows driver.Rows) error {
		var key sql.NullString
		var body []byte
		err := rows.Scan(&key, &body)
		internal = key.Valid && (string(body) == "null" || !l.Has(schema.RolePayload) || l.Column(schema.RolePayload).ReadOnly) // see schema.HoldRow
		return err
	})
	return internal, err
}
