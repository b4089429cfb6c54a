package sqlite

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

func busy(err error) bool {
	c := code(err)
	return c == codeBusy || c == codeLocked
}

// Explain returns what is wrong with a database that answers with err, as a
// ConfigError if no second try can help.
func (d dialect) Explain(source string, err error) error {
	if d.path != "" && code(err) != 0 {
		err = fmt.Errorf("file %q: %w", d.path, err)
	}
	refusal := func(reason, fix string) error {
		return &settle.ConfigError{Source: source, Setting: "database", Reason: reason, Fix: fix, Err: err}
	}
	switch code(err) {
	case codeReadOnly:
		return refusal("it is read-only", "give the process write access to the file and its directory, and mount the volume writable")
	case codeCantOpen:
		return refusal("the file cannot be opened", "check that the path is not a directory, that its directory exists, and that both are writable")
	case codeNotADB:
		return refusal("the file is not a SQLite database", "correct the path")
	case codeCorrupt:
		return refusal("the file is damaged", "restore it from a backup, or recover it with the sqlite3 shell")
	case codeFull:
		return fmt.Errorf("%s: the disk is full, or the database has reached its size limit; free some space: %w", source, err)
	case codeBusy, codeLocked:
		return fmt.Errorf("%s: the database is locked by another connection; end its transaction, or raise BusyTimeout: %w", source, err)
	default:
		return fmt.Errorf("%s: %w", source, err)
	}
}

// Check sees that the database can be written to, how it keeps what is
// committed, and that an index serves the claims.
func (d dialect) Check(ctx context.Context, db engine.DB, l *engine.Layout, source string) ([]error, error) {
	conn, err := db.Conn(ctx)
	if err != nil {
		return nil, d.Explain(source, err)
	}
	weak, err := d.check(ctx, conn, l, source)
	if err := errors.Join(err, conn.Close()); err != nil {
		return nil, err
	}
	return weak, nil
}

// CheckPool runs the checks that need no table, for [engine.Database.CheckPool].
func (d dialect) CheckPool(ctx context.Context, db engine.DB, source string) ([]error, error) {
	conn, err := db.Conn(ctx)
	if err != nil {
		return nil, err
	}
	k := &look{d: d, c: conn, l: new(engine.Layout), source: source}
	err = errors.Join(k.kept(ctx), conn.Close())
	return k.weak, err
}

func (d dialect) check(ctx context.Context, conn engine.Conn, l *engine.Layout, source string) ([]error, error) {
	tx, err := conn.Begin(ctx)
	if err != nil {
		return nil, d.Explain(source, err)
	}
	// Not even a transaction that writes nothing finds a read-only file, nor a trigger that names what is not there.
	_, err = tx.Exec(ctx, fmt.Sprintf("DELETE FROM %s WHERE 0", l.Ref()))
	for _, r := range []engine.Role{engine.RoleAttempt, engine.RoleRetryAfter, engine.RoleLockedUntil, engine.RoleProcessedAt} {
		if err == nil && l.Has(r) {
			_, err = tx.Exec(ctx, fmt.Sprintf("UPDATE %s SET %s = NULL WHERE 0", l.Ref(), l.Q(r)))
		}
	}
	if err := errors.Join(err, tx.Rollback(ctx)); err != nil {
		if absent.MatchString(err.Error()) {
			return nil, &settle.ConfigError{
				Source: source, Setting: "database", Reason: "rows cannot be updated or deleted: a trigger refers to a missing object", Fix: "create the object that the error names, or drop the trigger", Err: err,
			}
		}
		return nil, d.Explain(source, err)
	}
	k := &look{d: d, c: conn, l: l, source: source}
	if k.slow, err = d.slow(ctx, conn, l); err != nil {
		return nil, d.Explain(source, err)
	}
	for _, step := range []func(context.Context) error{k.kept, k.times, k.triggers, k.references, k.uniques, k.groups, k.constraints} {
		if err := step(ctx); err != nil {
			return nil, d.Explain(source, err)
		}
	}
	for _, i := range k.slow {
		add, _ := d.AddIndex(l, &i)
		k.weak = append(k.weak, i.Missing(source, add))
	}
	return k.weak, nil
}

// groups refuses a group that the column takes for the other.
func (k *look) groups(ctx context.Context) error {
	if err := k.l.Grouped(ctx, k.c, k.source); err != nil || !k.l.Has(engine.RoleGroup) {
		return err
	}
	if enforced, err := text(ctx, k.c, "PRAGMA foreign_keys"); err != nil || enforced == "0" {
		return err
	}
	var table, column string
	var parents [][2]string
	err := k.each(ctx, []any{&table, &column}, func() { parents = append(parents, [2]string{engine.QuotedName(dialect{}, k.l.Schema, table), column}) },
		// Where the column is not named it is the parent's primary key.
		`SELECT f."table", c FROM (SELECT *, coalesce("to", (SELECT name FROM pragma_table_info("table", ?2) WHERE pk = seq + 1)) AS c FROM pragma_foreign_key_list(?1, ?2)) AS f
		WHERE "from" = ?3 COLLATE NOCASE AND c IS NOT NULL`, k.l.Name, k.schema(), k.l.Group)
	for _, p := range parents {
		if err == nil {
			err = k.l.Named(ctx, k.c, k.source, p[0], dialect{}.Quote(p[1]))
		}
	}
	return err
}

