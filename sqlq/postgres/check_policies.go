package postgres

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/settlemq/settle/internal/hook"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file checks row-level security. It must run at start, because later a row that a policy
// hides cannot be told from a deleted row. The server reports whether policies apply to the user:
// they do not with BYPASSRLS, nor to the owner unless they are forced.

// policy is a row of pg_policy that applies to the user.
type policy struct {
	Name, Command string // Command is a key of commandNames, or * for all
	Permissive    bool
	Using, Check  string // empty if absent
}

// commandNames maps pg_policy.polcmd to SQL keywords.
var commandNames = map[string]string{"r": "SELECT", "a": "INSERT", "w": "UPDATE", "d": "DELETE"}

// rowSecuritySQL reports whether the policies of table $1 apply to the user.
const rowSecuritySQL = "SELECT coalesce(row_security_active(to_regclass($1::text)::oid), false)"

// Hides implements schema.Dialect.
func (d dialect) Hides(ctx context.Context, db driver.Execer, schemaName, table string) (reason, fix string, err error) {
	ref := schema.QuotedName(d, schemaName, table)
	rows, err := db.Query(ctx, rowSecuritySQL, ref)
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

// policies rejects a table whose policies block a consumer's statements, and warns of any others.
func (k *checker) policies(ctx context.Context) error {
	needs := []string{"r", "w"}
	if k.l.Deletes() {
		needs = append(needs, "d")
	}
	policies, err := k.activePolicies(ctx, k.l.Ref(), needs)
	if err != nil {
		return err
	}
	if dead, ok := k.deadTable().(string); ok {
		of, err := k.activePolicies(ctx, dead, []string{"a"})
		if err == nil && of != nil {
			err = k.policyCheck(ctx, dead, combinePolicies(of, "a", writeCheck), true)
		}
		if err != nil {
			return err
		}
	}
	if policies == nil {
		return nil
	}
	if err := k.policySettings(ctx, policies); err != nil {
		return err
	}
	return k.policyUpdates(ctx, policies)
}

// activePolicies returns the policies of a table that apply to the user, or nil if row-level
// security is inactive. It returns an error if no policy permits one of the commands in needs.
func (k *checker) activePolicies(ctx context.Context, table string, needs []string) ([]policy, error) {
	var active bool
	if err := queryRow(ctx, k.queries, rowSecuritySQL, table).Scan(&active); err != nil || !active {
		return nil, err
	}
	policies, err := queryAll[policy](ctx, k.queries, `SELECT polname::text, polcmd::text, polpermissive, coalesce(pg_get_expr(polqual, polrelid), ''), coalesce(pg_get_expr(polwithcheck, polrelid), '')
		FROM pg_policy WHERE polrelid = to_regclass($1::text) AND EXISTS (SELECT FROM unnest(polroles) AS r WHERE r = 0 OR pg_has_role(r, 'USAGE')) ORDER BY polname`, table)
	if err != nil {
		return nil, err
	}
	for _, need := range needs {
		if slices.ContainsFunc(policies, func(p policy) bool { return p.Permissive && (p.Command == need || p.Command == "*") }) {
			continue
		}
		what := map[string]string{"r": "the queue looks empty", "w": "nothing can be claimed", "d": "acknowledged rows are redelivered", "a": "dead letters cannot be stored"}[need]
		fix := fmt.Sprintf("add a policy FOR %s TO this user, or grant BYPASSRLS", commandNames[need])
		if need == "d" {
			fix += ", or set a ProcessedAt column so that acknowledged rows are not deleted"
		}
		return nil, k.configError(hook.SettingDatabase, fmt.Sprintf("row level security of table %s applies to the user and no policy allows %s, so %s", table, commandNames[need], what), fix)
	}
	names := make([]string, len(policies))
	for i, p := range policies {
		names[i] = fmt.Sprintf("%q", p.Name)
	}
	k.warn("row level security of table %s applies to the user: rows that a policy (%s) hides are never handled; check that they belong to other consumers, or grant BYPASSRLS", table, strings.Join(names, ", "))
	if policies == nil {
		policies = []policy{}
	}
	return policies, nil
}

var settingCall = regexp.MustCompile(`current_setting\('([^']+)'`)

// policySettings warns of policies that read a session setting. It returns an error if the setting
// is undefined and queries fail as a result.
func (k *checker) policySettings(ctx context.Context, policies []policy) error {
	for _, p := range policies {
		for _, found := range settingCall.FindAllStringSubmatch(p.Using+" "+p.Check, -1) {
			var value *string
			if err := queryRow(ctx, k.queries, "SELECT nullif(current_setting($1::text, true), '')", found[1]).Scan(&value); err != nil {
				return err
			}
			what := fmt.Sprintf("policy %q reads the session setting %s", p.Name, found[1])
			fix := fmt.Sprintf("set it for the user (ALTER ROLE ... SET %s = ...) or in the DSN (options=-c %s=...)", found[1], found[1])
			if value != nil {
				k.warn("%s, which is %q in this session: other rows are hidden; %s", what, *value, fix)
				continue
			}
			var one int
			err := queryRow(ctx, k.queries, fmt.Sprintf("SELECT count(*) FROM (SELECT 1 FROM %s LIMIT 1) AS s", k.l.Ref())).Scan(&one)
			if sqlState(err) != "" {
				return k.configError(hook.SettingDatabase, fmt.Sprintf("%s, which is not defined, so every claim fails (%v)", what, err), fix)
			}
			if err != nil {
				return err
			}
			k.warn("%s, which is not set, so rows are hidden: %s", what, fix)
		}
	}
	// A function that a policy calls may read further settings.
	var one int
	err := queryRow(ctx, k.queries, fmt.Sprintf("SELECT count(*) FROM (SELECT 1 FROM %s LIMIT 1) AS s", k.l.Ref())).Scan(&one)
	if sqlState(err) != "" {
		return k.configError(hook.SettingDatabase, fmt.Sprintf("row level security of table %s fails for the user, so every claim fails (%v)", k.l.Ref(), err), "define the settings that its policies read, with ALTER ROLE ... SET or in the DSN, or grant BYPASSRLS")
	}
	return err
}

// policyUpdates rejects a table whose policies forbid the consumer's updates. An updated row must
// also remain visible to the user.
func (k *checker) policyUpdates(ctx context.Context, policies []policy) error {
	return k.policyCheck(ctx, k.l.Ref(), combinePolicies(policies, "w", writeCheck)+" AND "+combinePolicies(policies, "r", func(p policy) string { return p.Using }), false)
}

// policyCheck rejects a table if the rows that a consumer writes to it cannot meet condition. dead
// is true for the dead-letter table.
func (k *checker) policyCheck(ctx context.Context, table, condition string, dead bool) error {
	s, refused, err := k.l.Refused(ctx, k.queries, "coalesce("+condition+", false)", dead)
	if refused {
		return k.l.Violates(k.source, "row level security of table "+table, "WITH CHECK "+condition, s)
	}
	return err
}

// writeCheck returns the expression that a policy applies to new and updated rows.
func writeCheck(p policy) string {
	if p.Check != "" {
		return p.Check
	}
	return p.Using
}

// combinePolicies returns the condition that the policies for a command impose: any permissive
// policy, and every restrictive one.
func combinePolicies(policies []policy, command string, expr func(policy) string) string {
	var permissive, restrictive []string
	for _, p := range policies {
		switch e := expr(p); {
		case p.Command != command && p.Command != "*" || e == "":
		case p.Permissive:
			permissive = append(permissive, "("+e+")")
		default:
			restrictive = append(restrictive, "("+e+")")
		}
	}
	return "(" + strings.Join(append(restrictive, "("+strings.Join(permissive, " OR ")+")"), " AND ") + ")"
}
