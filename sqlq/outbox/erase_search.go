package outbox

import (
	"cmp"
	"context"
	"database/sql"
	"fmt"
	"math"
	"strings"

	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/admin"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file finds the records that match a job filter, by walking the ids of the records table.

// eraseRows is the number of records per statement of a search, and per transaction of an erasure.
const eraseRows = 500

// searchedBody is the size up to which a body is searched with its page. Larger ones are read one at a time.
const searchedBody = 8 << 10

// storedRecord is a record, together with its row in the side table.
type storedRecord struct {
	id      any
	job     sqlq.Job // Size is that of the whole body
	marked  bool     // in the records table
	state   string   // empty without a row in the side table
	hold    string   // the id of the hold that it has created, or ""
	claimed bool     // a relay has leased it
}

// finished reports whether no relay sends the record unless it is redriven. A record without a mark and without
// a state was inserted with plain SQL, and may still be adopted.
func (r *storedRecord) finished() bool {
	return r.marked || r.state != "" && r.state != stateWaiting && r.state != stateAside
}

// blank reports whether the record was erased. Its body must have been read.
func (r *storedRecord) blank() bool { return string(r.job.Message.Body) == erasedBody && r.finished() }

// search returns the ids of the records that match a filter.
func (e *erasure) search(ctx context.Context, filter *admin.RecordFilter) (finished, unfinished []any, err error) {
	l := e.t.records
	id := "t." + l.Q(schema.RoleID)
	bodyLimit := len(erasedBody) + 1
	if filter.ReadsBody() {
		bodyLimit = searchedBody
	}
	args := schema.Args{}
	for rest := id + " IS NOT NULL"; ; rest = id + " > " + l.In(schema.RoleID, ":after") {
		page, err := e.read(ctx, e.reader(), rest+" ORDER BY "+id, args, bodyLimit)
		if err != nil {
			return nil, nil, err
		}
		for _, r := range page {
			if filter.ReadsBody() && len(r.job.Message.Body) < r.job.Size {
				whole, err := e.readByID(ctx, e.reader(), []any{r.id}, math.MaxInt)
				if err != nil {
					return nil, nil, err
				}
				if len(whole) == 0 {
					continue
				}
				r = whole[0]
			}
			switch {
			case !filter.Matches(&r.job):
			case r.finished():
				finished = append(finished, r.id)
			default:
				unfinished = append(unfinished, r.id)
			}
		}
		if len(page) < eraseRows {
			return finished, unfinished, nil
		}
		args["after"] = page[len(page)-1].id
	}
}

// readByID is like read for up to eraseRows ids.
func (e *erasure) readByID(ctx context.Context, ex driver.Execer, ids []any, bodyLimit int) ([]*storedRecord, error) {
	args := schema.Args{}
	return e.read(ctx, ex, e.among(e.t.records, "t", ids, args), args, bodyLimit)
}

// read returns up to eraseRows records that meet a condition, with about bodyLimit bytes of each body. It does not
// join the tables, because MySQL cannot compare ids whose collations differ.
func (e *erasure) read(ctx context.Context, ex driver.Execer, which string, args schema.Args, bodyLimit int) (all []*storedRecord, err error) {
	l := e.t.records
	body, size := l.PayloadPrefix(bodyLimit)
	isMarked := "0"
	if !e.t.marksInSide {
		isMarked = "CASE WHEN " + e.t.isMarked() + " THEN 1 ELSE 0 END"
	}
	text := fmt.Sprintf("SELECT %s, %s, %s, %s FROM %s AS t WHERE %s", columnsOf(l, schema.RoleID, schema.RoleKey, schema.RoleHeaders), body, size, isMarked, l.Ref(), which)
	byID := make(map[string]*storedRecord)
	var ids []any
	err = e.store.Query(ctx, ex, e.db.Dialect.First(text, eraseRows), args, func(rows driver.Rows) error {
		r := new(storedRecord)
		var key sql.NullString
		var headers []byte
		var marked int
		if err := rows.Scan(&r.id, &key, &headers, &r.job.Message.Body, &r.job.Size, &marked); err != nil {
			return err
		}
		r.marked = marked == 1
		r.job.Message.ID = schema.IDText(r.id)
		byID[r.job.Message.ID] = r
		r.addFields(key.String, headers)
		all = append(all, r)
		ids = append(ids, r.id)
		return nil
	})
	if err != nil || len(all) == 0 {
		return nil, err
	}
	return all, e.readStates(ctx, ex, ids, byID)
}

// readStates adds the rows of the side table to records.
func (e *erasure) readStates(ctx context.Context, ex driver.Execer, ids []any, byID map[string]*storedRecord) error {
	l := e.t.side
	args := schema.Args{}
	text := fmt.Sprintf("SELECT %s, CASE WHEN t.%s > %s THEN 1 ELSE 0 END FROM %s WHERE %s",
		columnsOf(l, schema.RoleID, schema.RoleGroup, schema.RoleKey, schema.RoleHeaders, schema.RoleUnique, schema.RoleCause),
		l.Q(schema.RoleLockedUntil), e.db.Dialect.Now(l.Column(schema.RoleLockedUntil)), schema.TableByID(l), e.among(l, "t", ids, args))
	return e.store.Query(ctx, ex, text, args, func(rows driver.Rows) error {
		var id any
		var state, key, unique, reason sql.NullString
		var headers []byte
		var leased int
		if err := rows.Scan(&id, &state, &key, &headers, &unique, &reason, &leased); err != nil {
			return err
		}
		r := byID[schema.IDText(id)]
		if r == nil {
			return fmt.Errorf("unexpected row %s", schema.IDText(id))
		}
		r.state = state.String
		r.claimed = leased == 1 && r.state == stateWaiting
		r.job.Cause = schema.Unmarked(reason.String)
		r.job.UniqueKey = keyWithoutDestination(unique.String)
		r.addFields(key.String, headers)
		return nil
	})
}

// addFields sets the key and the headers of a record's message, unless they are empty. Either table may store them.
func (r *storedRecord) addFields(key string, headers []byte) {
	m := &r.job.Message
	m.Key = cmp.Or(key, m.Key)
	if len(headers) > 0 {
		r.hold = string(schema.HeaderValue(headers, schema.HoldHeader))
		m.Headers, _ = schema.StoredHeaders(headers) // invalid headers are searched as text
		unpack(m)
	}
}

// columnsOf returns the select list for roles of the row t, with NULL for those that the table lacks.
func columnsOf(l *schema.Layout, roles ...schema.Role) string {
	columns := make([]string, len(roles))
	for i, role := range roles {
		columns[i] = "NULL"
		if l.Has(role) {
			columns[i] = l.Out(role, "t")
		}
	}
	return strings.Join(columns, ", ")
}
