package sqltest

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// This file injects failures for the conformance suite. Each rejected action has a side table of
// row ids, and a trigger that fails the action for those rows.

// faultInjector makes the database reject operations on one queue.
type faultInjector struct {
	t       testing.TB
	db      *engine.Database
	table   sqlq.Table
	dead    string
	created []string // the triggers created so far
}

// refuse implements settletest.Queue.Refuse.
func (r *faultInjector) refuse(ctx context.Context, action settle.Action, body []byte) (end func(context.Context) error, err error) {
	AllowFallbacks(r.t) // the fault may end between a group and its parts
	quote := r.db.Dialect.Quote
	name := "refused_" + strings.ReplaceAll(strings.ReplaceAll(action.String(), " ", "_"), "-", "_")
	event, when := r.change(action)
	if !slices.Contains(r.created, name) {
		r.created = append(r.created, name)
		when = fmt.Sprintf("EXISTS (SELECT 1 FROM %s AS r WHERE r.%s = OLD.%[2]s) AND %s", quote(name), quote(r.table.ID), when)
		texts := []string{fmt.Sprintf("CREATE TABLE %s AS SELECT %s FROM %s WHERE 1 = 0", quote(name), quote(r.table.ID), quote(r.table.Name))}
		for _, text := range append(texts, r.trigger("on_"+name, event, quote(r.table.Name), when)...) {
			if _, err := r.db.DB.Exec(ctx, text); err != nil {
				return nil, fmt.Errorf("%s: %w", text, err)
			}
		}
	}
	id, err := r.find(ctx, body)
	if err != nil {
		return nil, err
	}
	column := quote(r.table.ID)
	_, err = r.db.DB.Exec(ctx, fmt.Sprintf("INSERT INTO %s SELECT %s FROM %s WHERE %[2]s = %[4]s", quote(name), column, quote(r.table.Name), r.db.Dialect.Placeholder(1)), id)
	return func(ctx context.Context) error {
		return r.exec(ctx, fmt.Sprintf("DELETE FROM %s WHERE %s = %s", quote(name), column, r.db.Dialect.Placeholder(1)), id)
	}, err
}

// trigger returns the statements that create a trigger. The trigger rejects an UPDATE or a DELETE
// of each row that matches when.
func (r *faultInjector) trigger(name, event, table, when string) []string {
	do := TriggerErrors(r.db)[0].SQL
	switch r.db.Dialect.Name() {
	case "postgres":
		return []string{
			fmt.Sprintf("CREATE FUNCTION %s() RETURNS trigger LANGUAGE plpgsql AS $f$ BEGIN IF %s THEN %s; END IF; RETURN %s; END $f$", name, when, do, map[string]string{"UPDATE": "NEW", "DELETE": "OLD"}[event]),
			fmt.Sprintf("CREATE TRIGGER %s BEFORE %s ON %s FOR EACH ROW EXECUTE FUNCTION %[1]s()", name, event, table),
		}
	case "mysql":
		return []string{fmt.Sprintf("CREATE TRIGGER %s BEFORE %s ON %s FOR EACH ROW BEGIN IF %s THEN %s; END IF; END", name, event, table, when, do)}
	default:
		return []string{fmt.Sprintf("CREATE TRIGGER %s BEFORE %s ON %s WHEN %s BEGIN SELECT %s; END", name, event, table, when, do)}
	}
}

// change returns the kind of statement that performs the action, and a trigger condition that
// distinguishes it from other changes to the row.
func (r *faultInjector) change(action settle.Action) (event, when string) {
	t := &r.table
	quote := r.db.Dialect.Quote
	is := func(format string, columns ...string) string {
		var all []string
		for _, c := range columns {
			if c != "" {
				all = append(all, fmt.Sprintf(format, quote(c)))
			}
		}
		return strings.Join(append(all, "1 = 1"), " AND ")
	}
	const same = "(OLD.%[1]s = NEW.%[1]s OR OLD.%[1]s IS NULL AND NEW.%[1]s IS NULL)"
	_, locked := t.Form.(sqlq.RowLock)
	switch counts := t.Attempt != "" && !locked; {
	case action == settle.ActionDeadLetter && t.Group != "" && !strings.HasPrefix(r.dead, "table:"):
		return "UPDATE", is("OLD.%[1]s <> NEW.%[1]s", t.Group)
	case action == settle.ActionDeadLetter, action == settle.ActionAck && t.ProcessedAt == "":
		return "DELETE", "1 = 1"
	case action == settle.ActionAck:
		return "UPDATE", is("NEW.%s IS NOT NULL", t.ProcessedAt)
	case action == settle.ActionRetry && locked && t.Attempt != "", action == 0 && counts:
		return "UPDATE", is("NEW.%[1]s > OLD.%[1]s", t.Attempt)
	case action == settle.ActionRetry: // an immediate retry only clears the lease
		return "UPDATE", is(same, t.Attempt, t.RetryAfter, t.Group) + " AND " + is("NEW.%s IS NULL", t.LockedUntil, t.ProcessedAt)
	default:
		return "UPDATE", is("OLD.%[1]s IS NULL AND NEW.%[1]s IS NOT NULL", t.LockedUntil)
	}
}

// find returns the ID of the row with that body.
func (r *faultInjector) find(ctx context.Context, body []byte) (id any, err error) {
	quote := r.db.Dialect.Quote
	rows, err := r.db.DB.Query(ctx, fmt.Sprintf("SELECT %s, %s FROM %s", quote(r.table.ID), quote(r.table.Payload), quote(r.table.Name)))
	if err != nil {
		return nil, err
	}
	defer rows.Close()
	for rows.Next() {
		var one any
		var payload []byte
		if err := rows.Scan(&one, &payload); err != nil {
			return nil, err
		}
		if string(payload) == string(body) {
			id = one
		}
	}
	if id == nil {
		err = fmt.Errorf("no row has the payload %q", body)
	}
	return id, err
}

// exec runs a statement, and retries it if it conflicts with an open consumer.
func (r *faultInjector) exec(ctx context.Context, text string, args ...any) error {
	_, err := r.db.DB.Exec(ctx, text, args...)
	for err != nil && r.db.Dialect.Again(err) {
		_, err = r.db.DB.Exec(ctx, text, args...)
	}
	return err
}

// revoke implements settletest.Queue.Revoke by renaming the table.
func (r *faultInjector) revoke(ctx context.Context) (restore func(context.Context) error, err error) {
	AllowFallbacks(r.t) // the fault may end between a group and its parts
	name := r.db.Dialect.Quote(r.table.Name)
	away := r.db.Dialect.Quote("away")
	rename := func(from, to string) func(context.Context) error {
		return func(ctx context.Context) error {
			return r.exec(ctx, fmt.Sprintf("ALTER TABLE %s RENAME TO %s", from, to))
		}
	}
	return rename(away, name), rename(name, away)(ctx)
}
