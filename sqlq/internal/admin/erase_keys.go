package admin

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file frees the unique keys of deleted jobs.

// freeKeys runs after tx has deleted the rows with the ids. It deletes the holds that they have created, except
// for periods that are done, and returns their keys to the jobs that they have superseded.
func (e *erasure) freeKeys(ctx context.Context, tx driver.Execer, rows erasedRows, ids []any) error {
	var links []string
	keys := make(map[string][]string) // by group
	for _, id := range ids {
		row := rows.find(id)
		if link := string(schema.HeaderValue(row.Headers, schema.HoldHeader)); schema.IsKeptLink(link) || link != "" && !e.isDone(row) {
			links = append(links, link)
		}
		if row.unique.Valid && !e.dead {
			keys[row.group.String] = append(keys[row.group.String], row.unique.String)
		}
	}
	if err := e.home.DeleteOwnedHolds(ctx, tx, links); err != nil {
		return fmt.Errorf("freeing held unique keys: %w", err)
	}
	for _, group := range slices.Sorted(maps.Keys(keys)) {
		if err := e.home.ReturnKeys(ctx, tx, group, keys[group]...); err != nil {
			return fmt.Errorf("returning unique keys to superseded jobs: %w", err)
		}
	}
	return nil
}

// isDone reports whether a handler has completed the job of a row.
func (e *erasure) isDone(row *erasedRow) bool {
	final := sqlq.FinalState(row.final.String)
	return e.stateOf(row) == sqlq.JobCompleted && final != sqlq.FinalCancelled && final != sqlq.FinalExpired
}
