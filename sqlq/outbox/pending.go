package outbox

import (
	"context"
	"database/sql"
	"fmt"
	"strings"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// In returns a publisher that records in tx, such as postgres.Tx(tx); see [Box.Record]. Pass it to
// Enqueue of a job type, or to any function that takes a settle.Publisher. It is valid until the
// transaction ends.
func (b *Box) In(tx engine.Execer) settle.Publisher { return txPublisher{b, tx} }

type txPublisher struct {
	b  *Box
	tx driver.Execer
}

func (p txPublisher) Publish(ctx context.Context, msgs ...settle.Message) error {
	return p.b.Record(ctx, p.tx, msgs...)
}

// Pending is for package job/jobtest.
func (p txPublisher) Pending(ctx context.Context) ([]settle.Message, error) {
	if p.tx == nil {
		return nil, fmt.Errorf("%s: the transaction is nil", p.b.name)
	}
	return p.b.pending(ctx, p.tx)
}

// Pending is for package job/jobtest.
func (p publisher) Pending(ctx context.Context) ([]settle.Message, error) {
	if p.b.invalid != nil {
		return nil, p.b.invalid
	}
	return p.b.pending(ctx, p.b.db.DB)
}

// pending returns the messages of all unfinished records, in the order in which they are due.
func (b *Box) pending(ctx context.Context, ex driver.Execer) (all []settle.Message, err error) {
	t, err := b.open(ctx, ex)
	if err != nil {
		return nil, err
	}
	records := t.records
	side := t.side
	var headers string
	if records.Has(schema.RoleHeaders) {
		headers = records.Out(schema.RoleHeaders, "t")
	} else {
		headers = side.Out(schema.RoleHeaders, "s")
	}
	columns := []string{
		records.Out(schema.RoleCause, "t"), // the destination
		records.Out(schema.RolePayload, "t"), headers, side.Out(schema.RoleKey, "s"), side.Out(schema.RoleRetryAfter, "s"),
	}
	text := fmt.Sprintf("SELECT %s FROM %s AS s JOIN %s AS t ON t.%s = s.%s WHERE s.%s = %s ORDER BY s.%s, s.%[5]s",
		strings.Join(columns, ", "), side.Ref(), records.Ref(), records.Q(schema.RoleID), side.Q(schema.RoleID),
		side.Q(schema.RoleGroup), side.In(schema.RoleGroup, ":waiting"), side.Q(schema.RoleRetryAfter))
	err = b.store.Query(ctx, ex, text, schema.Args{}, func(rows driver.Rows) (err error) {
		var m settle.Message
		var to, key sql.NullString
		var headers []byte
		var due int64
		if err := rows.Scan(&to, &m.Body, &headers, &key, &due); err != nil {
			return err
		}
		if len(headers) > 0 {
			if m.Headers, err = schema.DecodeHeaders(headers); err != nil {
				return err
			}
		}
		m.To = to.String
		m.Key = key.String
		m.Delay = max(time.Until(time.UnixMicro(max(due, 0))), 0)
		unpack(&m)
		all = append(all, m)
		return nil
	})
	return all, b.explain("reading records", err)
}
