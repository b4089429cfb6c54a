package postgres

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file checks that the columns accept the values that the queue writes. The server evaluates
// casts and constraints on sample values, without a table. A test insert, even if rolled back,
// would fire triggers, advance sequences and wait for locks.

// isValueError reports whether err is a data exception or a constraint violation.
func isValueError(err error) bool {
	c := sqlState(err)
	return strings.HasPrefix(c, "22") || strings.HasPrefix(c, "23")
}

// Misfit implements schema.Dialect. It skips checks that need the server, such as domain constraints.
func (dialect) Misfit(c schema.Column, text string) string {
	if strings.IndexByte(text, 0) >= 0 || !utf8.ValidString(text) {
		return "takes text, but the value contains a NUL byte or is not valid UTF-8"
	}
	switch k := c.Kind; {
	case len(c.Labels) > 0 && !slices.Contains(c.Labels, text):
		return fmt.Sprintf("has the type %s, which has no such value", c.Exact)
	case k == schema.KindInteger:
		return c.MisfitNumber(text)
	case k == schema.KindUUID && !isUUID.MatchString(text):
		return "takes a uuid, but the value is not one"
	case c.Type == "jsonb":
		return schema.MisfitJSON(text, maxDigits)
	case k == schema.KindJSON && !json.Valid([]byte(text)):
		return "takes JSON, but the value is not valid JSON"
	case c.Charset == "":
		return ""
	case c.Bytes > 0 && len(text) > c.Bytes && !mayCompressTo(text, c.Bytes):
		return fmt.Sprintf("is in an index that holds at most %d bytes, but the value has %d", c.Bytes, len(text))
	}
	c.Bytes = 0
	return c.Misfit(text, func(r rune) int { return dialect{}.Width(c, r) })
}

// mayCompressTo reports whether a lower bound for the size of text in an index is within a limit. A
// repeated sequence of three or more bytes counts as three. The time and memory depend only on the limit.
func mayCompressTo(text string, limit int) bool {
	n := 0
	seen := make(map[string]int)
	for i := 0; i < len(text) && n <= limit; n++ {
		if i+3 > len(text) {
			i++
			continue
		}
		from, again := seen[text[i:i+3]]
		seen[text[i:i+3]] = i
		if !again {
			i++
			continue
		}
		length := 3
		for i+length < len(text) && length < 273 && text[from+length] == text[i+length] {
			length++
		}
		n += 2
		i += length
	}
	return n <= limit
}

// maxDigits is the most digits that a numeric can have before the decimal point.
const maxDigits = 131072

// isUUID matches the server's uuid syntax, except that it also allows an unpaired brace.
var isUUID = regexp.MustCompile(`^\{?[0-9a-fA-F]{4}(-?[0-9a-fA-F]{4}){7}\}?$`)

// plainGroup matches the names that a text column stores unchanged in every encoding.
var plainGroup = regexp.MustCompile(`^[ -~]+$`)

// groups rejects a group name that the Group column would reject or alter.
func (k *checker) groups(ctx context.Context) error {
	l := k.l
	if !l.Has(schema.RoleGroup) {
		return nil
	}
	c := l.Column(schema.RoleGroup)
	for i, value := range []string{l.GroupValue, l.Use.Dead} {
		if value == "" || c.Exact == "text" && plainGroup.MatchString(value) {
			continue
		}
		var kept string
		err := queryRow(ctx, k.queries, fmt.Sprintf("SELECT CAST(CAST(CAST($1 AS text) AS %s) AS text)", c.Exact), value).Scan(&kept)
		switch {
		case isValueError(err):
			return l.Unfit(k.source, i == 1, "does not accept", err)
		case err != nil:
			return err
		case c.Charset != "" && strings.TrimRight(kept, " ") != strings.TrimRight(value, " "):
			return l.Unfit(k.source, i == 1, "cannot store", nil)
		}
	}
	type parent struct{ Table, Column string }
	parents, err := queryAll[parent](ctx, k.queries, `SELECT c.confrelid::regclass::text, quote_ident(p.attname) FROM pg_constraint AS c
		JOIN pg_attribute AS a ON a.attrelid = c.conrelid AND a.attname = $2::text AND c.conkey = ARRAY[a.attnum]
		JOIN pg_attribute AS p ON p.attrelid = c.confrelid AND p.attnum = c.confkey[1]
		WHERE c.contype = 'f' AND c.conrelid = to_regclass($1::text) AND `+enforced, l.Ref(), l.Group)
	for _, p := range parents {
		if err == nil {
			err = l.Named(ctx, k.queries, k.source, p.Table, p.Column)
		}
	}
	if err != nil || l.Use.Dead == "" || c.Exact == "text" && l.Use.Dead == l.GroupValue+".dead" { // no collation ignores letters
		return err
	}
	var same bool
	err = queryRow(ctx, k.queries, fmt.Sprintf("SELECT EXISTS (SELECT FROM (SELECT %s FROM %s WHERE false UNION ALL SELECT CAST(CAST($1 AS text) AS %s)) AS v(g) WHERE g = CAST(CAST($2 AS text) AS %s))",
		l.Q(schema.RoleGroup), l.Ref(), c.Exact, c.Exact), l.Use.Dead, l.GroupValue).Scan(&same)
	if same {
		return l.SameGroup(k.source)
	}
	return err
}

