package mysql

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file builds the set statements for unique keys. They take the locks of those in unique.go: an INSERT gets
// only keys that a read has found free, and a holder is locked by its id.

// keyIndex returns the name of the index of unique keys, or "" if the table cannot have set statements for them.
func keyIndex(l *schema.Layout, indexes []foundIndex) string {
	i := slices.IndexFunc(indexes, func(x foundIndex) bool { return x.keepsApart(l) })
	if i < 0 || !l.HasTextKeys() || l.Column(schema.RoleID).Index == "" {
		return ""
	}
	return indexes[i].name
}

// failRow is an expression that fails when it is evaluated for a row s, before the next row is locked.
const failRow = "~0 + s.settle_n"

// CompileHolderSet implements schema.HolderFinder.
func (dialect) CompileHolderSet(l *schema.Layout, form schema.HolderForm) *schema.Set {
	j := holderJoin{l, form.KeyIndex}
	_, same := sameKey(l)
	meets := func(otherwise string) string {
		return fmt.Sprintf("IF(%s AND %s, 1, %s)", same, form.Condition, otherwise)
	}
	holder := hasID(l, ":hold_id")
	lock := lockT
	switch {
	case form.Pin:
		return j.query(meets("0"), byID(l)+" ON "+holder+share+ofHolders+" SKIP LOCKED")
	case form.Current:
		return j.query(meets("0"), j.byKey()+share+ofHolders)
	case !form.Lock:
		return j.query(meets("0"), j.byKey())
	case form.NoWait:
		lock += " NOWAIT"
	}
	set := j.query(meets(failRow), byID(l)+" ON "+holder+lock)
	if form.Replace == "" {
		return set
	}
	return schema.JoinSets(set, j.compile(fmt.Sprintf("UPDATE %s STRAIGHT_JOIN %s SET %s WHERE %s", setRows, byID(l), form.Replace, holder), nil))
}

// withOnKey makes an INSERT lock and keep the rows that it meets. first runs before it.
func withOnKey(insert *schema.Set, l *schema.Layout, first string) *schema.Set {
	return &schema.Set{Names: insert.Names, Steps: func(rows schema.SetRows) []driver.Step {
		steps := insert.Steps(rows)
		steps[0].SQL = first + steps[0].SQL + fmt.Sprintf(" ON DUPLICATE KEY UPDATE %s = %[1]s", l.Q(schema.RoleUnique))
		return steps
	}}
}

// compileKeyedSet is the set form of Once for keys that were free. Unless it is strict, it locks the holders that it
// meets after all, and reports those rows as missed. Failing would take back the earlier rows of the INSERT, and
// a transaction that waits for one of them would then deadlock with the repetition.
func (d dialect) compileKeyedSet(l *schema.Layout, row *schema.Insertion, form schema.SetForm) *schema.Set {
	j := holderJoin{l, form.KeyIndex}
	var sets []*schema.Set
	if form.Probe {
		sets = append(sets, j.compile("SELECT 1 FROM "+setRows+" STRAIGHT_JOIN "+j.byKey()+share+ofHolders+" NOWAIT", drain))
	}
	insert := d.CompileSet(l, row, schema.SetForm{})
	result := fmt.Sprintf("IF(t.%s IS NULL, %s, 1)", l.Q(schema.RoleID), failRow) // a trigger may have changed the key
	switch {
	case form.Strict:
	case slices.Contains(row.Columns, l.Q(schema.RoleID)):
		insert = withOnKey(insert, l, "")
		result = "IF(" + hasID(l, ":id") + ", 1, 0)"
	default:
		// InnoDB reserves an id for each row of the INSERT, and gives them in order to the rows that it inserts.
		// The id of a holder lies outside that range.
		insert = withOnKey(insert, l, "DO LAST_INSERT_ID(0);\n")
		result = fmt.Sprintf("IF(LAST_INSERT_ID() > 0 AND t.%s BETWEEN LAST_INSERT_ID() AND LAST_INSERT_ID() + (s.settle_n - 1) * @@auto_increment_increment, 1, 0)", l.Q(schema.RoleID))
	}
	sets = append(sets, insert)
	if form.IDs || !form.Strict {
		sets = append(sets, j.compile(j.selecting(result, j.byKey()), func(rows schema.SetRows, found driver.Rows) error {
			report := rows.Report
			rows.Report = func(row, result int, id any) {
				if result == schema.OnceThere {
					result = schema.OnceDone
				}
				report(row, result, id)
			}
			return rows.ReadHolders(found)
		}))
	}
	return schema.JoinSets(sets...)
}

