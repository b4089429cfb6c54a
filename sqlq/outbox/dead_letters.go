package outbox

import (
	"context"
	"database/sql"
	"fmt"
	"math"
	"strings"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/util/ctxtime"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// DeadLetters returns the records that the relay or a consumer dead-lettered, for use with package
// deadletter. A dead letter's ID is the record's id. A redrive works like [Box.Redrive] and
// cannot change the destination. Deleting a dead letter deletes the record.
func (b *Box) DeadLetters() deadletter.Queue { return deadletter.Guard(deadLetters{b}, "") }

type deadLetters struct{ *Box }

func (d deadLetters) Name() string { return d.Box.name + ": dead letters" }

// deadPage is how many records are read together.
const deadPage = 100

// inlineBody is the size up to which a body is read with its page. Larger ones are read one at a time.
const inlineBody = 64 << 10

// Walk implements [deadletter.Queue]. It lists the ids first, and then reads the records in pages.
func (d deadLetters) Walk(ctx context.Context, query deadletter.Query, visit func(*deadletter.Letter) deadletter.Action) error {
	t, err := d.open(ctx, d.db.DB)
	if err != nil {
		return err
	}
	ids, err := d.ids(ctx, t, &query)
	if err != nil {
		return d.explain("listing dead letters", err)
	}
	shown := 0
	wanted := math.MaxInt
	if query.Preview > 0 {
		wanted = query.Preview
	}
	for len(ids) > 0 {
		page := ids[:min(deadPage, len(ids))]
		ids = ids[len(page):]
		letters, err := d.letters(ctx, t, page, min(wanted, inlineBody))
		if err != nil {
			return d.explain("reading dead letters", err)
		}
		for _, id := range page {
			l := letters[schema.IDText(id)]
			if l != nil && min(l.Size, wanted) > inlineBody {
				large, err := d.letters(ctx, t, []any{id}, wanted)
				if err != nil {
					return d.explain("reading dead letters", err)
				}
				l = large[l.ID]
			}
			if l == nil || !query.Match(l) {
				continue
			}
			to := l.To // the visitor may change it
			switch action := visit(l); action {
			case deadletter.ActionStop:
				return nil
			case deadletter.ActionRedrive, deadletter.ActionDelete:
				err := database.Paced(ctx, d.db, func() error {
					return ctxtime.Finish(ctx, func(ctx context.Context) error { return d.apply(ctx, t, action, id, l, to) })
				})
				if err != nil && !d.db.Answered(err) && !settle.IsPermanent(err) {
					return err
				}
				query.Tell(l, err)
			}
			if shown++; shown == query.Limit {
				return nil
			}
		}
	}
	return ctx.Err()
}

// apply redrives or deletes a dead letter whose record has the destination to. It spares a record that
// was redriven and has failed again since it was read.
func (d deadLetters) apply(ctx context.Context, t *tables, action deadletter.Action, id any, l *deadletter.Letter, to string) error {
	defer database.ClearCounts(ctx, d.db)
	unchanged := deadletter.Filter{IDs: []string{l.ID}, Until: l.At.Add(time.Nanosecond)}
	found, err := d.ids(ctx, t, &deadletter.Query{Filter: unchanged})
	switch {
	case err != nil || len(found) == 0:
		return d.changed(0, d.explain("reading dead letters", err), l.ID)
	case action == deadletter.ActionDelete:
		return d.delete(ctx, t, id)
	}
	return d.sendBack(ctx, l, to)
}

func (d deadLetters) sendBack(ctx context.Context, l *deadletter.Letter, to string) error {
	if l.To != to {
		return settle.Permanent(fmt.Errorf("%s: record %s has the destination %q and cannot be redriven to %q; record a new message instead", d.Box.name, l.ID, to, l.To))
	}
	n, err := d.Redrive(ctx, l.ID)
	return d.changed(n, err, l.ID)
}

func (d deadLetters) delete(ctx context.Context, t *tables, id any) error {
	n, err := d.remove(ctx, t, finishedSet{of: t.side, which: t.in(":aside", ":dead")}, []any{id})
	return d.changed(n, d.explain("deleting a record", err), schema.IDText(id))
}

// changed returns the error of a redrive or deletion that changed n records.
func (d deadLetters) changed(n int64, err error, id string) error {
	if err == nil && n == 0 {
		err = settle.Permanent(fmt.Errorf("%s: record %s: %w", d.Box.name, id, deadletter.ErrNotFound))
	}
	return err
}

// ids returns the ids of the dead letters that match query, as far as the side table shows, in the
// query's order.
func (d deadLetters) ids(ctx context.Context, t *tables, query *deadletter.Query) (all []any, err error) {
	side := t.side
	way := ""
	if query.Newest {
		way = " DESC"
	}
	which := t.in(":aside", ":dead")
	args := schema.Args{}
	if query.IDs != nil && len(query.IDs) <= deadPage && query.After == "" {
		ids := side.ParseIDs(query.IDs)
		if len(ids) == 0 {
			return nil, nil
		}
		which = d.among(side, "t", ids, args) + andUnindexed(which)
	}
	text := fmt.Sprintf("SELECT %s, %s FROM %s AS t WHERE %s ORDER BY t.%s%s, t.%s%s", side.Out(schema.RoleID, "t"), side.Out(schema.RoleRetryAfter, "t"), side.Ref(),
		which, side.Q(schema.RoleRetryAfter), way, side.Q(schema.RoleID), way)
	after := query.After
	known := deadletter.Filter{IDs: query.IDs, Since: query.Since, Until: query.Until}
	err = d.store.Query(ctx, d.db.DB, text, args, func(rows driver.Rows) error {
		var id any
		var due int64
		if err := rows.Scan(&id, &due); err != nil {
			return err
		}
		switch l := (deadletter.Letter{ID: schema.IDText(id), At: time.UnixMicro(due)}); {
		case after == "" && known.Match(&l):
			all = append(all, id)
		case l.ID == after:
			after = ""
		}
		return nil
	})
	if err == nil && after != "" {
		err = fmt.Errorf("record %q: %w", after, deadletter.ErrNotFound)
	}
	return all, err
}

// letters returns the dead letters with the given ids, with about limit bytes of each body. It does
// not join the tables, because MySQL cannot compare ids whose collations differ.
func (d deadLetters) letters(ctx context.Context, t *tables, ids []any, limit int) (map[string]*deadletter.Letter, error) {
	var (
		id               any
		next, due        int64
		size             int
		reason, key, to  sql.NullString
		payload, headers []byte
	)
	read := func(l *schema.Layout, roles []schema.Role, dest []any, visit func(id string)) error {
		roles = append(roles, schema.RoleID)
		dest = append(dest, &id)
		if l.Has(schema.RoleHeaders) {
			roles = append(roles, schema.RoleHeaders)
			dest = append(dest, &headers)
		}
		columns := make([]string, len(roles))
		for i, r := range roles {
			columns[i] = l.Out(r, "t")
		}
		if l == t.records {
			prefix, length := l.PayloadPrefix(limit)
			columns = append(columns, prefix, length)
			dest = append(dest, &payload, &size)
		}
		args := schema.Args{}
		text := fmt.Sprintf("SELECT %s FROM %s AS t WHERE %s", strings.Join(columns, ", "), l.Ref(), d.among(l, "t", ids, args))
		return d.store.Query(ctx, d.db.DB, text, args, func(rows driver.Rows) error {
			payload = nil
			headers = nil
			if err := rows.Scan(dest...); err != nil {
				return err
			}
			visit(schema.IDText(id))
			return nil
		})
	}
	decode := func(m *settle.Message) {
		if len(headers) > 0 {
			m.Headers, _ = schema.DecodeHeaders(headers) // invalid headers may be why it was dead-lettered
		}
	}
	ended := make(map[string]*deadletter.Letter, len(ids))
	err := read(t.side, []schema.Role{schema.RoleAttempt, schema.RoleRetryAfter, schema.RoleCause, schema.RoleKey}, []any{&next, &due, &reason, &key}, func(id string) {
		l := &deadletter.Letter{ID: id, Cause: reason.String, Attempts: int(max(next-2, 0)), Source: d.Box.name, At: time.UnixMicro(due)}
		l.Message = settle.Message{ID: id, Key: key.String}
		decode(&l.Message)
		ended[id] = l
	})
	if err != nil {
		return nil, err
	}
	all := make(map[string]*deadletter.Letter, len(ended))
	err = read(t.records, []schema.Role{schema.RoleCause}, []any{&to}, func(id string) {
		if l := ended[id]; l != nil {
			l.To = to.String
			l.Message.Body = payload
			l.Size = size
			decode(&l.Message)
			unpack(&l.Message)
			all[id] = l
		}
	})
	return all, err
}
