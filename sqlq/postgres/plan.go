package postgres

import (
	"context"
	"encoding/json"
	"errors"
	"regexp"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"github.com/settlemq/settle/sqlq/engine"
)

// This file finds out by the server's plans whether an index serves what claims look for.

// slow returns the indexes that claims need and the table does not have, by what
// the server plans to do if it would rather use an index than not.
//
// A plan may do without an index that is there, on a table that the server knows little of, and its conditions are not
// ours alone if policies hide rows. So the catalogue is asked first, and alone in that case.
func (d dialect) slow(ctx context.Context, c *pgx.Conn, l *engine.Layout, hidden bool) ([]engine.Index, error) {
	needed := l.Indexes()
	if len(needed) == 0 || l.Statements.Claim != "" {
		return nil, nil
	}
	serve := needed[:1]
	if l.FIFO {
		serve = slices.DeleteFunc(slices.Clone(needed), func(i engine.Index) bool { return i.Suffix == "processed" })
	}
	var lacks []engine.Index
	for i := range serve {
		there, err := catalogued(ctx, c, l, &serve[i])
		if err != nil {
			return nil, err
		}
		if !there {
			lacks = append(lacks, serve[i])
		}
	}
	if len(lacks) == 0 || hidden {
		return lacks, nil
	}
	heads := *l
	heads.Runs = false // which needs the same indexes, and sorts what it has found
	l = &heads
	for i := range needed {
		if there, err := hasHeld(ctx, c, l, &needed[i]); err != nil {
			return nil, err
		} else if !there {
			return needed, nil
		}
	}
	queries := []string{picked(l, free(l, "t")).String()}
	switch {
	case l.FIFO && l.Has(engine.RoleKey):
		queries = []string{pickHeads(l), pickKeys(l)}
	case l.FIFO:
		queries = []string{pickLine(l)}
	}
	for n, q := range queries {
		// A scan that locks keeps what a partial index makes sure of among its conditions.
		text, args, err := engine.Compile(d, strings.ReplaceAll(q, lock, ""))
		if err != nil {
			return nil, err
		}
		p, err := explain(ctx, c, text, len(args))
		switch {
		case err != nil:
			return nil, err
		case p.served(l, n > 0): // the second sorts a row of each key
		case l.FIFO:
			return needed, nil
		default:
			return needed[:1], nil
		}
	}
	return nil, nil
}

// catalogued reports whether the table has an index as the recommended one: its columns, in its order, of
// its rows or of all of them if it is of a part.
func catalogued(ctx context.Context, c *pgx.Conn, l *engine.Layout, i *engine.Index) (there bool, err error) {
	columns, options := make([]string, len(i.Columns)), make([]int16, len(i.Columns))
	for n, r := range i.Columns {
		columns[n] = l.Columns()[r]
		switch {
		case r == engine.RolePriority:
			options[n] = 3 // DESC, if NULL comes first
		case r == engine.RoleRetryAfter && nulls(l) != "":
			options[n] = 2 // NULLS FIRST
		}
	}
	var only []string // as the server writes it
	for _, conditions := range i.Alike() {
		var all []string
		for _, c := range conditions {
			all = append(all, "("+c.SQL(plain(l.Columns()[c.Role]))+")")
		}
		text := strings.Join(all, " AND ")
		if len(all) > 1 {
			text = "(" + text + ")"
		}
		only = append(only, text)
	}
	err = c.QueryRow(ctx, `SELECT EXISTS (SELECT FROM pg_index AS i JOIN pg_class AS x ON x.oid = i.indexrelid JOIN pg_am AS m ON m.oid = x.relam
		WHERE i.indrelid = to_regclass($1::text) AND i.indisvalid AND m.amname = 'btree'
		AND coalesce(pg_get_expr(i.indpred, i.indrelid), '') = ANY ($4::text[])
		AND $2::text[] = (SELECT (array_agg(a.attname::text ORDER BY k.n))[1:cardinality($2::text[])] FROM unnest(i.indkey) WITH ORDINALITY AS k(attnum, n)
			JOIN pg_attribute AS a ON a.attrelid = i.indrelid AND a.attnum = k.attnum)
		AND $3::int2[] = (SELECT (array_agg(o.option ORDER BY o.n))[1:cardinality($3::int2[])] FROM unnest(i.indoption) WITH ORDINALITY AS o(option, n)))`,
		l.Ref(), columns, options, only).Scan(&there)
	return there, err
}