// drain reads a result to its end. If the driver meets an error while it skips a result, it waits for more rows.
func drain(_ schema.SetRows, found driver.Rows) error {
	for found.Next() {
	}
	return nil
}

// holderJoin builds statements that join the rows s of a set with their holders t. The rows come first, so the
// holders are locked in their order.
type holderJoin struct {
	l     *schema.Layout
	index string
}

// ofHolders limits a locking clause to t. MySQL cannot lock a JSON table, and MariaDB has no such syntax.
const ofHolders = " /*!80001 OF t */"

// setRows stands for the table s until a text is compiled.
const setRows = "settle_set_rows"

func (j holderJoin) byKey() string {
	return fmt.Sprintf("%s AS t FORCE INDEX (%s) ON %s", j.l.Ref(), quote(j.index), j.l.HasKey(":group"))
}

// selecting returns a query for [schema.SetRows.ReadHolders].
func (j holderJoin) selecting(result, join string) string {
	return fmt.Sprintf("SELECT s.settle_n - 1, %s, %s FROM %s LEFT JOIN %s", j.l.Out(schema.RoleID, "t"), result, setRows, join)
}

func (j holderJoin) query(result, join string) *schema.Set {
	return j.compile(j.selecting(result, join), schema.SetRows.ReadHolders)
}

// compile returns the set that runs text, and passes its result to read if that is not nil. setRows becomes the
// table s, with a column for each parameter. That is JSON, because the servers truncate long values and
// parameters in the columns of VALUES and UNION.
func (j holderJoin) compile(text string, read func(schema.SetRows, driver.Rows) error) *schema.Set {
	text, names := schema.ReplaceParams(text, j.value)
	names = slices.Compact(slices.Sorted(slices.Values(names)))
	columns := "settle_n FOR ORDINALITY"
	numbers := make([]bool, len(names))
	for at, name := range names {
		as := j.numberType(name)
		numbers[at] = as != ""
		columns += fmt.Sprintf(", settle_%s %s PATH '$[%d]'", name, cmp.Or(as, "LONGTEXT CHARACTER SET ascii"), at)
	}
	text = strings.Replace(text, setRows, "JSON_TABLE(?, '$[*]' COLUMNS ("+columns+")) AS s", 1)
	return &schema.Set{Names: names, Steps: func(rows schema.SetRows) []driver.Step {
		step := driver.Step{SQL: text, Args: []any{packRows(rows, numbers)}}
		if read != nil {
			step.Rows = func(found driver.Rows) error { return read(rows, found) }
		}
		return []driver.Step{step}
	}}
}

// packRows returns a JSON list with the parameters of each row. Those that are not numbers are in base64.
func packRows(rows schema.SetRows, numbers []bool) any {
	all := make([][]any, rows.Len)
	for row := range all {
		all[row] = make([]any, 0, len(numbers))
		for at, number := range numbers {
			value := rows.Value(row, at)
			if _, binary := value.([]byte); value != nil && !number && !binary {
				value = fmt.Append([]byte{}, value)
			}
			all[row] = append(all[row], value)
		}
	}
	return dialect{}.Pack(all)
}

// paramRoles has the column of each parameter that is not a duration or a priority.
var paramRoles = map[string]schema.Role{
	"id": schema.RoleID, "hold_id": schema.RoleID, "group": schema.RoleGroup, "unique": schema.RoleUnique,
	"key": schema.RoleKey, "headers": schema.RoleHeaders, "hold_headers": schema.RoleHeaders, "payload": schema.RolePayload,
}

// numberType returns the type of a parameter that is a number, or "".
func (j holderJoin) numberType(name string) string {
	role, ok := paramRoles[name]
	switch c := j.l.Column(role); {
	case ok && (role != schema.RoleID || c.Kind != schema.KindInteger):
		return ""
	case ok && isUnsigned(c):
		return "BIGINT UNSIGNED"
	}
	return "BIGINT"
}

// value returns the expression for a parameter. Unlike a literal, it has a collation that could decide.
func (j holderJoin) value(name string) string {
	if j.numberType(name) != "" {
		return schema.PerRow(name)
	}
	decoded := "FROM_BASE64(" + schema.PerRow(name) + ")"
	c := j.l.Column(paramRoles[name])
	if c.Kind == schema.KindBytes {
		return decoded
	}
	text := "CONVERT(" + decoded + " USING utf8mb4)"
	if name == "unique" || name == "group" {
		return collated(c, text)
	}
	return text
}