// times tells of text in the place of times.
func (k *look) times(ctx context.Context) error {
	texts, err := k.d.textTimes(ctx, k.c, k.l)
	for _, column := range texts {
		k.note("column %q contains text in waiting rows, so they never become due; store microseconds since 1970", column)
	}
	return err
}

func text(ctx context.Context, db engine.Execer, query string) (string, error) {
	rows, err := db.Query(ctx, query)
	if err != nil {
		return "", err
	}
	var s string
	if rows.Next() {
		err = rows.Scan(&s)
	}
	return s, errors.Join(err, rows.Err(), rows.Close())
}

// textTimes returns the time columns in which it finds text: RetryAfter at the end of
// the index, LockedUntil among the first rows that are due.
func (d dialect) textTimes(ctx context.Context, db engine.Execer, l *engine.Layout) ([]string, error) {
	const latest = "9223372036854775807" // no number; text comes after it
	var found []string
	look := func(r engine.Role, query string) error {
		s, args, err := engine.CompileFor(d, l, query)
		if err != nil {
			return err
		}
		rows, err := db.Query(ctx, s, args...)
		if err != nil {
			return err
		}
		if rows.Next() {
			found = append(found, l.Column(r).Name)
		}
		return errors.Join(rows.Err(), rows.Close())
	}
	if l.Has(engine.RoleRetryAfter) {
		c := "t." + l.Q(engine.RoleRetryAfter)
		query := fmt.Sprintf("SELECT 1 FROM %s AS t WHERE %s AND %s > %s LIMIT 1", l.Ref(), l.Mine("t"), c, latest)
		if l.Has(engine.RolePriority) {
			query = levels(l) + fmt.Sprintf("SELECT 1 FROM settle_levels AS v WHERE EXISTS (SELECT 1 FROM %s AS t WHERE %s AND t.%s IS v.p AND %s > %s) LIMIT 1",
				l.Ref(), l.Mine("t"), l.Q(engine.RolePriority), c, latest)
		}
		if err := look(engine.RoleRetryAfter, query); err != nil {
			return nil, err
		}
	}
	if l.Has(engine.RoleLockedUntil) {
		first := strings.ReplaceAll(pickColumns(l, "", "t."+l.Q(engine.RoleLockedUntil)), ":limit", fmt.Sprint(maxLooks))
		if err := look(engine.RoleLockedUntil, fmt.Sprintf("SELECT 1 FROM (%s) WHERE a > %s LIMIT 1", first, latest)); err != nil {
			return nil, err
		}
	}
	return found, nil
}

// slow returns the indexes that the table needs and does not have, by what SQLite
// plans to do.
func (d dialect) slow(ctx context.Context, db engine.Execer, l *engine.Layout) ([]engine.Index, error) {
	heads := *l
	heads.Runs = false // which needs the same indexes, and sorts what it has found
	l = &heads
	var queries []string
	if _, ok := l.Form.(sqlq.AdvisoryLock); ok {
		queries = []string{pick(l, "")}
	} else if c := d.Claim(l); c.Second == "" {
		queries = []string{c.Rows}
	} else {
		queries = []string{c.Rows, c.Second}
	}
	needed := l.Indexes()
	if len(needed) == 0 {
		return nil, nil
	}
	// A plan may do without an index that is there, on a table that was analysed when it was small.
	there, err := catalogued(ctx, db, l, needed)
	if there || err != nil {
		return nil, err
	}
	var missing []engine.Index
	for i, q := range queries {
		served, err := d.served(ctx, db, l, q)
		if err != nil {
			return nil, err
		}
		if served {
			continue
		}
		if i == 0 && !l.FIFO {
			return needed[:1], nil
		}
		missing = needed
	}
	return missing, nil
}

var (
	sorts     = regexp.MustCompile(`USE TEMP B-TREE FOR ORDER BY`)
	scans     = regexp.MustCompile(`^SCAN (t|o)($| )`)
	usedIndex = regexp.MustCompile(`^(?:SEARCH|SCAN) (?:t|o) USING (?:COVERING )?INDEX (.*?)(?: \(.*\))?$`)
)

