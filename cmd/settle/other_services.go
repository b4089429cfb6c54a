package main

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/settlemq/settle/sqlq/control"
)

// This file detects a missing -table-prefix. The command then finds a service's queue tables, but not the
// control table that has its failures.

// maxNamedServices is how many services a message names.
const maxNamedServices = 5

// unreadServices describes the services that own some of the queue tables, and whose control table the
// command does not read.
type unreadServices struct {
	controls []string // their control tables
	ownAll   bool     // every queue table is theirs
}

func findUnreadServices(controlTable string, found inventory) unreadServices {
	_, inUse := splitName(controlTable)
	u := unreadServices{ownAll: len(found.queues) > 0}
	for _, name := range found.queues {
		_, table := splitName(name)
		owner := "" // the control table with the longest prefix that the queue table has too
		for _, c := range found.controls {
			prefix, isStandard := strings.CutSuffix(c, control.DefaultTable)
			if isStandard && prefix != "" && strings.HasPrefix(table, prefix) && len(c) > len(owner) {
				owner = c
			}
		}
		switch {
		case owner == "", owner == inUse:
			u.ownAll = false
		case !slices.Contains(u.controls, owner):
			u.controls = append(u.controls, owner)
		}
	}
	return u
}

// err explains what is missing. It is nil if there is no such service.
func (u unreadServices) err() error {
	if len(u.controls) == 0 {
		return nil
	}
	return usageErrorf("the failing jobs, workers and pauses of a service with a table prefix are not read; run the command with %s", selectors(u.controls))
}

// selectors returns the flags that select each of the control tables.
func selectors(controls []string) string {
	var flags []string
	for _, table := range controls[:min(len(controls), maxNamedServices)] {
		flag := "-control-table " + shellQuote(table)
		if prefix, isStandard := strings.CutSuffix(table, control.DefaultTable); isStandard {
			flag = "-table-prefix " + shellQuote(prefix)
		}
		flags = append(flags, flag)
	}
	text := strings.Join(flags, " or ")
	if more := len(controls) - len(flags); more > 0 {
		text += fmt.Sprintf(" (and %d more)", more)
	}
	return text
}

// missingControl returns the error for a control table that does not exist. It names those that do.
func (s *shell) missingControl(ctx context.Context) error {
	const create = "create it with settle migrate -tables control (or the SQL from settle init -tables control) and use app.New or Runtime.Control in the service"
	name := s.controlTable()
	db, end, err := s.openControlDatabase()
	if err != nil {
		return err
	}
	defer end()
	schema, _ := splitName(name)
	found, err := (&sqlBackend{db: db, scope: tableScope{schema: schema}}).discover(ctx)
	switch {
	case err != nil:
		return usageErrorf("control table %q not found, and %v; %s", name, err, create)
	case len(found.controls) > 0:
		return usageErrorf("control table %q not found; for a service that has one, add %s; for a new service, %s", name, selectors(found.controls), create)
	}
	return usageErrorf("control table %q not found; %s, or select it with -table-prefix, -schema or -control-table", name, create)
}

// noTables returns the error for a scope that has no tables. controls are those of other services.
func noTables(controls []string) error {
	if len(controls) == 0 {
		return errNoTables
	}
	return fmt.Errorf("%w; the database has a service for %s", errNoTables, selectors(controls))
}
