package postgres

import (
	"context"
	"encoding/json"
	"errors"
	"regexp"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"github.com/settlemq/settle/sqlq/internal/admission"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/replay"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file checks that claims have the indexes they need, using the catalog and query plans.

// findMissingIndexes returns the indexes that claims need and the table lacks.
//
// It checks the catalog first, because the planner may ignore an existing index if the table has
// poor statistics. If a recommended index is absent, the plan shows whether another serves. With
// row-level security only the catalog counts, because policies add conditions to the plan.
func (k *checker) findMissingIndexes(ctx context.Context) ([]schema.Index, error) {
	l := k.l
	needed := l.Indexes()
	if len(needed) == 0 || l.Statements.Claim != "" {
		return nil, nil
	}
	serve := needed[:1]
	if l.FIFO {
		serve = slices.DeleteFunc(slices.Clone(needed), func(i schema.Index) bool { return i.Suffix == "processed" || i.Suffix == "batch" })
	}
	var missing []schema.Index
	for i := range serve {
		there, err := hasIndex(ctx, k.queries, l, &serve[i])
		if err != nil {
			return nil, err
		}
		if !there {
			missing = append(missing, serve[i])
		}
	}
	if len(missing) == 0 {
		return nil, nil
	}
	var rowSecurity bool
	if err := queryRow(ctx, k.queries, rowSecuritySQL, l.Ref()).Scan(&rowSecurity); err != nil || rowSecurity {
		return missing, err
	}
	heads := *l
	heads.Runs = false // runs need the same indexes, but add a harmless sort
	l = &heads
	for i := range needed {
		if there, err := hasHeldIndex(ctx, k.queries, l, &needed[i]); err != nil {
			return nil, err
		} else if !there {
			return needed, nil
		}
	}
	queries := []string{pickIDs(l, unleased(l, "t")).String()}
	switch {
	case l.FIFO && l.Has(schema.RoleKey):
		queries = []string{pickHeads(l), pickKeyHeads(l)}
	case l.FIFO:
		queries = []string{pickQueueHead(l)}
	}
	for n, q := range queries {
		// A locking scan keeps a partial index's predicate as a filter, which would look like a
		// missing index.
		text, args, err := schema.Compile(dialect{}, strings.ReplaceAll(q, claimLock, ""))
		if err != nil {
			return nil, err
		}
		p, err := replay.Value(ctx, text, nil, func() (*plan, error) { return explain(ctx, k.c, text, len(args)) })
		switch {
		case err != nil:
			return nil, err
		case p.usesIndexes(l, n > 0): // the second query sorts one row per key
		case l.FIFO:
			return needed, nil
		default:
			return needed[:1], nil
		}
	}
	return nil, nil
}

// hasIndex reports whether the table has a valid B-tree index that starts with the columns of i in
// the same order, and has an equivalent predicate or none.
func hasIndex(ctx context.Context, ex driver.Execer, l *schema.Layout, i *schema.Index) (there bool, err error) {
	columns := make([]string, len(i.Columns))
	options := make([]int16, len(i.Columns))
	for n, r := range i.Columns {
		columns[n] = l.ColumnName(r)
		switch {
		case r == schema.RolePriority:
			options[n] = 3 // DESC NULLS FIRST
		case r == schema.RoleRetryAfter && nullsOrder(l) != "":
			options[n] = 2 // NULLS FIRST
		}
	}
	var predicates []string // as pg_get_expr prints them
	for _, conditions := range i.Alike() {
		var all []string
		for _, c := range conditions {
			all = append(all, "("+c.SQL(quoteIfNeeded(l.ColumnName(c.Role)))+")")
		}
		text := strings.Join(all, " AND ")
		if len(all) > 1 {
			text = "(" + text + ")"
		}
		predicates = append(predicates, text)
	}
	err = queryRow(ctx, ex, `SELECT EXISTS (SELECT FROM pg_index AS i JOIN pg_class AS x ON x.oid = i.indexrelid JOIN pg_am AS m ON m.oid = x.relam
		WHERE i.indrelid = to_regclass($1::text) AND i.indisvalid AND m.amname = 'btree'
		AND coalesce(pg_get_expr(i.indpred, i.indrelid), '') = ANY ($4::text[])
		AND $2::text[] = (SELECT (array_agg(a.attname::text ORDER BY k.n))[1:cardinality($2::text[])] FROM unnest(i.indkey) WITH ORDINALITY AS k(attnum, n)
			JOIN pg_attribute AS a ON a.attrelid = i.indrelid AND a.attnum = k.attnum)
		AND $3::int2[] = (SELECT (array_agg(o.option ORDER BY o.n))[1:cardinality($3::int2[])] FROM unnest(i.indoption) WITH ORDINALITY AS o(option, n)))`,
		l.Ref(), columns, options, predicates).Scan(&there)
	return there, err
}

// hasHeldIndex reports whether the table has the index of in-flight rows. It returns true if i is
// another index. The plan cannot show this, because the planner may skip it for so few rows.
func hasHeldIndex(ctx context.Context, ex driver.Execer, l *schema.Layout, i *schema.Index) (there bool, err error) {
	if i.Suffix != "held" {
		return true, nil
	}
	columns := make([]string, len(i.Columns))
	for n, r := range i.Columns {
		columns[n] = l.ColumnName(r)
	}
	err = queryRow(ctx, ex, `SELECT EXISTS (SELECT FROM pg_index AS i WHERE i.indrelid = to_regclass($1::text) AND i.indisvalid AND $2::text[] = (
		SELECT (array_agg(a.attname::text ORDER BY k.n))[1:array_length($2::text[], 1)] FROM unnest(i.indkey) WITH ORDINALITY AS k(attnum, n)
		JOIN pg_attribute AS a ON a.attrelid = i.indrelid AND a.attnum = k.attnum))`, l.Ref(), columns).Scan(&there)
	return there, err
}

// explain returns the generic plan of a statement with args parameters, with sequential scans,
// bitmap scans and sorts disabled. It leaves the session unchanged.
func explain(ctx context.Context, c *pgx.Conn, text string, args int) (*plan, error) {
	tx, err := c.Begin(ctx)
	if err != nil {
		return nil, err
	}
	defer func() {
		// A prepared statement outlives the transaction, after which a pooler may reassign the
		// connection. DEALLOCATE fails harmlessly if nothing was prepared.
		_, _ = tx.Exec(context.WithoutCancel(ctx), "ROLLBACK TO SAVEPOINT settle_explain; DEALLOCATE settle_explain")
		_ = tx.Rollback(context.WithoutCancel(ctx))
	}()
	limit := idleStep(admission.DefaultIdleTimeout)
	if _, err := tx.Exec(ctx, limit.SQL, limit.Args...); err != nil {
		return nil, err
	}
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

// plan is a node in the output of EXPLAIN (FORMAT JSON).
type plan struct {
	Type   string `json:"Node Type"`
	Alias  string `json:"Alias"`
	Cond   string `json:"Index Cond"`
	Filter string `json:"Filter"`
	Plans  []plan `json:"Plans"`
}

// usesIndexes reports whether the plan avoids table scans, sorts (unless allowed), and filters that
// discard processed rows or rows of other queues or keys.
func (p *plan) usesIndexes(l *schema.Layout, allowSort bool) bool {
	switch p.Type {
	case "Seq Scan", "Bitmap Heap Scan":
		return false
	case "Sort", "Incremental Sort":
		if !allowSort {
			return false
		}
	}
	walks := []schema.Role{schema.RoleGroup, schema.RoleProcessedAt}
	if strings.HasPrefix(p.Alias, "o") { // the alias for other rows with the same key
		walks = append(walks, schema.RoleKey)
	}
	byID := strings.HasPrefix(p.Cond, "("+quoteIfNeeded(l.ID)+" = ") // reads one row
	for _, r := range walks {
		if l.Has(r) && !byID && mentions(p.Filter, l.ColumnName(r)) {
			return false
		}
	}
	for i := range p.Plans {
		if !p.Plans[i].usesIndexes(l, allowSort) {
			return false
		}
	}
	return true
}

// mentions reports whether a condition in a plan refers to the column.
func mentions(condition, column string) bool {
	return regexp.MustCompile(`(?:^|[^\w"$])` + regexp.QuoteMeta(quoteIfNeeded(column)) + `(?:$|[^\w"$])`).MatchString(condition)
}

var plainName = regexp.MustCompile(`^[a-z_][a-z0-9_$]*$`)

// quoteIfNeeded spells a name as the server does in plans, except that it does not quote keywords.
func quoteIfNeeded(name string) string {
	if plainName.MatchString(name) {
		return name
	}
	return quote(name)
}
