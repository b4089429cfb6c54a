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
	err = b.bs.run(ctx, b.bs.db.DB, b.doing("listing the failed members of"), func(s *store) error {
		r, err := s.row(ctx, b.id)
		if err != nil {
			return err
		}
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
	cursor := inJobTable
	queue := s.jobs
	category := s.category()
	if deadTable != "" {
		t := s.Table()
		t.Name = deadTable
		cursor = inDeadTable
		queue = engine.NewQueue(s.db, t)
		category = fmt.Sprint(isDead)
	}
	where := fmt.Sprintf("%s BETWEEN %d AND %d", category, isDropped, isCancelled)
	args := schema.Args{"id": id}
	rowID := fmt.Sprintf("COALESCE(%s, %[1]s)", s.column(schema.RoleID)) // the primary key would scan the whole table
	if last, ok := strings.CutPrefix(after, cursor); after != "" && after != cursor {
		if args["after"], err = s.layout.Column(schema.RoleID).ParseID(last); err != nil || !ok {
			return nil, "", settle.Permanent(fmt.Errorf("invalid position %q; pass the next value of the previous page", after))
		}
		where += fmt.Sprintf(" AND %s > %s", rowID, s.layout.In(schema.RoleID, ":after"))
	}
	var ids []string
	var categories []int
	text := fmt.Sprintf("SELECT %s, %s FROM %s AND %s ORDER BY %s LIMIT %d", s.layout.Out(schema.RoleID, "t"), category, s.members(deadTable, ":id"), where, rowID, limit+1)
	err = s.query(ctx, s.db.DB, text, args, func(rows driver.Rows) error {
		var row any
		var category int
		err := rows.Scan(&row, &category)
		ids = append(ids, schema.IDText(row))
		categories = append(categories, category)
		return err
	})
	if len(ids) > limit {
		ids = ids[:limit]
		next = cursor
		if limit > 0 {
			next += ids[limit-1]
		}
	}
	for i := 0; i < len(ids) && err == nil; i++ {
		var info sqlq.Info
		if info, err = queue.Get(ctx, ids[i]); errors.Is(err, sqlq.ErrNotFound) {
			err = nil
			continue
		}
		info.Final = finalStates[categories[i]]
		info.State = sqlq.StateProcessed
		if categories[i] == isDead {
			info.State = sqlq.StateDead
		}
		page = append(page, info)
	}
	return page, next, err
}
