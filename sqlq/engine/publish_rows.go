package engine

import (
	"errors"
	"fmt"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/backend"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/insert"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// outgoing is a message being inserted.
type outgoing struct {
	schema.Values
	message  *settle.Message
	position int    // in the call
	err      *error // the message's result
	named    bool   // the caller supplied the ID
	tell     bool   // the caller wants to know about duplicates
	found    int    // the outcome, such as OnceDone
	runs     int    // number of insert attempts

	written int64 // the rows that its INSERT has written; see [schema.SetRules].ChildInserts
	locks   int64 // [schema.SetRules].ChildLocks before its INSERT
	unsure  bool  // a trigger may have rolled the written rows back

	key    *insert.Row // nil without a unique key
	single bool        // the row must not be part of a set
	probes bool        // see [KeyGuards]
	pins   int64       // 1: see [KeyGuards]

	receipt *sqlq.Receipt // nil: the caller wants none
	rowID   any           // as the database returned it
}

func (o *outgoing) fail(err error) { *o.err = err }

// rows makes rows of messages: of all, or of those whose earlier error only selects. Those that the
// table cannot carry have an error each instead.
func (in *inserts) rows(q *Queue, msgs []settle.Message, errs []error, receipts []sqlq.Receipt, only func(error) bool) []outgoing {
	rows := make([]outgoing, 0, len(msgs))
	var checked checkedValues
	for i := range msgs {
		if only != nil && !only(errs[i]) {
			continue
		}
		v, err := in.row(q, &msgs[i], &checked)
		errs[i] = nil
		if err != nil {
			errs[i] = settle.Permanent(fmt.Errorf("%s: message %d: %w", q.name, i, err))
			continue
		}
		o := outgoing{Values: v, message: &msgs[i], position: i, err: &errs[i], named: msgs[i].ID != "" && v.ID == any(msgs[i].ID), tell: v.Unique != nil && msgs[i].Unique.Tell}
		if v.Unique != nil {
			o.key = newKeyRow(&o)
		}
		if receipts != nil {
			o.receipt = &receipts[i]
		} else if isKept(o) { // its hold needs its id
			o.receipt = new(sqlq.Receipt)
		}
		if o.receipt != nil {
			identifyRow(in.layout, &o.Values)
		}
		rows = append(rows, o)
	}
	return rows
}

// row converts a message to the values of its row.
func (in *inserts) row(q *Queue, m *settle.Message, checked *checkedValues) (schema.Values, error) {
	l := in.layout
	v := schema.Values{Group: q.table.GroupValue, Priority: int64(m.Priority)}
	if m.To != "" && m.To != v.Group {
		if !l.Has(schema.RoleGroup) {
			return v, fmt.Errorf("Message.To is %q, but the table has no Group column", m.To)
		}
		v.Group = m.To
	}
	if m.Priority != 0 && !l.Has(schema.RolePriority) {
		database.WarnOfIgnoredPriority(q.db, l)
	}
	if m.Delay > 0 {
		if !l.Has(schema.RoleRetryAfter) {
			return v, errors.New("Message.Delay is set, but the table has no RetryAfter column")
		}
		v.Delay = schema.Micros(m.Delay)
	}
	if err := backend.CheckLifetime(m); err != nil {
		return v, err
	}
	if m.Expires > 0 {
		switch {
		case q.table.ExpiresAt == "":
			return v, errors.New("Message.Expires is set, but the table has no ExpiresAt column; set Table.ExpiresAt")
		case !l.Has(schema.RoleExpiresAt):
			return v, fmt.Errorf("Message.Expires is set, but the table has no column %q; call Migrate or run the SQL that Diff returns", q.table.ExpiresAt)
		}
		v.Expires = schema.Micros(m.Expires)
	}
	if m.Key != "" {
		if !l.Has(schema.RoleKey) {
			return v, errors.New("Message.Key is set, but the table has no Key column")
		}
		if in.columns[schema.RoleKey].ReadOnly {
			return v, errors.New("Message.Key is set, but the Key column is generated")
		}
		v.Key = m.Key
	} else {
		v.Key = schema.EmptyValue(in.columns[schema.RoleKey])
	}
	if err := in.key(&v, m); err != nil {
		return v, err
	}
	kept := *m // the fields that are stored in the headers
	id := in.columns[schema.RoleID]
	takesID := schema.DialectOf(l).TakesID(id)
	switch {
	case id.ReadOnly:
	case takesID && m.ID != "":
		v.ID = m.ID
		kept.ID = ""
	case !id.Default && (takesID || id.Kind == schema.KindUUID || id.Kind == schema.KindBytes):
		v.ID = schema.GenerateID(id)
	}
	if v.Unique != nil && v.Unique.HoldFor > 0 {
		v.Unique.ID = schema.GenerateID(id)
	}
	if !l.Has(schema.RoleHeaders) {
		kept.ContentType = "" // implied by the column's type
	}
	var err error
	switch v.Headers, err = schema.EncodeHeaders(&kept); {
	case err != nil:
		return v, err
	case v.Headers != nil && !l.Has(schema.RoleHeaders):
		return v, errors.New("Message.Headers, ID, CorrelationID, Type, ContentEncoding or ReplyTo is set, but the table has no Headers column")
	case v.Headers == nil && in.columns[schema.RoleHeaders].NotNull:
		v.Headers = "{}"
	}
	if len(m.Body) > 0 && in.columns[schema.RolePayload].ReadOnly {
		return v, errors.New("Message.Body is set, but the Payload column is generated")
	}
	if err := schema.CheckSize(m.Body, v.Headers); err != nil {
		return v, err
	}
	switch {
	case !in.ownsHolds || v.Unique == nil:
	case v.Unique.HoldFor > 0:
		if !l.OwnHold(&v, kept) && v.Unique.Kept {
			return v, errNoLink
		}
	case l.Has(schema.RoleSteps) && !backend.HoldsKeyWhileWaiting(&m.Unique): // only a table with steps resumes jobs
		l.RememberKey(&v, kept)
	}
	v.Payload = schema.DialectOf(l).Body(in.columns[schema.RolePayload], m.Body)
	for _, part := range [...]struct {
		what  string
		role  schema.Role
		value any
	}{
		{"To", schema.RoleGroup, v.Group}, {"Key", schema.RoleKey, v.Key}, {"ID", schema.RoleID, v.ID}, {"Headers", schema.RoleHeaders, v.Headers}, {"Priority", schema.RolePriority, v.Priority}, {"Body", schema.RolePayload, v.Payload},
	} {
		if _, binary := part.value.([]byte); part.value == nil || !binary && part.role != schema.RolePayload && part.value == checked[part.role] {
			continue
		}
		if err := l.Misfit(part.role, part.value); err != nil {
			return v, fmt.Errorf("cannot store %s: %w", part.what, err)
		}
		checked[part.role] = part.value
	}
	return v, nil
}

// checkedValues holds the last value that fit each column. The messages of a call mostly differ
// only in their bodies.
type checkedValues [schema.RoleCount]any
