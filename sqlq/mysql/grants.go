package mysql

import (
	"context"
	"regexp"
	"slices"
	"strings"

	"github.com/settlemq/settle/sqlq/internal/driver"
)

// This file finds out whether an empty list of triggers is complete. The server silently hides
// triggers from an account without the TRIGGER privilege.

// grantLine matches the verb, privileges, database and table of a line of SHOW GRANTS. Names are
// in double quotes with ANSI_QUOTES.
var grantLine = regexp.MustCompile("^(GRANT|REVOKE) (.+?) ON (\\*|`[^`]+`|\"[^\"]+\")\\.(\\*|`[^`]+`|\"[^\"]+\") (?:TO|FROM) ")

// seesTriggers reports whether the account is known to have the TRIGGER privilege on a table. It
// uses SHOW GRANTS, because information_schema omits the privileges of roles.
func seesTriggers(ctx context.Context, db driver.Execer, database, table string) bool {
	rows, err := db.Query(ctx, "SHOW GRANTS")
	if err != nil {
		return false
	}
	defer rows.Close()
	var lines []string
	for line := ""; rows.Next() && rows.Scan(&line) == nil; {
		lines = append(lines, line)
	}
	return rows.Err() == nil && grantsTrigger(lines, database, table)
}

// grantsTrigger reports whether lines of SHOW GRANTS prove the TRIGGER privilege on a table.
func grantsTrigger(lines []string, database, table string) bool {
	var global, revoked, inDatabase, denied bool
	for _, line := range lines {
		m := grantLine.FindStringSubmatch(line)
		if m == nil {
			continue
		}
		has := m[2] == "ALL PRIVILEGES" || slices.Contains(strings.Split(m[2], ", "), "TRIGGER")
		inName := strings.Trim(m[3], "`\"")
		onName := strings.Trim(m[4], "`\"")
		switch {
		case m[1] == "REVOKE":
			revoked = revoked || has && inName == database
		case m[3] == "*":
			global = global || has
		case m[4] != "*":
			if has && inName == database && onName == table {
				return true
			}
		case matchesPattern(inName, database): // the server applies only one of several matching patterns
			inDatabase = true
			denied = denied || !has
		}
	}
	return global && !revoked || inDatabase && !denied
}

var wildcards = strings.NewReplacer(`\\_`, `_`, `\\%`, `%`, `_`, `.`, `%`, `.*`)

// matchesPattern reports whether a database name in a grant, which may have wildcards, matches name.
func matchesPattern(pattern, name string) bool {
	matches, _ := regexp.MatchString("^"+wildcards.Replace(regexp.QuoteMeta(pattern))+"$", name)
	return matches
}
