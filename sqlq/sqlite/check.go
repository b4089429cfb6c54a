package sqlite

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/hook"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/replay"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

func busy(err error) bool {
	c := code(err)
	return c == codeBusy || c == codeLocked
}

// Explain adds the source and a fix to err. It returns a ConfigError if a retry cannot help.
func (d dialect) Explain(source string, err error) error {
	if d.path != "" && code(err) != 0 {
		err = fmt.Errorf("file %q: %w", d.path, err)
	}
	configError := func(reason, fix string) error {
		return &settle.ConfigError{Source: source, Setting: hook.SettingDatabase, Reason: reason, Fix: fix, Err: err}
	}
	if err != nil && strings.Contains(err.Error(), "unknown database") { // it has no code of its own
		return fmt.Errorf("%s: no database of that name is attached; remove Table.Schema, and use app.Config.TablePrefix to separate tables: %w", source, err)
	}
	err = d.explainTempFile(err)
	if errors.As(err, new(*hintedError)) {
		return fmt.Errorf("%s: %w", source, err)
	}
	switch code(err) {
	case codeReadOnly:
		return configError("it is read-only", "give the process write access to the file and its directory, and mount the volume writable")
	case codeCantOpen:
		return configError("the file cannot be opened", "check that the path is not a directory, that its directory exists, and that both are writable; "+
			"if only large statements fail, "+tempDirFix)
	case codeNotADB:
		return configError("the file is not a SQLite database", "correct the path")
	case codeCorrupt:
		return configError("the file is damaged", "restore it from a backup, or recover it with the sqlite3 shell")
	case codeFull:
		return fmt.Errorf("%s: the disk is full, or the database has reached its size limit; free some space: %w", source, err)
	case codeBusy, codeLocked:
		return fmt.Errorf("%s: the database is locked by another connection; end its transaction, or raise BusyTimeout: %w", source, err)
	default:
		return fmt.Errorf("%s: %w", source, err)
	}
}

// Check implements schema.Dialect. It checks that the database is writable and durable, and checks
// the table and its indexes.
func (d dialect) Check(ctx context.Context, db driver.DB, l *schema.Layout, source string) ([]error, error) {
	conn, err := db.Conn(ctx)
	if err != nil {
		return nil, d.Explain(source, err)
	}
	warnings, err := d.check(ctx, sharedQueries{conn}, l, source)
	if err := errors.Join(err, conn.Close()); err != nil {
		return nil, err
	}
	return warnings, nil
}

// CheckPool runs the checks that need no table, for [engine.Database.CheckPool].
func (d dialect) CheckPool(ctx context.Context, db driver.DB, source string) ([]error, error) {
	conn, err := db.Conn(ctx)
	if err != nil {
		return nil, err
	}
	k := &checker{d: d, c: conn, l: new(schema.Layout), source: source}
	err = errors.Join(k.checkDurability(ctx), conn.Close())
	return k.warnings, err
}

// sharedQueries is a connection whose results are shared by the queues of a table that start together.
type sharedQueries struct{ driver.Conn }

func (c sharedQueries) Query(ctx context.Context, sql string, args ...any) (driver.Rows, error) {
	return replay.Query(ctx, sql, args, func() (replay.Rows, error) { return c.Conn.Query(ctx, sql, args...) })
}

// checkWrites runs writes that match no row. An empty transaction detects neither a read-only file nor
// a trigger that refers to a missing object.
func checkWrites(ctx context.Context, conn driver.Conn, l *schema.Layout) error {
	writes := []string{fmt.Sprintf("DELETE FROM %s WHERE 0", l.Ref())}
	for _, r := range []schema.Role{schema.RoleAttempt, schema.RoleRetryAfter, schema.RoleLockedUntil, schema.RoleProcessedAt} {
		if l.Has(r) {
			writes = append(writes, fmt.Sprintf("UPDATE %s SET %s = NULL WHERE 0", l.Ref(), l.Q(r)))
		}
	}
	return replay.Check(ctx, strings.Join(writes, "; "), func() error {
		tx, err := conn.Begin(ctx)
		if err != nil {
			return err
		}
		for _, write := range writes {
			if _, err = tx.Exec(ctx, write); err != nil {
				break
			}
		}
		return errors.Join(err, tx.Rollback(ctx))
	})
}

