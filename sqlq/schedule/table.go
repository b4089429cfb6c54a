package schedule

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/hook"
	"github.com/settlemq/settle/sqlq/internal/admission"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file has the SQL for the table that stores each entry's last time. It is portable across the
// databases. Times are stored as UTC text, which is exact and readable.

func (r *runner) create() string {
	q := r.table.DB.Dialect.Quote
	return fmt.Sprintf("CREATE TABLE IF NOT EXISTS %s (\n    %s varchar(%d) NOT NULL PRIMARY KEY,\n    %s varchar(40) NOT NULL\n)", r.table.Ref(), q("entry"), maxName, q("last_at"))
}

// formatTime formats a time for the table.
func formatTime(at time.Time) string { return at.UTC().Format(time.RFC3339Nano) }

// databaseTime reads the database's clock.
func (r *runner) databaseTime(ctx context.Context) (time.Time, error) {
	return r.timeOn(ctx, r.table.DB.DB)
}

func (r *runner) timeOn(ctx context.Context, ex driver.Execer) (time.Time, error) {
	var us int64
	_, err := r.table.QueryRow(ctx, ex, "SELECT "+r.table.Clock(), schema.Args{}, &us)
	return time.UnixMicro(us), err
}

// stamp is an entry's last time as it is stored. It may be invalid after a manual edit.
type stamp string

func (s stamp) time() (time.Time, error) {
	at, err := time.Parse(time.RFC3339Nano, string(s))
	if err != nil {
		err = fmt.Errorf("schedule: invalid last_at %q: use the format %q, or delete the row to restart the entry", string(s), formatTime(time.Unix(0, 0)))
	}
	return at, err
}

// allRows returns the last time of every row, by id.
func (r *runner) allRows(ctx context.Context) (map[string]stamp, error) {
	return r.allRowsOn(ctx, database.Reader(r.table.DB))
}

func (r *runner) allRowsOn(ctx context.Context, ex driver.Execer) (map[string]stamp, error) {
	q := r.table.DB.Dialect.Quote
	all := make(map[string]stamp)
	err := r.table.Query(ctx, ex, fmt.Sprintf("SELECT %s, %s FROM %s", q("entry"), q("last_at"), r.table.Ref()), schema.Args{}, func(rows driver.Rows) error {
		var id, at string
		err := rows.Scan(&id, &at)
		all[id] = stamp(at)
		return err
	})
	if err != nil && r.table.DB.Answered(err) {
		if invalid, _ := r.table.Check(ctx); invalid != nil {
			return nil, invalid
		}
	}
	return all, err
}

// checkAtStart checks the pool and the table at start. Reads alone would not be enough: SQLite treats a
// missing quoted column as a string, and a missing UPDATE privilege would show only when a message
// is due.
func (r *runner) checkAtStart(ctx context.Context) error {
	ctx, end := database.Admit(hook.SQLOnce(ctx), r.table.DB, admission.Chore, r.table.Name, r.lockTimeout)
	defer end()
	r.weak = r.table.PoolWarnings(ctx)
	home, err := r.table.Locate(ctx)
	if err != nil {
		return r.table.Explain("locating the table", err)
	}
	r.table.Schema = home                                 // independent of a pooled connection's later search path
	if invalid, _ := r.table.Check(ctx); invalid != nil { // the next statement reports other errors
		return invalid
	}
	text, args := r.update(change{to: time.Unix(0, 0)}) // matches no row
	_, err = r.table.Write(ctx, text, args)
	err = r.table.Explain("checking the table", err)
	if _, ok := errors.AsType[*settle.ConfigError](err); ok {
		return err
	}
	return nil
}

// insertRow inserts an entry's row. It returns an [*overtakenError] if the row exists.
func (r *runner) insertRow(ctx context.Context, p *entryState, at time.Time) error {
	ctx, end := database.Admit(ctx, r.table.DB, admission.Poll, r.table.Name, 0)
	defer end()
	q := r.table.DB.Dialect.Quote
	err := database.TransactLimited(ctx, r.table.DB, r.table.DB.Durable, func(ex driver.Execer) error {
		n, err := r.table.Exec(ctx, ex, fmt.Sprintf("INSERT INTO %s (%s, %s) VALUES (:id, :at)", r.table.Ref(), q("entry"), q("last_at")), schema.Args{"id": p.id, "at": formatTime(at)})
		if err == nil && n == 0 {
			return schema.KeptOut(r.Table) // otherwise the entry would restart on every poll and never publish
		}
		return err
	})
	if err == nil {
		return nil
	}
	known, readErr := r.allRowsOn(ctx, database.Primary(r.table.DB))
	if is, begun := known[p.id]; begun {
		return &overtakenError{p.id, is}
	}
	return errors.Join(err, readErr)
}