// served reports whether an index serves a query: whether SQLite neither sorts
// for it nor reads all of the table, nor all the rows that are processed, and looks for rows
// of one priority at a time.
func (d dialect) served(ctx context.Context, db engine.Execer, l *engine.Layout, query string) (bool, error) {
	plan, err := d.plan(ctx, db, query)
	if err != nil {
		return false, err
	}
	levels := false
	sorted := strings.Contains(query, "settle_lines") || strings.Contains(query, "settle_due") // a few rows, at the end
	for _, step := range plan {
		used := usedIndex.FindStringSubmatch(step)
		switch {
		case sorts.MatchString(step) && !sorted:
			return false, nil
		case used == nil && scans.MatchString(step):
			return false, nil
		case used != nil && l.Has(engine.RoleProcessedAt):
			ok, err := leavesOutProcessed(ctx, db, l, used[1])
			if !ok || err != nil {
				return false, err
			}
		}
		levels = levels || strings.Contains(step, l.Priority+"=?") && (!l.Has(engine.RoleRetryAfter) || strings.Contains(step, l.RetryAfter+"<?"))
	}
	return levels || !l.Has(engine.RolePriority), nil
}

// plan returns the steps of a query's plan.
func (d dialect) plan(ctx context.Context, db engine.Execer, query string) ([]string, error) {
	s, args, err := engine.Compile(d, query)
	if err != nil {
		return nil, err
	}
	rows, err := db.Query(ctx, "EXPLAIN QUERY PLAN "+s, args...)
	if err != nil {
		return nil, err
	}
	var steps []string
	for rows.Next() {
		var id, parent, unused int
		var step string
		if err := rows.Scan(&id, &parent, &unused, &step); err != nil {
			_ = rows.Close()
			return nil, err
		}
		steps = append(steps, step)
	}
	err = rows.Err()
	return steps, errors.Join(err, rows.Close())
}

// leavesOutProcessed reports whether an index is partial or has the ProcessedAt column, so
// that rows which are processed do not stand before those that wait.
func leavesOutProcessed(ctx context.Context, db engine.Execer, l *engine.Layout, name string) (bool, error) {
	var schema any
	if l.Schema != "" {
		schema = l.Schema
	}
	rows, err := db.Query(ctx, `SELECT 1 FROM pragma_index_list(?1, ?3) WHERE name = ?2 AND partial
		UNION ALL SELECT 1 FROM pragma_index_info(?2, ?3) WHERE name = ?4`, l.Name, name, schema, l.ProcessedAt)
	if err != nil {
		return false, err
	}
	ok := rows.Next()
	return ok, errors.Join(rows.Err(), rows.Close())
}

// catalogued reports whether the table has the indexes that claims need as they are recommended, or with more behind it, or of all rows.
func catalogued(ctx context.Context, db engine.Execer, l *engine.Layout, needed []engine.Index) (bool, error) {
	schema := "main"
	if l.Schema != "" {
		schema = l.Schema
	}
	// The columns of an index in its order, a minus before one that goes down, and behind them what it is of.
	rows, err := db.Query(ctx, fmt.Sprintf(`SELECT (SELECT group_concat(CASE WHEN "desc" THEN '-' ELSE '' END || coalesce(name, '()') || ',', '') FROM (SELECT * FROM pragma_index_xinfo(i.name, ?2) WHERE "key" ORDER BY seqno)),
		i.partial, coalesce((SELECT sql FROM %s.sqlite_master AS m WHERE m.name = i.name), '') FROM pragma_index_list(?1, ?2) AS i`, quote(schema)), l.Name, schema)
	if err != nil {
		return false, err
	}
	found := make([]bool, len(needed))
	for rows.Next() {
		var columns, made string
		var partial bool
		if err := rows.Scan(&columns, &partial, &made); err != nil {
			return false, errors.Join(err, rows.Close())
		}
		for n, i := range needed {
			want := ""
			for _, r := range i.Columns {
				if r == engine.RolePriority {
					want += "-"
				}
				want += l.Columns()[r] + ","
			}
			made = strings.Join(strings.Fields(strings.NewReplacer("`", "", `"`, "", "[", "", "]", "", "(", " ", ")", " ").Replace(strings.ToLower(made))), " ")
			of := slices.ContainsFunc(i.Alike(), func(conditions []engine.Condition) bool {
				var only []string
				for _, c := range conditions {
					only = append(only, strings.ToLower(c.SQL(l.Columns()[c.Role])))
				}
				return partial == (only != nil) && (!partial || strings.HasSuffix(made, " where "+strings.Join(only, " and ")))
			})
			found[n] = found[n] || of && strings.HasPrefix(strings.ToLower(columns), strings.ToLower(want))
		}
	}
	all := found[0]
	if l.FIFO {
		for n, i := range needed {
			all = all && (found[n] || i.Suffix == "processed")
		}
	}
	return all, errors.Join(rows.Err(), rows.Close())
}
