package postgres

import (
	"context"
	sqldriver "database/sql/driver"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5/pgtype"

	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file inserts many rows with one statement, which takes one array per parameter. The comments show each
// statement for a table "jobs", without casts and with few columns. ROWS stands for the result of [setParams.rows]:
//
//	(SELECT unnest($1) AS settle_unique, unnest($2) AS settle_group, unnest($3) AS settle_payload) AS s
//
// HAS_KEY stands for t.unique_key = s.settle_unique AND t.queue = s.settle_group, and GUARD for [keepsRows].

// SetRules implements schema.Dialect.
func (d dialect) SetRules(ctx context.Context, db driver.Execer, l *schema.Layout) (schema.SetRules, error) {
	rules := schema.SetRules{Bytes: 1 << 20, Guard: keepsRows(l), IDs: true, Shares: true, Reserves: true}
	// A set finds repeated keys by comparing their bytes, so the collation must do the same.
	rows, err := db.Query(ctx, "SELECT "+rules.Guard+`, NOT EXISTS (SELECT 1 FROM pg_attribute AS a JOIN pg_collation AS c ON c.oid = a.attcollation
		WHERE a.attrelid = to_regclass($1::text) AND a.attname IN ($2::text, $3::text) AND NOT c.collisdeterministic)`, l.Ref(), l.Unique, l.Group)
	if err != nil {
		return rules, err
	}
	var keeps, exact bool
	if rows.Next() {
		err = rows.Scan(&keeps, &exact)
	}
	if err := errors.Join(err, rows.Err(), rows.Close()); err != nil {
		return rules, err
	}
	rules.Keys = exact && l.HasTextKeys()
	rules.LockTimeout = d.KeyGuards(l, "").Probe
	if keeps {
		rules.Rows = 1000
		return rules, nil
	}
	rules.Limit = "each message needs its own INSERT, because a BEFORE INSERT trigger or a rule could discard rows"
	err = countReroutes(ctx, db, l, &rules)
	return rules, err
}

// keepsRows returns the condition that an INSERT into the table either fails or stores all its
// rows: the table has no rule, and neither it nor a partition has a BEFORE INSERT row trigger.
func keepsRows(l *schema.Layout) string {
	table := "to_regclass(" + literal(l.Ref()) + ")"
	tables := table
	if l.Column(schema.RoleID).Parted {
		tables = "ANY (" + family(table) + ")"
	}
	return fmt.Sprintf("EXISTS (SELECT 1 FROM pg_class WHERE oid = %s AND relkind IN ('r', 'p') AND NOT relhasrules) "+
		"AND NOT EXISTS (SELECT 1 FROM pg_trigger WHERE tgrelid = %s AND tgtype & 7 = 7 AND tgenabled <> 'D')", table, tables)
}

// family returns an array of a table's oid and those of its partitions or children at any depth.
func family(table string) string {
	return "ARRAY(WITH RECURSIVE p(id) AS (SELECT CAST(" + table + " AS oid) UNION ALL SELECT i.inhrelid FROM pg_inherits AS i JOIN p ON i.inhparent = p.id) SELECT id FROM p)"
}

// LaterThanStatement is Later with a clock that is read once per statement. With the simple
// protocol, all statements of a batch have the same statement_timestamp().
func (d dialect) LaterThanStatement(c schema.Column, micros string) string {
	return strings.Replace(d.Later(c, micros), now, "(SELECT clock_timestamp())", 1)
}

// CompileSet implements schema.Dialect. Unless it must skip taken keys, the statement is:
//
//	INSERT INTO jobs (queue, payload) SELECT s.settle_group, s.settle_payload FROM ROWS WHERE GUARD
//	RETURNING id -- with form.IDs
func (dialect) CompileSet(l *schema.Layout, row *schema.Insertion, form schema.SetForm) *schema.Set {
	if form.Keyed && !form.Strict {
		return compileKeyedSet(l, row, form)
	}
	var p setParams
	text := p.bind(row.Select(""))
	text += " FROM " + p.rows() + " WHERE " + form.Guard
	if form.IDs {
		text += " RETURNING " + l.Out(schema.RoleID, "")
	}
	return &schema.Set{Names: p.names, Steps: func(rows schema.SetRows) []driver.Step {
		step := driver.Step{SQL: text, Args: p.args(rows)}
		if !form.IDs {
			step.Touched = rows.ReportCount
			return []driver.Step{step}
		}
		step.Rows = func(found driver.Rows) error {
			ids, err := rows.ScanIDs(found)
			rows.ReportIDs(ids)
			return err
		}
		return []driver.Step{step}
	}}
}

// compileKeyedSet is the set form of Once, and looks for each key first for the same reason. The
// statement returns these rows, told apart by their first column:
//   - the position, from 1, of each key that was taken;
//   - setGuardFailed or setComplete, if that applies;
//   - 0 for each inserted row, in order, unless the set is complete and no ids are wanted.
//
// With form.IDs, the statement is:
//
//	WITH settle_held AS MATERIALIZED ( -- for each row, the id that holds its key, or NULL
//		SELECT GUARD AS ok, ARRAY(SELECT (SELECT id FROM jobs AS t WHERE HAS_KEY) FROM ROWS) AS ids
//	), settle_new AS ( -- here ROWS also has those ids, as settle_holder
//		INSERT INTO jobs (unique_key, queue, payload) SELECT s.settle_unique, s.settle_group, s.settle_payload
//		FROM ROWS WHERE (SELECT ok FROM settle_held) AND s.settle_holder IS NULL
//		ON CONFLICT (queue, unique_key) WHERE unique_key IS NOT NULL DO NOTHING
//		RETURNING unique_key AS settle_key, queue AS settle_group, id AS settle_id
//	), settle_state AS MATERIALIZED (
//		SELECT CASE WHEN NOT ok THEN -1 WHEN false THEN -2 END AS state FROM settle_held
//	)
//	SELECT h.n, '', '', h.id FROM settle_held, unnest(ids) WITH ORDINALITY AS h(id, n) WHERE h.id IS NOT NULL
//	UNION ALL SELECT state, '', '', NULL FROM settle_state WHERE state IS NOT NULL
//	UNION ALL SELECT 0, settle_key, settle_group, settle_id FROM settle_new
//		WHERE (SELECT state FROM settle_state) IS NULL
//
// Without form.IDs, 0 replaces each id, and "false" becomes the condition that every free key was inserted. With
// form.Pin, a second statement follows:
//
//	SELECT count(*) FROM ROWS, LATERAL (form.Pin) AS p
func compileKeyedSet(l *schema.Layout, row *schema.Insertion, form schema.SetForm) *schema.Set {
	var p setParams
	id := "0"
	group := "''"
	complete := "(SELECT count(*) FROM settle_new) = cardinality(array_positions(ids, NULL))"
	if form.IDs {
		id = l.Out(schema.RoleID, "")
		complete = "false"
	}
	if l.Has(schema.RoleGroup) {
		group = cast(l.Q(schema.RoleGroup), "text")
	}
	// The key comes first among the parameters, and then the group.
	holder := p.bind(fmt.Sprintf("SELECT %s FROM %s AS t WHERE %s", id, l.Ref(), l.HoldsKey()))
	keyParams := len(p.names)
	keys := p.rows()
	insert := p.bind(row.Select(""))
	text := fmt.Sprintf("WITH settle_held AS MATERIALIZED (SELECT %s AS ok, ARRAY(SELECT (%s) FROM %s) AS ids), ", form.Guard, holder, keys) +
		fmt.Sprintf("settle_new AS (%s FROM %s WHERE (SELECT ok FROM settle_held) AND s.settle_holder IS NULL %s DO NOTHING ",
			insert, p.rows("unnest((SELECT ids FROM settle_held)) AS settle_holder"), onKey(l)) +
		fmt.Sprintf("RETURNING %s AS settle_key, %s AS settle_group, %s AS settle_id), ", cast(l.Q(schema.RoleUnique), "text"), group, id) +
		fmt.Sprintf("settle_state AS MATERIALIZED (SELECT CASE WHEN NOT ok THEN %d WHEN %s THEN %d END AS state FROM settle_held) ", setGuardFailed, complete, setComplete) +
		"SELECT h.n, '', '', h.id FROM settle_held, unnest(ids) WITH ORDINALITY AS h(id, n) WHERE h.id IS NOT NULL " +
		"UNION ALL SELECT state, '', '', NULL FROM settle_state WHERE state IS NOT NULL " +
		"UNION ALL SELECT 0, settle_key, settle_group, settle_id FROM settle_new WHERE (SELECT state FROM settle_state) IS NULL"
	pin := ""
	if form.Pin != "" {
		pin = fmt.Sprintf("SELECT count(*) FROM %s, LATERAL (%s) AS p", keys, p.bind(form.Pin))
	}
	return &schema.Set{Names: p.names, Steps: func(rows schema.SetRows) []driver.Step {
		args := p.args(rows)
		steps := []driver.Step{{SQL: text, Args: args, Rows: func(found driver.Rows) error { return readKeyedSet(found, rows, keyParams > 1) }}}
		if pin != "" {
			steps = append(steps, schema.ReleasingLocks(driver.Step{SQL: pin, Args: args[:keyParams]})...)
		}
		return steps
	}}
}

// CompileHolderSet implements schema.HolderFinder. The lateral subquery runs for one row after the other, and
// evaluates the condition for the version that it has locked. Here ROWS also numbers its rows, as settle_n:
//
//	SELECT s.settle_n, h.settle_id, h.settle_meets FROM ROWS, LATERAL (
//		SELECT t.id AS settle_row, t.id AS settle_id, CASE WHEN form.Condition THEN 1 ELSE 0 END AS settle_meets
//		FROM jobs AS t WHERE HAS_KEY LIMIT 1
//		FOR NO KEY UPDATE NOWAIT -- with form.Lock and form.NoWait
//	) AS h
//
// With form.Replace, it updates the holders that meet the condition:
//
//	UPDATE jobs AS t SET form.Replace FROM ROWS, LATERAL (...) AS h WHERE t.id = h.settle_row AND h.settle_meets = 1
//	RETURNING s.settle_n, h.settle_id, h.settle_meets
//
// With form.Lock, either statement is wrapped, so that it fails unless each key has such a holder:
//
//	WITH settle_held AS (...) SELECT * FROM settle_held
//	UNION ALL SELECT CAST('a unique key has changed...' || count(*) AS int), NULL, 0
//		FROM settle_held WHERE settle_meets = 1 HAVING count(*) < cardinality($1)
func (dialect) CompileHolderSet(l *schema.Layout, form schema.HolderForm) *schema.Set {
	var p setParams
	lock := ""
	if form.Lock {
		lock = " FOR NO KEY UPDATE"
	}
	if form.NoWait {
		lock += " NOWAIT"
	}
	id := "t." + l.Q(schema.RoleID)
	holder := p.bind(fmt.Sprintf("SELECT %s AS settle_row, %s AS settle_id, CASE WHEN %s THEN 1 ELSE 0 END AS settle_meets FROM %s AS t WHERE %s LIMIT 1%s",
		id, l.Out(schema.RoleID, "t"), form.Condition, l.Ref(), l.HasKey(":group"), lock))
	replace := p.bind(form.Replace)
	from := fmt.Sprintf("%s, LATERAL (%s) AS h", p.rows("generate_series(0, cardinality("+p.arrays[0]+") - 1) AS settle_n"), holder)
	const result = "s.settle_n, h.settle_id, h.settle_meets"
	text := "SELECT " + result + " FROM " + from
	if replace != "" {
		text = fmt.Sprintf("UPDATE %s AS t SET %s FROM %s WHERE %s = h.settle_row AND h.settle_meets = 1 RETURNING %s", l.Ref(), replace, from, id, result)
	}
	if form.Lock { // the cast raises the error
		text = fmt.Sprintf("WITH settle_held AS (%s) SELECT * FROM settle_held UNION ALL "+
			"SELECT CAST('a unique key has changed, so settle repeats its messages: ' || count(*) AS int), NULL, 0 "+
			"FROM settle_held WHERE settle_meets = 1 HAVING count(*) < cardinality(%s)", text, p.arrays[0])
	}
	return &schema.Set{Names: p.names, Steps: func(rows schema.SetRows) []driver.Step {
		return []driver.Step{{SQL: text, Args: p.args(rows), Rows: rows.ReadHolders}}
	}}
}

// ReserveSteps implements schema.HolderFinder. ON CONFLICT locks a row even if it does not update it. If a trigger
// makes a new hold last, that hold would keep out its own message, so the cast raises an error:
//
//	WITH settle_new AS (
//		INSERT INTO jobs (queue, retry_after, unique_key) SELECT ... FROM ROWS
//		ON CONFLICT (queue, unique_key) WHERE unique_key IS NOT NULL
//		DO UPDATE SET retry_after = excluded.retry_after WHERE false
//		RETURNING retry_after
//	)
//	SELECT CAST('a trigger has changed the period...' || count(*) AS int)
//	FROM settle_new AS t WHERE t.retry_after > clock_timestamp() HAVING count(*) > 0
func (dialect) ReserveSteps(l *schema.Layout, hold *schema.Insertion, holds []schema.Reservation) []driver.Step {
	var p setParams
	text := p.bind(hold.Select(""))
	text = fmt.Sprintf("WITH settle_new AS (%s FROM %s %s DO UPDATE SET %s = excluded.%[4]s WHERE false RETURNING %[4]s) "+
		"SELECT CAST('a trigger has changed the period of a unique key: ' || count(*) AS int) FROM settle_new AS t WHERE %s HAVING count(*) > 0",
		text, p.rows(), onKey(l), l.Q(schema.RoleRetryAfter), l.HoldLasts())
	return []driver.Step{{SQL: text, Args: p.args(schema.ReservationRows(p.names, holds))}}
}

// The states of a set with keys.
const (
	setGuardFailed = -1
	setComplete    = -2 // every key that was not taken is inserted
)

// readKeyedSet reports the result of each row. A row that the statement does not account for has
// lost its key to a transaction that committed while the statement ran.
func readKeyedSet(found driver.Rows, rows schema.SetRows, grouped bool) error {
	var (
		first      int64
		key, group string
		id         any
	)
	reported := make([]bool, rows.Len)
	rest := schema.OnceUnseen
	next := 0
	for into := []any{&first, &key, &group, &id}; found.Next(); {
		if err := found.Scan(into...); err != nil {
			return err
		}
		switch first {
		case setGuardFailed:
			rest = schema.SetSkipped
		case setComplete:
			rest = schema.OnceDone
		case 0:
			for next < rows.Len && (rows.Value(next, 0) != any(key) || grouped && rows.Value(next, 1) != any(group)) {
				next++
			}
			if next == rows.Len {
				return errors.New("postgres: the server returned a unique key that was not sent")
			}
			reported[next] = true
			rows.Report(next, schema.OnceDone, id)
		default:
			reported[first-1] = true
			rows.Report(int(first-1), schema.OnceThere, id)
		}
	}
	for i := range rows.Len {
		if !reported[i] {
			rows.Report(i, rest, nil)
		}
	}
	return nil
}

// setParams collects the parameters of a set statement. Each becomes a column of the row s.
type setParams struct {
	names  []string
	arrays []string // the expression of each parameter
}

// bind replaces the parameters in text with columns of s.
func (p *setParams) bind(text string) string {
	bound, _ := schema.ReplaceParams(text, func(name string) string {
		if !slices.Contains(p.names, name) {
			element := "text"
			for _, other := range []string{"bigint", "bytea"} {
				if strings.Contains(text, cast(":"+name, other)) {
					element = other
				}
			}
			p.names = append(p.names, name)
			p.arrays = append(p.arrays, cast("$"+strconv.Itoa(len(p.names)), element+"[]"))
		}
		return schema.PerRow(name)
	})
	return bound
}

// rows returns the table s, with further columns. In a select list, unnest streams its rows instead
// of storing them.
func (p *setParams) rows(more ...string) string {
	columns := make([]string, len(p.names))
	for i, name := range p.names {
		columns[i] = "unnest(" + p.arrays[i] + ") AS settle_" + name
	}
	return "(SELECT " + strings.Join(append(columns, more...), ", ") + ") AS s"
}

func (p *setParams) args(rows schema.SetRows) []any {
	args := make([]any, len(p.names))
	for i := range args {
		args[i] = array{&rows, i}
	}
	return args
}

// array is one parameter of all rows. pgx encodes it in binary without a copy. It is sent as text
// by other database/sql drivers, and by pgx in the modes that do not prepare statements.
type array struct {
	rows  *schema.SetRows
	param int
}

// Dimensions implements pgtype.ArrayGetter.
func (a array) Dimensions() []pgtype.ArrayDimension {
	return []pgtype.ArrayDimension{{Length: int32(a.rows.Len), LowerBound: 1}}
}

// Index implements pgtype.ArrayGetter.
func (a array) Index(i int) any { return a.rows.Value(i, a.param) }

// IndexType implements pgtype.ArrayGetter. Nil makes pgx use the type of each element.
func (array) IndexType() any { return nil }

// Value implements sqldriver.Valuer.
func (a array) Value() (sqldriver.Value, error) {
	var out []byte
	for i := range a.rows.Len {
		out = append(out, "{,"[min(i, 1)])
		switch v := a.Index(i).(type) {
		case nil:
			out = append(out, "NULL"...)
		case int64:
			out = strconv.AppendInt(out, v, 10)
		case string:
			out = append(append(append(out, '"'), elementEscapes.Replace(v)...), '"')
		case []byte:
			out = append(hex.AppendEncode(append(out, `"\\x`...), v), '"')
		default:
			return nil, fmt.Errorf("postgres: cannot send a %T in an array", v)
		}
	}
	return string(append(out, '}')), nil
}

var elementEscapes = strings.NewReplacer(`\`, `\\`, `"`, `\"`)
