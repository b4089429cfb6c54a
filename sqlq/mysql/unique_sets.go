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
// An INSERT recognizes its rows by their ids and their exact keys, and CHAR drops trailing spaces.
func keyIndex(l *schema.Layout, indexes []foundIndex) string {
	id := l.Column(schema.RoleID)
	if !l.HasTextKeys() || strings.HasPrefix(l.Column(schema.RoleUnique).Type, "char") || id.Index == "" || id.Default && !id.AutoIncrement {
		return ""
	}
	if i := slices.IndexFunc(indexes, func(x foundIndex) bool { return x.keepsApart(l) }); i >= 0 {
		return indexes[i].name
	}
	return ""
}

// CompileHolderSet implements schema.HolderFinder.
func (dialect) CompileHolderSet(l *schema.Layout, form schema.HolderForm) *schema.Set {
	j := holderJoin{l: l, index: form.KeyIndex, condition: form.Condition}
	switch {
	case form.Replace != "": // at READ COMMITTED, the UPDATE keeps no lock on a row that it skips
		return j.compile(j.lock(lockT), j.update(form.Replace), j.lock(lockT))
	case form.Lock:
		return j.compile(j.lock(lockT))
	case form.Pin:
		return j.compile(j.lock(share + ofHolders + " SKIP LOCKED"))
	}
	return j.compile(j.find(""))
}

// compileKeyedSet is the set form of Once for keys that were free. The server does not say which rows have met a
// key after all, so a query then finds the holders that the INSERT has made.
func (d dialect) compileKeyedSet(l *schema.Layout, row *schema.Insertion, form schema.SetForm) *schema.Set {
	id := "t." + l.Q(schema.RoleID)
	j := holderJoin{l: l, index: form.KeyIndex, condition: hasID(l, ":id")}
	if !slices.Contains(row.Columns, l.Q(schema.RoleID)) { // see readSetIDs
		j.condition = fmt.Sprintf("LAST_INSERT_ID() > 0 AND %s >= LAST_INSERT_ID() AND %[1]s < LAST_INSERT_ID() + s.settle_len * @@auto_increment_increment", id)
	}
	insert := d.CompileSet(l, row.WithKey(l), schema.SetForm{})
	probe := j.compile(j.find(share + ofHolders + " NOWAIT"))
	made := j.compile(j.find(""))
	names := slices.Concat(insert.Names, made.Names)
	return &schema.Set{Names: names, Steps: func(rows schema.SetRows) (steps []driver.Step) {
		holders := schema.SetRows{
			Len:   rows.Len,
			Value: func(row, param int) any { return rows.Value(row, len(insert.Names)+param) },
			Report: func(row, result int, id any) {
				if result == schema.OnceThere {
					rows.Report(row, schema.OnceDone, id)
				} else {
					rows.Report(row, schema.SetMissed, nil)
				}
			},
		}
		if form.Probe {
			steps = probe.Steps(holders)
		}
		step := insert.Steps(rows)[0]
		step.SQL = fmt.Sprintf("DO LAST_INSERT_ID(0);\n%s ON DUPLICATE KEY UPDATE %s = %[2]s", step.SQL, l.Q(schema.RoleUnique))
		return append(append(steps, step), made.Steps(holders)...)
	}}
}

// holderJoin builds statements that join the rows s of a set with their holders t. The rows come first, so the
// holders are locked in their order.
type holderJoin struct {
	l                *schema.Layout
	index, condition string
}

// ofHolders limits a locking clause to t. MySQL cannot lock a JSON table, and MariaDB has no such syntax.
const ofHolders = " /*!80001 OF t */"

// setRows stands for the table s until a text is compiled.
const setRows = "settle_set_rows"

func (j holderJoin) meets() string {
	_, same := sameKey(j.l)
	return same + " AND " + j.condition
}

func (j holderJoin) query(join string) string {
	return fmt.Sprintf("SELECT s.settle_n - 1, %s, IF(%s, 1, 0) FROM %s STRAIGHT_JOIN %s", j.l.Out(schema.RoleID, "t"), j.meets(), setRows, join)
}

func (j holderJoin) find(lock string) string {
	return j.query(fmt.Sprintf("%s AS t FORCE INDEX (%s) ON %s%s", j.l.Ref(), quote(j.index), j.l.HasKey(":group"), lock))
}

func (j holderJoin) byID() string { return byID(j.l) + " ON " + hasID(j.l, ":hold_id") }

func (j holderJoin) lock(lock string) string { return j.query(j.byID() + lock) }

func (j holderJoin) update(set string) string {
	return fmt.Sprintf("UPDATE %s STRAIGHT_JOIN %s SET %s WHERE %s", setRows, j.byID(), set, j.meets())
}

// compile returns the set that runs the texts, and reports the result of the last. In each text, setRows becomes the
// table s, with a column for each of the text's parameters. That is JSON, because the servers truncate long values
// and parameters in the columns of VALUES and UNION.
func (j holderJoin) compile(texts ...string) *schema.Set {
	set := &schema.Set{}
	steps := make([]func(schema.SetRows) driver.Step, len(texts))
	for i, text := range texts {
		text, names := schema.ReplaceParams(text, j.value)
		names = slices.Compact(slices.Sorted(slices.Values(names)))
		columns := "settle_n FOR ORDINALITY, settle_len INT PATH '$[0]'"
		numbers := make([]bool, len(names))
		for at, name := range names {
			as := j.numberType(name)
			numbers[at] = as != ""
			columns += fmt.Sprintf(", settle_%s %s PATH '$[%d]'", name, cmp.Or(as, "LONGTEXT CHARACTER SET ascii"), at+1)
		}
		text = strings.Replace(text, setRows, "JSON_TABLE(?, '$[*]' COLUMNS ("+columns+")) AS s", 1)
		first := len(set.Names)
		set.Names = append(set.Names, names...)
		steps[i] = func(rows schema.SetRows) driver.Step {
			return driver.Step{SQL: text, Args: []any{packRows(rows, first, numbers)}}
		}
	}
	set.Steps = func(rows schema.SetRows) (all []driver.Step) {
		for _, step := range steps {
			all = append(all, step(rows))
		}
		all[0].Rows = func(driver.Rows) error { return nil } // or its result would be taken for that of the last
		all[len(all)-1].Rows = rows.ReadHolders
		return all
	}
	return set
}

// packRows returns a JSON list with a list for each row: the number of rows, and then the parameters from first on.
// Those that are not numbers are in base64.
func packRows(rows schema.SetRows, first int, numbers []bool) any {
	all := make([][]any, rows.Len)
	for row := range all {
		all[row] = append(make([]any, 0, 1+len(numbers)), rows.Len)
		for at, number := range numbers {
			value := rows.Value(row, first+at)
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
	"key": schema.RoleKey, "headers": schema.RoleHeaders, "payload": schema.RolePayload,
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