// readConstraints reads the CHECK constraints of the table, and then those of its dead-letter table.
func (k *checker) readConstraints(ctx context.Context) error {
	for _, table := range []any{k.l.Ref(), k.deadTable()} {
		if table == nil {
			continue
		}
		checks, err := queryAll[schema.Check](ctx, k.queries, `SELECT c.conname::text, pg_get_expr(c.conbin, c.conrelid),
				(SELECT coalesce(array_agg(a.attname::text), '{}') FROM unnest(c.conkey) AS k(n) JOIN pg_attribute AS a ON a.attrelid = c.conrelid AND a.attnum = k.n)
			FROM pg_constraint AS c WHERE c.conrelid = to_regclass($1::text) AND c.contype = 'c' AND `+enforced+` ORDER BY c.conname`, table)
		if err != nil {
			return err
		}
		k.checks = append(k.checks, checks)
	}
	return nil
}

// constraints rejects CHECK constraints that no claimed, settled or dead-lettered row can meet. It
// warns of those that rows already in the queue would violate. It follows readConstraints and indexes.
func (k *checker) constraints(ctx context.Context) error {
	for i, checks := range k.checks {
		warnings, err := k.l.Meets(ctx, k.queries, k.source, checks, i > 0, len(k.missingIndexes) == 0)
		if err != nil {
			return err
		}
		k.warnings = append(k.warnings, warnings...)
	}
	return k.domains(ctx)
}

// domains rejects a column whose domain has a constraint that the queue's rows cannot meet.
func (k *checker) domains(ctx context.Context) error {
	rows := make([]string, 0, 8)
	for _, s := range k.l.States() {
		if row := k.domainCasts(s); row != "" {
			rows = append(rows, row)
		}
	}
	if len(rows) == 0 {
		return nil
	}
	// Check all states in one query. Only after a failure is each tried alone, to find the cause.
	_, err := k.c.Exec(ctx, strings.Join(rows, " UNION ALL "))
	if !isValueError(err) {
		return err
	}
	for _, s := range k.l.States() {
		var answer *pgconn.PgError
		if _, err := k.c.Exec(ctx, k.domainCasts(s)); errors.As(err, &answer) && answer.DataTypeName != "" {
			return k.l.Violates(k.source, fmt.Sprintf("the type %q", answer.DataTypeName), fmt.Sprintf("constraint %q", answer.ConstraintName), s)
		}
	}
	return nil
}

// domainCasts returns a query that casts the values of a state to their columns' domains, or "" if
// no such column has a domain.
func (k *checker) domainCasts(s schema.State) string {
	var columns []string
	for _, r := range []schema.Role{schema.RoleGroup, schema.RoleAttempt, schema.RoleCause} {
		c := k.l.Column(r)
		if !k.l.Has(r) || len(c.Labels) > 0 || typeModifier.ReplaceAllString(c.Exact, "") == c.Type {
			continue
		}
		columns = append(columns, "CAST("+cast(k.l.Value(r, s), c.Exact)+" AS text)")
	}
	if len(columns) == 0 {
		return ""
	}
	return "SELECT concat(" + strings.Join(columns, ", ") + ")"
}

var typeModifier = regexp.MustCompile(`\(\d+\)`)

// Narrows implements schema.Dialect. It allows the server's implicit conversions that lose nothing.
func (dialect) Narrows(from, to schema.Column) string {
	if from.Exact == to.Exact || from.Type == to.Type && from.Kind == schema.KindTime && to.Digits >= from.Digits {
		return ""
	}
	width := map[string]int{"smallint": 1, "integer": 2, "bigint": 3}
	switch {
	case width[from.Type] > 0 && (width[to.Type] >= width[from.Type] || to.Type == "numeric"):
		return ""
	case to.Charset != "" && to.Type != "name": // the length is checked earlier
		if from.Kind != schema.KindBytes {
			return ""
		}
	case from.Kind == schema.KindJSON && to.Kind == schema.KindJSON, from.Type == to.Type && strings.HasPrefix(to.Exact, to.Type) && to.Exact == to.Type:
		return ""
	}
	return fmt.Sprintf("has the type %s", to.Exact)
}

// GuardPayload makes an insert fail once a bytea column has become text. The server would otherwise
// store the bytes in hexadecimal.
func (dialect) GuardPayload(l *schema.Layout, value string) string {
	if l.Column(schema.RolePayload).Kind != schema.KindBytes {
		return value
	}
	return fmt.Sprintf("coalesce(%s, (CAST(NULL AS %s)).%s)", value, l.Ref(), l.Q(schema.RolePayload))
}

// Header returns the text of a header.
func (dialect) Header(c schema.Column, ref, name string) string {
	if c.Kind != schema.KindJSON {
		ref = cast("nullif("+ref+", '')", "json")
	}
	return ref + " ->> " + literal(name)
}