func (d dialect) check(ctx context.Context, conn driver.Conn, l *schema.Layout, source string) (_ []error, err error) {
	if err := checkWrites(ctx, conn, l); err != nil {
		if missingObject.MatchString(err.Error()) {
			return nil, &settle.ConfigError{
				Source: source, Setting: hook.SettingDatabase, Reason: "rows cannot be updated or deleted: a trigger refers to a missing object", Fix: "create the object that the error names, or drop the trigger", Err: err,
			}
		}
		return nil, d.Explain(source, err)
	}
	k := &checker{d: d, c: conn, l: l, source: source}
	if k.missing, err = d.missingIndexes(ctx, conn, l); err != nil {
		return nil, d.Explain(source, err)
	}
	for _, step := range []func(context.Context) error{k.checkDurability, k.checkLeaseTimes, k.checkTriggers, k.checkForeignKeys, k.checkUniqueIndexes, k.checkGroup, k.checkConstraints} {
		if err := step(ctx); err != nil {
			return nil, d.Explain(source, err)
		}
	}
	for _, i := range k.missing {
		add, _ := d.AddIndex(l, &i)
		k.warnings = append(k.warnings, i.Missing(source, add))
	}
	return k.warnings, nil
}

// checkGroup rejects a group that its column would alter, or that a foreign key would reject.
func (k *checker) checkGroup(ctx context.Context) error {
	if err := k.l.Grouped(ctx, k.c, k.source); err != nil || !k.l.Has(schema.RoleGroup) {
		return err
	}
	if enforced, err := queryString(ctx, k.c, "PRAGMA foreign_keys"); err != nil || enforced == "0" {
		return err
	}
	var table, column string
	var parents [][2]string
	err := k.eachRow(ctx, []any{&table, &column}, func() { parents = append(parents, [2]string{schema.QuotedName(dialect{}, k.l.Schema, table), column}) },
		// A foreign key without a column refers to the parent's primary key.
		`SELECT f."table", c FROM (SELECT *, coalesce("to", (SELECT name FROM pragma_table_info("table", ?2) WHERE pk = seq + 1)) AS c FROM pragma_foreign_key_list(?1, ?2)) AS f
		WHERE "from" = ?3 COLLATE NOCASE AND c IS NOT NULL`, k.l.Name, k.schema(), k.l.Group)
	for _, p := range parents {
		if err == nil {
			err = k.l.Named(ctx, k.c, k.source, p[0], dialect{}.Quote(p[1]))
		}
	}
	return err
}

// checkLeaseTimes warns if the LockedUntil column of the first due rows contains text.
func (k *checker) checkLeaseTimes(ctx context.Context) error {
	l := k.l
	if !l.Has(schema.RoleLockedUntil) {
		return nil
	}
	first := strings.ReplaceAll(selectDue(l, "", "t."+l.Q(schema.RoleLockedUntil)), ":limit", fmt.Sprint(maxDueScan))
	query, args, err := schema.CompileFor(k.d, l, fmt.Sprintf("SELECT 1 FROM (%s) WHERE a > %s LIMIT 1", first, maxInteger))
	if err != nil {
		return err
	}
	found, err := returnsRow(ctx, k.c, query, args...)
	if found {
		k.warn("column %q contains text in waiting rows, so their leases never end; store NULL, or microseconds since 1970", l.LockedUntil)
	}
	return err
}

