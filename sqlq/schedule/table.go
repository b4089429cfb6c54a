package schedule

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/engine"
)

// This file is the SQL about the table with the last time of each entry, in words that every database takes. Times are text there, in UTC:
// exact, and to be read by people.

func (r *running) ref() string { return engine.QuotedName(r.db.Dialect, r.TableSchema, r.Table) }

func (r *running) create() string {
	q := r.db.Dialect.Quote
	return fmt.Sprintf("CREATE TABLE IF NOT EXISTS %s (\n    %s varchar(%d) NOT NULL PRIMARY KEY,\n    %s varchar(40) NOT NULL\n)", r.ref(), q("entry"), maxName, q("last_at"))
}

// text is a time as the table has it.
func text(at time.Time) string { return at.UTC().Format(time.RFC3339Nano) }

// databaseTime is what the database's clock says.
func (r *running) databaseTime(ctx context.Context) (now time.Time, err error) {
	d, c := r.db.Dialect, engine.Column{}
	var us int64
	err = r.query(ctx, r.db.DB, "SELECT "+d.Out(engine.RoleCreatedAt, c, d.Now(c)), nil, func(rows engine.Rows) error { return rows.Scan(&us) })
	return time.UnixMicro(us), err
}

// stamp is the last time of an entry as the table has it: a person may have written it.
type stamp string

func (s stamp) time() (time.Time, error) {
	at, err := time.Parse(time.RFC3339Nano, string(s))
	if err != nil {
		err = fmt.Errorf("schedule: invalid last_at %q: use the format %q, or delete the row to restart the entry", string(s), text(time.Unix(0, 0)))
	}
	return at, err
}

// last returns the last time of each entry that has begun.
func (r *running) last(ctx context.Context) (map[string]stamp, error) {
	q := r.db.Dialect.Quote
	all := make(map[string]stamp)
	err := r.query(ctx, r.db.DB, fmt.Sprintf("SELECT %s, %s FROM %s", q("entry"), q("last_at"), r.ref()), nil, func(rows engine.Rows) error {
		var id, at string
		err := rows.Scan(&id, &at)
		all[id] = stamp(at)
		return err
	})
	if err != nil && r.db.Answered(err) {
		if wrong := r.look(ctx, r.db.DB); wrong != nil {
			return nil, wrong
		}
	}
	return all, err
}

// look refuses a table that is not there, or that is another's of the same name.
func (r *running) look(ctx context.Context, ex engine.Execer) error {
	there, err := r.db.Dialect.Found(ctx, ex, r.TableSchema, r.Table)
	if err != nil {
		return nil // whoever uses the table hears of it
	}
	if len(there) == 0 {
		return &settle.ConfigError{Source: r.name, Setting: "Table", Reason: "table does not exist", Fix: "create it with CreateTable or the SQL from Schema, or correct the name"}
	}
	for _, name := range []string{"entry", "last_at"} {
		if !slices.ContainsFunc(there, func(c engine.Column) bool { return strings.EqualFold(c.Name, name) }) {
			return &settle.ConfigError{Source: r.name, Setting: "Table", Reason: fmt.Sprintf("not a schedule table: no column %q", name), Fix: "set Table to another name"}
		}
	}
	return nil
}

// try refuses a table that cannot serve. SQLite reads one without the columns and says nothing, and a right to update is not missed before a message is due.
func (r *running) try(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, r.patience)
	defer cancel()
	var err error
	if r.weak, err = r.db.CheckPool(ctx, r.name); err != nil {
		return err
	}
	schema, err := r.db.SchemaOf(ctx, r.db.DB, r.TableSchema, r.Table)
	if err != nil {
		return r.explain("locating the table", err)
	}
	r.TableSchema = schema // whatever search path a pooled connection has later
	if err := r.look(ctx, r.db.DB); err != nil {
		return err
	}
	err = r.explain("checking the table", r.db.Transact(ctx, r.db.DB, func(ex engine.Execer) error {
		_, err := r.set(ctx, ex, "", "", time.Unix(0, 0)) // which no entry is
		return err
	}))
	var config *settle.ConfigError
	if errors.As(err, &config) {
		return err
	}
	return nil
}

// begin inserts the row of an entry. Another process may do so as well, and one of them is first.
func (r *running) begin(ctx context.Context, p *plan, at time.Time) error {
	q := r.db.Dialect.Quote
	err := r.db.Transact(ctx, r.db.Durable, func(ex engine.Execer) error {
		n, err := r.exec(ctx, ex, fmt.Sprintf("INSERT INTO %s (%s, %s) VALUES (:id, :at)", r.ref(), q("entry"), q("last_at")), engine.Args{"id": p.id, "at": text(at)})
		if err == nil && n == 0 {
			return engine.KeptOut(r.Table) // or it would begin anew each time, and never publish
		}
		return err
	})
	if err == nil {
		return nil
	}
	known, unread := r.last(ctx)
	if _, begun := known[p.id]; begun {
		return nil
	}
	return errors.Join(err, unread)
}

// move applies a change. It reports false if another process has changed the row first.
func (r *running) move(ctx context.Context, ex engine.Execer, c change) (bool, error) {
	if c.to.IsZero() {
		is, err := r.lock(ctx, ex, c.id)
		return is == c.from, err
	}
	n, err := r.set(ctx, ex, c.id, c.from, c.to)
	if err != nil || text(c.to) == string(c.from) {
		return n > 0, err
	}
	is, err := r.lock(ctx, ex, c.id)
	if err == nil && is == c.from { // or it would be published again and again, or never
		err = errors.New("last_at is unchanged after the UPDATE: a trigger, rule or policy suppresses it; allow updates of this table")
	}
	return n > 0 && err == nil, err
}

// lock locks a row and returns its last time.
func (r *running) lock(ctx context.Context, ex engine.Execer, id string) (is stamp, err error) {
	q := r.db.Dialect.Quote
	query := r.db.Dialect.Latest(fmt.Sprintf("SELECT %s FROM %s WHERE %s = :id", q("last_at"), r.ref(), q("entry")))
	err = r.query(ctx, ex, query, engine.Args{"id": id}, func(rows engine.Rows) error { return rows.Scan((*string)(&is)) })
	return is, err
}

func (r *running) set(ctx context.Context, ex engine.Execer, id string, from stamp, to time.Time) (int64, error) {
	q := r.db.Dialect.Quote
	return r.exec(ctx, ex, fmt.Sprintf("UPDATE %s SET %s = :to WHERE %s = :id AND %[2]s = :from", r.ref(), q("last_at"), q("entry")),
		engine.Args{"id": id, "from": string(from), "to": text(to)})
}

func (r *running) exec(ctx context.Context, ex engine.Execer, query string, args engine.Args) (int64, error) {
	bound, values, err := engine.Bind(r.db.Dialect, query, args)
	if err != nil {
		return 0, err
	}
	return ex.Exec(ctx, bound, values...)
}

func (r *running) query(ctx context.Context, ex engine.Execer, query string, args engine.Args, read func(engine.Rows) error) error {
	if args == nil {
		args = engine.Args{}
	}
	args["now"] = time.Now().UnixMicro() // of a database in the process
	bound, values, err := engine.Bind(r.db.Dialect, query, args)
	if err != nil {
		return err
	}
	rows, err := ex.Query(ctx, bound, values...)
	if err != nil {
		return err
	}
	for err == nil && rows.Next() {
		err = read(rows)
	}
	return errors.Join(err, rows.Err(), rows.Close())
}
