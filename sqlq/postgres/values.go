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

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/settlemq/settle/sqlq/engine"
)

// This file finds out whether the columns take the values that a session writes. The server itself is asked, by
// casts and conditions over values in a query of no table: a probe that was inserted and undone would run
// triggers, count sequences and wait for locks.

// about reports whether an error says that a value is refused.
func about(err error) bool {
	c := code(err)
	return strings.HasPrefix(c, "22") || strings.HasPrefix(c, "23")
}

// Misfit implements engine.Dialect. What only the server can say, such as a domain's constraint, is left to it.
func (dialect) Misfit(c engine.Column, text string) string {
	if strings.IndexByte(text, 0) >= 0 || !utf8.ValidString(text) {
		return "takes text, but the value contains a NUL byte or is not valid UTF-8"
	}
	switch k := c.Kind; {
	case len(c.Labels) > 0 && !slices.Contains(c.Labels, text):
		return fmt.Sprintf("has the type %s, which has no such value", c.Exact)
	case k == engine.KindInteger:
		return c.MisfitNumber(text)
	case k == engine.KindUUID && !isUUID.MatchString(text):
		return "takes a uuid, but the value is not one"
	case c.Type == "jsonb":
		return engine.MisfitJSON(text, maxDigits)
	case k == engine.KindJSON && !json.Valid([]byte(text)):
		return "takes JSON, but the value is not valid JSON"
	case c.Charset == "":
		return ""
	case c.Bytes > 0 && len(text) > c.Bytes && pressed(text) > c.Bytes:
		return fmt.Sprintf("is in an index that holds at most %d bytes, but the value has %d", c.Bytes, len(text))
	}
	c.Bytes = 0
	return c.Misfit(text, func(r rune) int { return dialect{}.Width(c, r) })
}

// pressed is about how short a text becomes in an index, and no more than that: what has come before, in three bytes or more, counts as three.
func pressed(text string) int {
	n, seen := 0, make(map[string]int, len(text))
	for i := 0; i < len(text); n++ {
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
		n, i = n+2, i+length
	}
	return n
}

// maxDigits is how many digits a numeric has before its point.
const maxDigits = 131072

// isUUID is what the server takes for one, but for single braces.
var isUUID = regexp.MustCompile(`^\{?[0-9a-fA-F]{4}(-?[0-9a-fA-F]{4}){7}\}?$`)

// groups refuses a group that the column does not take, or does not keep as it is.
func (k *look) groups(ctx context.Context) error {
	l := k.l
	if !l.Has(engine.RoleGroup) {
		return nil
	}
	c := l.Column(engine.RoleGroup)
	for i, value := range []string{l.GroupValue, l.Use.Dead} {
		if value == "" {
			continue
		}
		var kept string
		err := k.c.QueryRow(ctx, fmt.Sprintf("SELECT CAST(CAST(CAST($1 AS text) AS %s) AS text)", c.Exact), value).Scan(&kept)
		switch {
		case about(err):
			return l.Unfit(k.source, i == 1, "does not accept", err)
		case err != nil:
			return err
		case c.Charset != "" && strings.TrimRight(kept, " ") != strings.TrimRight(value, " "):
			return l.Unfit(k.source, i == 1, "cannot store", nil)
		}
	}
	type parent struct{ Table, Column string }
	parents, err := all(ctx, k.c, pgx.RowToStructByPos[parent], `SELECT c.confrelid::regclass::text, quote_ident(p.attname) FROM pg_constraint AS c
		JOIN pg_attribute AS a ON a.attrelid = c.conrelid AND a.attname = $2::text AND c.conkey = ARRAY[a.attnum]
		JOIN pg_attribute AS p ON p.attrelid = c.confrelid AND p.attnum = c.confkey[1]
		WHERE c.contype = 'f' AND c.conrelid = to_regclass($1::text) AND `+enforced, l.Ref(), l.Group)
	for _, p := range parents {
		if err == nil {
			err = l.Named(ctx, native{k.c}, k.source, p.Table, p.Column)
		}
	}
	if err != nil || l.Use.Dead == "" {
		return err
	}
	var same bool
	err = k.c.QueryRow(ctx, fmt.Sprintf("SELECT EXISTS (SELECT FROM (SELECT %s FROM %s WHERE false UNION ALL SELECT CAST(CAST($1 AS text) AS %s)) AS v(g) WHERE g = CAST(CAST($2 AS text) AS %s))",
		l.Q(engine.RoleGroup), l.Ref(), c.Exact, c.Exact), l.Use.Dead, l.GroupValue).Scan(&same)
	if same {
		return l.SameGroup(k.source)
	}
	return err
}