func queryString(ctx context.Context, db driver.Execer, query string) (string, error) {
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

// missingIndexes returns the indexes that the table needs and lacks, judging by the query plans.
func (d dialect) missingIndexes(ctx context.Context, db driver.Execer, l *schema.Layout) ([]schema.Index, error) {
	heads := *l
	heads.Runs = false // runs need the same indexes, but also sort their result
	l = &heads
	var queries []string
	if _, ok := l.Form.(sqlq.AdvisoryLock); ok {
		queries = []string{selectDueIDs(l, "")}
	} else if c := d.Claim(l); c.Second == "" {
		queries = []string{c.Rows}
	} else {
		queries = []string{c.Rows, c.Second}
	}
	needed := l.Indexes()
	if len(needed) == 0 {
		return nil, nil
	}
	// A plan may ignore an existing index if the table was analyzed when it was small.
	there, err := hasIndexes(ctx, db, l, needed)
	if there || err != nil {
		return nil, err
	}
	var missing []schema.Index
	for i, q := range queries {
		served, err := d.usesIndex(ctx, db, l, q)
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
	sortStep  = regexp.MustCompile(`USE TEMP B-TREE FOR ORDER BY`)
	scanStep  = regexp.MustCompile(`^SCAN (t|o)($| )`)
	usedIndex = regexp.MustCompile(`^(?:SEARCH|SCAN) (?:t|o) USING (?:COVERING )?INDEX (.*?)(?: \(.*\))?$`)
)

// usesIndex reports whether an index serves a query. The plan must not sort, scan the table or read
// the processed rows, and must search one priority at a time.
func (d dialect) usesIndex(ctx context.Context, db driver.Execer, l *schema.Layout, query string) (bool, error) {
	plan, err := d.plan(ctx, db, query)
	if err != nil {
		return false, err
	}
	levels := false
	// Two of the queries sort a few rows at the end.
	sorted := strings.Contains(query, "settle_lines") || strings.Contains(query, "settle_due")
	for _, step := range plan {
		used := usedIndex.FindStringSubmatch(step)
		switch {
		case sortStep.MatchString(step) && !sorted:
			return false, nil
		case used == nil && scanStep.MatchString(step):
			return false, nil
		case used != nil && l.Has(schema.RoleProcessedAt):
			ok, err := excludesProcessed(ctx, db, l, used[1])
			if !ok || err != nil {
				return false, err
			}
		}
		levels = levels || strings.Contains(step, l.Priority+"=?") && (!l.Has(schema.RoleRetryAfter) || strings.Contains(step, l.RetryAfter+"<?"))
	}
	return levels || !l.Has(schema.RolePriority), nil
}

// plan returns the steps of a query's plan.
func (d dialect) plan(ctx context.Context, db driver.Execer, query string) ([]string, error) {
	s, args, err := schema.Compile(d, query)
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

// excludesProcessed reports whether an index is partial or has the ProcessedAt column, so that a
// claim does not scan processed rows.
func excludesProcessed(ctx context.Context, db driver.Execer, l *schema.Layout, name string) (bool, error) {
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

// hasIndexes reports whether the catalog lists the indexes that claims need. An index may have more
// trailing columns than the recommended one, or cover all rows.
func hasIndexes(ctx context.Context, db driver.Execer, l *schema.Layout, needed []schema.Index) (bool, error) {
	schemaName := "main"
	if l.Schema != "" {
		schemaName = l.Schema
	}
	// For each index, select its columns in order, with a minus before descending ones, then whether
	// it is partial, and its SQL.
	rows, err := db.Query(ctx, fmt.Sprintf(`SELECT (SELECT group_concat(CASE WHEN "desc" THEN '-' ELSE '' END || coalesce(name, '()') || ',', '') FROM (SELECT * FROM pragma_index_xinfo(i.name, ?2) WHERE "key" ORDER BY seqno)),
		i.partial, coalesce((SELECT sql FROM %s.sqlite_master AS m WHERE m.name = i.name), '') FROM pragma_index_list(?1, ?2) AS i`, quote(schemaName)), l.Name, schemaName)
	if err != nil {
		return false, err
	}
	found := make([]bool, len(needed))
	for rows.Next() {
		var columns, ddl string
		var partial bool
		if err := rows.Scan(&columns, &partial, &ddl); err != nil {
			return false, errors.Join(err, rows.Close())
		}
		for n, i := range needed {
			want := ""
			for _, r := range i.Columns {
				if r == schema.RolePriority {
					want += "-"
				}
				want += l.ColumnName(r) + ","
			}
			ddl = strings.Join(strings.Fields(strings.NewReplacer("`", "", `"`, "", "[", "", "]", "", "(", " ", ")", " ").Replace(strings.ToLower(ddl))), " ")
			of := slices.ContainsFunc(i.Alike(), func(conditions []schema.Condition) bool {
				var only []string
				for _, c := range conditions {
					only = append(only, strings.ToLower(c.SQL(l.ColumnName(c.Role))))
				}
				return partial == (only != nil) && (!partial || strings.HasSuffix(ddl, " where "+strings.Join(only, " and ")))
			})
			found[n] = found[n] || of && strings.HasPrefix(strings.ToLower(columns), strings.ToLower(want))
		}
	}
	all := found[0]
	if l.FIFO {
		for n, i := range needed {
			all = all && (found[n] || i.Suffix == "processed" || i.Suffix == "batch")
		}
	}
	return all, errors.Join(rows.Err(), rows.Close())
}
