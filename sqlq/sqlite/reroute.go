package sqlite

import (
	"cmp"
	"context"
	"errors"
	"regexp"
	"strings"

	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file tells a row that a trigger has stored elsewhere from one that it has discarded.

var (
	insertEvent = regexp.MustCompile(`(?i)\b(after\s+)?insert\s+on\b`)
	raiseIgnore = regexp.MustCompile(`(?i)\braise\s*\(\s*ignore\b`)
)

// rerouteCounter returns the query of [schema.SetRules].ChildInserts. total_changes is cheap, but it
// includes the writes of every trigger. If another trigger writes before the INSERT, the query counts
// the rows of the tables that the rerouting triggers name, unless those triggers also change rows.
func rerouteCounter(ctx context.Context, db driver.Execer, l *schema.Layout) (string, error) {
	triggers, err := definitionsOf(ctx, db, l, "trigger")
	if err != nil {
		return "", err
	}
	var rerouters string
	var othersWrite bool
	for _, ddl := range triggers {
		event := insertEvent.FindStringSubmatch(ddl)
		switch {
		case event == nil || event[1] != "": // it does not run for a discarded row
		case raiseIgnore.MatchString(ddl):
			rerouters += ddl + "\n"
		case mentions(ddl, "into") || mentions(ddl, "update") || mentions(ddl, "delete"):
			othersWrite = true
		}
	}
	if !othersWrite || mentions(rerouters, "update") || mentions(rerouters, "replace") {
		return "SELECT total_changes()", nil
	}
	rows, err := db.Query(ctx, "SELECT name FROM "+masterOf(l)+" WHERE type IN ('table', 'view')")
	if err != nil {
		return "", err
	}
	var counts []string
	for err == nil && rows.Next() {
		var name string
		err = rows.Scan(&name)
		if mentions(rerouters, name) {
			counts = append(counts, "(SELECT count(*) FROM "+schema.QuotedName(dialect{}, l.Schema, name)+")")
		}
	}
	return "SELECT " + cmp.Or(strings.Join(counts, " + "), "0"), errors.Join(err, rows.Err(), rows.Close())
}
