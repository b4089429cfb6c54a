package batch

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// A cursor of Failed is the table that is being read, followed by the last row id.
const (
	inJobTable  = "j"
	inDeadTable = "d"
)

// Failed returns a page of the member jobs that were dropped, dead-lettered, expired or cancelled,
// with their causes and messages. Info.Final names the ending. after is the next value of the
// previous page, or empty. The default limit is 100 and the maximum 1,000. next is empty after the
// last page.
//
// Failed reads the current rows, so it omits members that were redriven or deleted, even after the
// batch has finished. [Batches.List] returns the child batches.
func (b *Batch) Failed(ctx context.Context, after string, limit int) (page []sqlq.Info, next string, err error) {
	limit = pageSize(limit)
	err = b.bs.runOnPool(ctx, b.doing("listing the failed members of"), func(s *store) error {
		r, err := s.row(ctx, b.id)
		if err != nil {
			return err
		}
		after := after // an outage repeats this function
		if !strings.HasPrefix(after, inDeadTable) {
			page, next, err = s.failed(ctx, b.id, "", after, limit)
			after = ""
		}
		if err != nil || next != "" || r.deadTable == "" {
			return err
		}
		dead, more, err := s.failed(ctx, b.id, r.deadTable, after, limit-len(page))
		page = append(page, dead...)
		next = more
		return err
	})
	if err != nil {
		return nil, "", err
	}
	return page, next, nil
}

// failed returns up to limit failed members from the job table or a dead-letter table.
func (s *store) failed(ctx context.Context, id, deadTable, after string, limit int) (page []sqlq.Info, next string, err error) {
	rows, err := s.failedRows(ctx, id, deadTable, after, limit+1)
	if err != nil {
		return nil, "", err
	}
	if len(rows) > limit {
		rows = rows[:limit]
		next = cursorPrefix(deadTable)
		if limit > 0 {
			next += rows[limit-1].id
		}
	}

	queue := s.jobs
	if deadTable != "" {
		t := s.Table()
		t.Name = deadTable
		queue = engine.NewQueue(s.db, t)
	}
	for _, row := range rows {
		info, err := queue.Get(ctx, row.id)
		if errors.Is(err, sqlq.ErrNotFound) {
			continue
		}
		if err != nil {
			return nil, "", err
		}
		info.Final = finalStates[row.category]
		info.State = sqlq.StateProcessed
		if row.category == isDead {
			info.State = sqlq.StateDead
		}
		page = append(page, info)
	}
	return page, next, nil
}

// cursorPrefix returns the start of a cursor into the dead-letter table, or into the job table if
// deadTable is empty.
func cursorPrefix(deadTable string) string {
	if deadTable != "" {
		return inDeadTable
	}
	return inJobTable
}

// failedRow identifies a failed member and how it ended.
type failedRow struct {
	id       string
	category int
}

// failedRows returns up to limit failed members after a cursor, in the order of their ids.
func (s *store) failedRows(ctx context.Context, id, deadTable, after string, limit int) (found []failedRow, err error) {
	category := s.category()
	if deadTable != "" {
		category = fmt.Sprint(isDead)
	}
	where := fmt.Sprintf("%s BETWEEN %d AND %d", category, isDropped, isCancelled)
	args := schema.Args{"id": id}
	rowID := fmt.Sprintf("COALESCE(%s, %[1]s)", s.column(schema.RoleID)) // the primary key would scan the whole table

	prefix := cursorPrefix(deadTable)
	if after != "" && after != prefix {
		last, hasPrefix := strings.CutPrefix(after, prefix)
		lastID, err := s.layout.Column(schema.RoleID).ParseID(last)
		if err != nil || !hasPrefix {
			return nil, settle.Permanent(fmt.Errorf("invalid position %q; pass the next value of the previous page", after))
		}
		args["after"] = lastID
		where += fmt.Sprintf(" AND %s > %s", rowID, s.layout.In(schema.RoleID, ":after"))
	}

	text := fmt.Sprintf("SELECT %s, %s FROM %s AND %s ORDER BY %s LIMIT %d",
		s.layout.Out(schema.RoleID, "t"), category, s.members(deadTable, ":id"), where, rowID, limit)
	err = s.query(ctx, s.db.DB, text, args, func(rows driver.Rows) error {
		var value any
		var row failedRow
		err := rows.Scan(&value, &row.category)
		row.id = schema.IDText(value)
		found = append(found, row)
		return err
	})
	return found, err
}
