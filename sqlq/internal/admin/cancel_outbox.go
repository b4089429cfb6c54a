package admin

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/util/ctxtime"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file marks the outbox record of a cancelled message. Its relay would otherwise send it again.

var errResent = settle.Permanent(errors.New("its outbox would send it again, and no outbox of this database handle has its record; " +
	"use a program that has called outbox.New with the queue's database, or mark the record with Box.MarkIn, which makes consumers skip it"))

// outboxRecords returns the records of the rows that an outbox resends. If locked is true, the transaction ex has
// locked the rows, and they are read outside its snapshot.
func (m *messages) outboxRecords(ctx context.Context, ex driver.Execer, locked bool, ids ...any) (records []database.OutboxRecord, err error) {
	l := m.l
	db := m.q.db
	if !l.Has(schema.RoleHeaders) {
		return nil, nil
	}
	text := fmt.Sprintf("SELECT %s, %s FROM %s WHERE %s", l.Out(schema.RoleID, "t"), l.Out(schema.RoleHeaders, "t"), schema.TableByID(l), l.Among("t"))
	if locked {
		text = db.Dialect.Latest(text)
	}
	text, args, err := schema.Bind(db.Dialect, text, schema.Args{"among": db.Dialect.List(ids)})
	if err != nil {
		return nil, err
	}
	var all []settle.Message
	err = ex.Batch(ctx, []driver.Step{{SQL: text, Args: args, ByID: true, Rows: func(rows driver.Rows) error {
		for rows.Next() {
			var scan schema.Scanner
			if err := rows.Scan(&scan.ID, &scan.Headers); err != nil {
				return err
			}
			all = append(all, scan.Message(l))
		}
		return rows.Err()
	}}})
	if err != nil {
		return nil, err
	}
	for _, msg := range all {
		switch record, err := m.outboxRecord(ctx, ex, &m.q.table, msg); {
		case err != nil:
			return nil, err
		case record != nil:
			records = append(records, record)
		}
	}
	return records, nil
}

// outboxRecord returns the record of a message in a queue, or nil if no outbox resends the message.
func (m *messages) outboxRecord(ctx context.Context, ex driver.Execer, queue *schema.Table, msg settle.Message) (database.OutboxRecord, error) {
	if msg.ID == "" { // a relay sets it; other messages only have copied headers
		return nil, nil
	}
	db := m.q.db
	h := msg.Headers
	record, err := database.FindRecord(ctx, db, ex, schema.PlaceOf(queue, db.Dialect), &msg)
	if record == nil && err == nil && h.Get(database.OutboxIDHeader)+h.Get(database.LegacyOutboxIDHeader)+h.Get(database.OutboxNameHeader) != "" {
		return nil, errResent
	}
	return record, err
}

// endResends marks the records of rows that tx has locked.
func (m *messages) endResends(ctx context.Context, tx driver.Execer, ids ...any) error {
	records, err := m.outboxRecords(ctx, tx, true, ids...)
	for i := 0; err == nil && i < len(records); i++ {
		err = records[i].Mark(ctx, tx)
	}
	return err
}

// cancelRunning cancels a message whose row or record a handler holds. busy is the error of the direct
// attempt. The record is marked last, once the handler has released it.
func (q *Queue) cancelRunning(ctx context.Context, id string, busy error) error {
	m, err := q.messages(ctx, q.db.DB, "")
	if err != nil {
		return errors.Join(busy, err)
	}
	records, err := m.outboxRecords(ctx, database.Primary(q.db), false, m.l.ParseIDs([]string{id})...)
	if err != nil {
		return m.failed("cancelling message "+id, err)
	}
	if len(records) == 0 {
		return q.cancelByRequest(ctx, id, busy)
	}
	if err = q.cancelNow(ctx, id); errors.Is(err, sqlq.ErrInFlight) {
		err = q.cancelByRequest(ctx, id, err)
	}
	if err != nil {
		return err
	}
	for until := time.Now().Add(cancelWait); ; {
		err := database.CommitLimited(ctx, q.db, func(tx driver.Execer) error { return records[0].Mark(database.StatementContext(ctx, q.db), tx) })
		if !errors.Is(err, sqlq.ErrInFlight) || time.Now().After(until) || !ctxtime.Sleep(ctx, requestPause) {
			return m.failed("message "+id+" was removed, but its outbox may send it again", err)
		}
	}
}