// hasHeld reports whether the table has the index of rows in work, if that is the one: on a table with
// few of them the server may well do without.
func hasHeld(ctx context.Context, c *pgx.Conn, l *engine.Layout, i *engine.Index) (there bool, err error) {
	if i.Suffix != "held" {
		return true, nil
	}
	columns := make([]string, len(i.Columns))
	for n, r := range i.Columns {
		columns[n] = l.Columns()[r]
	}
	err = c.QueryRow(ctx, `SELECT EXISTS (SELECT FROM pg_index AS i WHERE i.indrelid = to_regclass($1::text) AND i.indisvalid AND $2::text[] = (
		SELECT (array_agg(a.attname::text ORDER BY k.n))[1:array_length($2::text[], 1)] FROM unnest(i.indkey) WITH ORDINALITY AS k(attnum, n)
		JOIN pg_attribute AS a ON a.attrelid = i.indrelid AND a.attnum = k.attnum))`, l.Ref(), columns).Scan(&there)
	return there, err
}

// explain plans a statement of so many parameters, whatever they are, with all that does
// without an index made dear. It leaves nothing behind.
func explain(ctx context.Context, c *pgx.Conn, text string, args int) (*plan, error) {
	tx, err := c.Begin(ctx)
	if err != nil {
		return nil, err
	}
	defer func() {
		// A prepared statement outlives the transaction, and behind a pooler the connection is another's then. If there is none this is an error, of no matter.
		_, _ = tx.Exec(context.WithoutCancel(ctx), "ROLLBACK TO SAVEPOINT settle_explain; DEALLOCATE settle_explain")
		_ = tx.Rollback(context.WithoutCancel(ctx))
	}()
	params := strings.Repeat(", NULL", args)
	for _, s := range []string{
		"SET LOCAL enable_seqscan = off", "SET LOCAL enable_sort = off", "SET LOCAL enable_incremental_sort = off", "SET LOCAL enable_bitmapscan = off",
		"SET LOCAL plan_cache_mode = force_generic_plan", "PREPARE settle_explain AS " + text, "SAVEPOINT settle_explain",
	} {
		if _, err := tx.Exec(ctx, s); err != nil {
			return nil, err
		}
	}
	execute := "EXPLAIN (FORMAT JSON) EXECUTE settle_explain"
	if params != "" {
		execute += "(" + params[2:] + ")"
	}
	var out []byte
	if err := tx.QueryRow(ctx, execute, pgx.QueryExecModeSimpleProtocol).Scan(&out); err != nil {
		return nil, err
	}
	var all []struct{ Plan plan }
	if err := json.Unmarshal(out, &all); err != nil || len(all) != 1 {
		return nil, errors.Join(errors.New("reading a plan"), err)
	}
	return &all[0].Plan, nil
}

// plan is a node of a plan.
type plan struct {
	Type   string `json:"Node Type"`
	Alias  string `json:"Alias"`
	Cond   string `json:"Index Cond"`
	Filter string `json:"Filter"`
	Plans  []plan `json:"Plans"`
}

// served reports whether nothing in the plan reads all of the table, or sorts, or
// walks over rows of other queues or keys, or over processed ones.
func (p *plan) served(l *engine.Layout, sorts bool) bool {
	switch p.Type {
	case "Seq Scan", "Bitmap Heap Scan":
		return false
	case "Sort", "Incremental Sort":
		if !sorts {
			return false
		}
	}
	walks := []engine.Role{engine.RoleGroup, engine.RoleProcessedAt}
	if strings.HasPrefix(p.Alias, "o") { // as the other rows of a line are called
		walks = append(walks, engine.RoleKey)
	}
	byID := strings.HasPrefix(p.Cond, "("+plain(l.ID)+" = ") // which finds one row
	for _, r := range walks {
		if l.Has(r) && !byID && mentions(p.Filter, l.Columns()[r]) {
			return false
		}
	}
	for i := range p.Plans {
		if !p.Plans[i].served(l, sorts) {
			return false
		}
	}
	return true
}

// mentions reports whether a condition, as the server writes it, is about the column.
func mentions(condition, column string) bool {
	return regexp.MustCompile(`(?:^|[^\w"$])` + regexp.QuoteMeta(plain(column)) + `(?:$|[^\w"$])`).MatchString(condition)
}

var plainName = regexp.MustCompile(`^[a-z_][a-z0-9_$]*$`)

// plain is a name as the server writes it in a plan, but for keywords.
func plain(name string) string {
	if plainName.MatchString(name) {
		return name
	}
	return quote(name)
}