// overtakenError reports that a row is not as it was read. Another process has changed it, or a replica
// has answered the read.
type overtakenError struct {
	id string
	is stamp // empty if the row is missing
}

func (*overtakenError) Error() string { return "another process advanced the entry" }

func isOvertaken(err error) bool {
	_, ok := errors.AsType[*overtakenError](err)
	return ok
}

// move applies changes in order, or returns an [*overtakenError]. It sends them together, except that
// a change with before reads the clock once the earlier rows are locked.
func (r *runner) move(ctx context.Context, ex driver.Execer, changes ...change) error {
	var moves []*rowMove
	for _, c := range changes {
		if c.afterwards != nil {
			continue
		}
		if !c.before.IsZero() {
			if err := r.sendMoves(ctx, ex, moves); err != nil {
				return err
			}
			moves = nil
			now, err := r.timeOn(ctx, ex)
			if err != nil {
				return err
			}
			if !now.Before(c.before) {
				c.to = time.Time{}
			}
		}
		moves = append(moves, &rowMove{change: c})
	}
	return r.sendMoves(ctx, ex, moves)
}

// rowMove is a change with the results of its statements.
type rowMove struct {
	change
	updated int64
	is      stamp // after the update
}

// sendMoves updates each row and reads it again, which locks it unless the change is unlocked.
func (r *runner) sendMoves(ctx context.Context, ex driver.Execer, moves []*rowMove) error {
	if len(moves) == 0 {
		return nil
	}
	var steps []driver.Step
	for _, m := range moves {
		if !m.to.IsZero() {
			update, err := r.table.Step(r.update(m.change))
			if err != nil {
				return err
			}
			update.Touched = func(n int64) { m.updated = n }
			steps = append(steps, update)
		}
		reread, err := r.table.Step(r.reread(m.change))
		if err != nil {
			return err
		}
		reread.Rows = func(rows driver.Rows) error {
			if !rows.Next() {
				return nil
			}
			return rows.Scan((*string)(&m.is))
		}
		steps = append(steps, reread)
	}
	if err := ex.Batch(ctx, steps); err != nil {
		return err
	}
	for _, m := range moves {
		switch {
		case m.updated == 0 && m.is != m.from:
			return &overtakenError{m.id, m.is}
		case m.is == m.from && !m.to.IsZero() && formatTime(m.to) != string(m.is): // the instant would be published repeatedly, or never
			return errors.New("last_at is unchanged after the UPDATE: a trigger, rule or policy suppresses it; allow updates of this table")
		}
	}
	return nil
}

// reread returns the query for the last time of a change's row.
func (r *runner) reread(c change) (string, schema.Args) {
	q := r.table.DB.Dialect.Quote
	query := fmt.Sprintf("SELECT %s FROM %s WHERE %s = :id", q("last_at"), r.table.Ref(), q("entry"))
	if !c.unlocked {
		query = r.table.DB.Dialect.Latest(query)
	}
	return query, schema.Args{"id": c.id}
}

func (r *runner) set(ctx context.Context, ex driver.Execer, id string, from stamp, to time.Time) (int64, error) {
	text, args := r.update(change{id: id, from: from, to: to})
	return r.table.Exec(ctx, ex, text, args)
}

// update returns the statement that applies a change if its row is as it was read.
func (r *runner) update(c change) (string, schema.Args) {
	q := r.table.DB.Dialect.Quote
	return fmt.Sprintf("UPDATE %s SET %s = :to WHERE %s = :id AND %[2]s = :from", r.table.Ref(), q("last_at"), q("entry")),
		schema.Args{"id": c.id, "from": string(c.from), "to": formatTime(c.to)}
}

// writeAfterwards applies the changes that depend on the result of a publish.
func (r *runner) writeAfterwards(ctx context.Context, ex driver.Execer, changes []change, result publication) error {
	q := r.table.DB.Dialect.Quote
	statement := fmt.Sprintf("UPDATE %s SET %s = :to WHERE %s = :id", r.table.Ref(), q("last_at"), q("entry"))
	for _, c := range changes {
		if c.afterwards == nil {
			continue
		}
		if to := c.afterwards(result); !to.IsZero() {
			if _, err := r.table.Exec(ctx, ex, statement, schema.Args{"id": c.id, "to": formatTime(to)}); err != nil {
				return err
			}
		}
	}
	return nil
}