// constraints refuses tables whose conditions no row of the queue can meet once it is claimed, settled or a dead letter, and tells of
// those that rows which wait now do not meet.
func (k *look) constraints(ctx context.Context) error {
	for _, table := range []any{k.l.Ref(), k.dead()} {
		if table == nil {
			continue
		}
		checks, err := all(ctx, k.c, pgx.RowToStructByPos[engine.Check], `SELECT c.conname::text, pg_get_expr(c.conbin, c.conrelid),
				(SELECT coalesce(array_agg(a.attname::text), '{}') FROM unnest(c.conkey) AS k(n) JOIN pg_attribute AS a ON a.attrelid = c.conrelid AND a.attnum = k.n)
			FROM pg_constraint AS c WHERE c.conrelid = to_regclass($1::text) AND c.contype = 'c' AND `+enforced+` ORDER BY c.conname`, table)
		if err != nil {
			return err
		}
		weak, err := k.l.Meets(ctx, native{k.c}, k.source, checks, table != k.l.Ref(), len(k.slow) == 0)
		if err != nil {
			return err
		}
		k.weak = append(k.weak, weak...)
	}
	return k.domains(ctx)
}

// domains refuses columns whose type has a condition that no row of the queue can meet.
func (k *look) domains(ctx context.Context) error {
	rows := make([]string, 0, 8)
	for _, s := range k.l.States() {
		if row := k.typed(s); row != "" {
			rows = append(rows, row)
		}
	}
	if len(rows) == 0 {
		return nil
	}
	// One question for all of them; if the answer is no, it does not say about which.
	_, err := k.c.Exec(ctx, strings.Join(rows, " UNION ALL "))
	if !about(err) {
		return err
	}
	for _, s := range k.l.States() {
		var answer *pgconn.PgError
		if _, err := k.c.Exec(ctx, k.typed(s)); errors.As(err, &answer) && answer.DataTypeName != "" {
			return k.l.Violates(k.source, fmt.Sprintf("the type %q", answer.DataTypeName), fmt.Sprintf("constraint %q", answer.ConstraintName), s)
		}
	}
	return nil
}

// typed is a query that makes the values of a state what the columns of a domain hold; empty: there is none.
func (k *look) typed(s engine.State) string {
	var columns []string
	for _, r := range []engine.Role{engine.RoleGroup, engine.RoleAttempt, engine.RoleCause} {
		c := k.l.Column(r)
		if !k.l.Has(r) || len(c.Labels) > 0 || bounds.ReplaceAllString(c.Exact, "") == c.Type {
			continue
		}
		columns = append(columns, "CAST("+cast(k.l.Value(r, s), c.Exact)+" AS text)")
	}
	if len(columns) == 0 {
		return ""
	}
	return "SELECT concat(" + strings.Join(columns, ", ") + ")"
}

var bounds = regexp.MustCompile(`\(\d+\)`)

// Narrows implements engine.Dialect: what the server turns into the column's type by itself, and what is lost thereby.
func (dialect) Narrows(from, to engine.Column) string {
	if from.Exact == to.Exact || from.Type == to.Type && from.Kind == engine.KindTime && to.Digits >= from.Digits {
		return ""
	}
	width := map[string]int{"smallint": 1, "integer": 2, "bigint": 3}
	switch {
	case width[from.Type] > 0 && (width[to.Type] >= width[from.Type] || to.Type == "numeric"):
		return ""
	case to.Charset != "" && to.Type != "name": // its length is looked at before
		if from.Kind != engine.KindBytes {
			return ""
		}
	case from.Kind == engine.KindJSON && to.Kind == engine.KindJSON, from.Type == to.Type && strings.HasPrefix(to.Exact, to.Type) && to.Exact == to.Type:
		return ""
	}
	return fmt.Sprintf("has the type %s", to.Exact)
}

// GuardPayload makes an insert fail once a bytea column has become text. The server would otherwise
// store the bytes in hexadecimal.
func (dialect) GuardPayload(l *engine.Layout, value string) string {
	if l.Column(engine.RolePayload).Kind != engine.KindBytes {
		return value
	}
	return fmt.Sprintf("coalesce(%s, (CAST(NULL AS %s)).%s)", value, l.Ref(), l.Q(engine.RolePayload))
}

// Header returns the text of a header.
func (dialect) Header(c engine.Column, ref, name string) string {
	if c.Kind != engine.KindJSON {
		ref = cast("nullif("+ref+", '')", "json")
	}
	return ref + " ->> " + literal(name)
}
