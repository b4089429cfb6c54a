package postgres

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"github.com/settlemq/settle/sqlq/engine"
)

// This file looks at row level security: a row that a policy hides looks like a row that is gone, and nothing tells the one from the other
// afterwards. The server says whether policies apply to the user at all: not to an owner, unless it is forced, nor to who may bypass them.

// policy is one that applies to the user.
type policy struct {
	Name, Command string // r, a, w, d, or * for all
	Permissive    bool
	Using, Check  string // empty: none
}

// word is how the command is called in SQL.
var word = map[string]string{"r": "SELECT", "a": "INSERT", "w": "UPDATE", "d": "DELETE"}

// secured asks whether policies of a table apply to the user.
const secured = "SELECT coalesce(row_security_active(to_regclass($1::text)::oid), false)"

// Hides implements engine.Dialect.
func (d dialect) Hides(ctx context.Context, db engine.Execer, schema, table string) (reason, fix string, err error) {
	ref := engine.QuotedName(d, schema, table)
	rows, err := db.Query(ctx, secured, ref)
	if err != nil {
		return "", "", err
	}
	active := false
	if rows.Next() {
		err = rows.Scan(&active)
	}
	if err = errors.Join(err, rows.Err(), rows.Close()); err != nil || !active {
		return "", "", err
	}
	return fmt.Sprintf("row level security of table %s applies to the user and may hide rows", ref), "add a policy that shows the user all rows, or grant BYPASSRLS", nil
}

// policies refuses a table on which no policy lets the user do what a session does, and tells of the others.
func (k *look) policies(ctx context.Context) error {
	needs := []string{"r", "w"}
	if k.l.Deletes() {
		needs = append(needs, "d")
	}
	apply, err := k.policed(ctx, k.l.Ref(), needs)
	if err != nil {
		return err
	}
	if dead, ok := k.dead().(string); ok {
		of, err := k.policed(ctx, dead, []string{"a"})
		if err == nil && of != nil {
			err = k.holds(ctx, dead, allowed(of, "a", written), true)
		}
		if err != nil {
			return err
		}
	}
	if k.hidden = apply != nil; !k.hidden {
		return nil
	}
	if err := k.readable(ctx, apply); err != nil {
		return err
	}
	return k.passes(ctx, apply)
}

// policed returns the policies of a table that apply to the user, nil if it is under none.
func (k *look) policed(ctx context.Context, table string, needs []string) ([]policy, error) {
	var active bool
	if err := k.c.QueryRow(ctx, secured, table).Scan(&active); err != nil || !active {
		return nil, err
	}
	apply, err := all(ctx, k.c, pgx.RowToStructByPos[policy], `SELECT polname::text, polcmd::text, polpermissive, coalesce(pg_get_expr(polqual, polrelid), ''), coalesce(pg_get_expr(polwithcheck, polrelid), '')
		FROM pg_policy WHERE polrelid = to_regclass($1::text) AND EXISTS (SELECT FROM unnest(polroles) AS r WHERE r = 0 OR pg_has_role(r, 'USAGE')) ORDER BY polname`, table)
	if err != nil {
		return nil, err
	}
	for _, need := range needs {
		if slices.ContainsFunc(apply, func(p policy) bool { return p.Permissive && (p.Command == need || p.Command == "*") }) {
			continue
		}
		what := map[string]string{"r": "the queue looks empty", "w": "nothing can be claimed", "d": "acknowledged rows are redelivered", "a": "dead letters cannot be stored"}[need]
		fix := fmt.Sprintf("add a policy FOR %s TO this user, or grant BYPASSRLS", word[need])
		if need == "d" {
			fix += ", or set a ProcessedAt column so that acknowledged rows are not deleted"
		}
		return nil, k.refuse("database", fmt.Sprintf("row level security of table %s applies to the user and no policy allows %s, so %s", table, word[need], what), fix)
	}
	names := make([]string, len(apply))
	for i, p := range apply {
		names[i] = fmt.Sprintf("%q", p.Name)
	}
	k.note("row level security of table %s applies to the user: rows that a policy (%s) hides are never handled; check that they belong to other consumers, or grant BYPASSRLS", table, strings.Join(names, ", "))
	if apply == nil {
		apply = []policy{}
	}
	return apply, nil
}

var asksSetting = regexp.MustCompile(`current_setting\('([^']+)'`)

// readable refuses a policy that reads a setting which our sessions do not have, if that is an error, and tells of
// it if it is not.
func (k *look) readable(ctx context.Context, apply []policy) error {
	for _, p := range apply {
		for _, found := range asksSetting.FindAllStringSubmatch(p.Using+" "+p.Check, -1) {
			var value *string
			if err := k.c.QueryRow(ctx, "SELECT nullif(current_setting($1::text, true), '')", found[1]).Scan(&value); err != nil {
				return err
			}
			what := fmt.Sprintf("policy %q reads the session setting %s", p.Name, found[1])
			fix := fmt.Sprintf("set it for the user (ALTER ROLE ... SET %s = ...) or in the DSN (options=-c %s=...)", found[1], found[1])
			if value != nil {
				k.note("%s, which is %q in this session: other rows are hidden; %s", what, *value, fix)
				continue
			}
			var one int
			err := k.c.QueryRow(ctx, fmt.Sprintf("SELECT count(*) FROM (SELECT 1 FROM %s LIMIT 1) AS s", k.l.Ref())).Scan(&one)
			if code(err) != "" {
				return k.refuse("database", fmt.Sprintf("%s, which is not defined, so every claim fails (%v)", what, err), fix)
			}
			if err != nil {
				return err
			}
			k.note("%s, which is not set, so rows are hidden: %s", what, fix)
		}
	}
	// A function that a policy calls may ask for more than its text shows.
	var one int
	err := k.c.QueryRow(ctx, fmt.Sprintf("SELECT count(*) FROM (SELECT 1 FROM %s LIMIT 1) AS s", k.l.Ref())).Scan(&one)
	if code(err) != "" {
		return k.refuse("database", fmt.Sprintf("row level security of table %s fails for the user, so every claim fails (%v)", k.l.Ref(), err), "define the settings that its policies read, with ALTER ROLE ... SET or in the DSN, or grant BYPASSRLS")
	}
	return err
}

// passes refuses a table whose policies let no row come to what a session makes of it. A row that was changed must
// also be one that the user may see.
func (k *look) passes(ctx context.Context, apply []policy) error {
	return k.holds(ctx, k.l.Ref(), allowed(apply, "w", written)+" AND "+allowed(apply, "r", func(p policy) string { return p.Using }), false)
}

// holds refuses a table, the dead one if dead is true, whose policies refuse a row that a session writes there.
func (k *look) holds(ctx context.Context, table, condition string, dead bool) error {
	s, refused, err := k.l.Refused(ctx, native{k.c}, "coalesce("+condition+", false)", dead)
	if refused {
		return k.l.Violates(k.source, "row level security of table "+table, "WITH CHECK "+condition, s)
	}
	return err
}

// written is what a policy asks of a row that is written.
func written(p policy) string {
	if p.Check != "" {
		return p.Check
	}
	return p.Using
}

// allowed is what the policies for a command ask together: one of the permissive, and each of the others.
func allowed(apply []policy, command string, asks func(policy) string) string {
	var may, must []string
	for _, p := range apply {
		switch e := asks(p); {
		case p.Command != command && p.Command != "*" || e == "":
		case p.Permissive:
			may = append(may, "("+e+")")
		default:
			must = append(must, "("+e+")")
		}
	}
	return "(" + strings.Join(append(must, "("+strings.Join(may, " OR ")+")"), " AND ") + ")"
}
