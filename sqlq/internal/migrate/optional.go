package migrate

import (
	"fmt"
	"slices"

	"github.com/settlemq/settle/sqlq/internal/schema"
	"github.com/settlemq/settle/sqlq/internal/schemastep"
)

// This file builds migrations 7 to 12, which add the Priority and ProcessedAt columns.
//
// Some tables have these columns from their migration 1, so each step first checks whether it is
// needed, and no step is reverted. A table may gain the two columns in either order, and tools run only
// numbers above the last one that they have run. Steps 7 and 8 therefore serve the column that comes
// first, and the later steps repeat them for the second.
//
// SQLite can add a column conditionally only by editing its catalog, which a connection in defensive
// mode rejects. A table with the job record never has the columns from migration 1, so it gets plain steps there.

const firstOptionalVersion = 7

// optionalSteps adds steps to a plan under consecutive numbers.
type optionalSteps struct {
	*plan
	version int // of the next step
}

// addOptionalColumns adds the steps that the table needs.
func (p *plan) addOptionalColumns() {
	if p.table.Priority == "" && p.table.ProcessedAt == "" {
		return
	}
	steps := optionalSteps{p, firstOptionalVersion}
	if _, server := p.dialect.(schema.Server); server || p.table.History == "" {
		steps.addConditional()
	} else {
		steps.addPlain()
	}
	p.current.Priority = p.table.Priority
	p.current.ProcessedAt = p.table.ProcessedAt
	p.markBaseline()
}

// addConditional adds steps that accept existing columns and indexes, and are not reverted.
func (s *optionalSteps) addConditional() {
	t := s.table
	s.next("optional_columns", s.ensureColumns(schema.RolePriority, schema.RoleProcessedAt)...)
	s.nextIndex("claim", s.ensureIndex)
	if t.ProcessedAt == "" {
		return
	}
	s.next(t.ProcessedAt, s.ensureColumns(schema.RoleProcessedAt)...)
	s.nextIndex("processed", s.ensureIndex)
	s.nextIndex("line", s.ensureIndex) // only with FIFO, which excludes Priority
	if t.Priority != "" {
		s.next(t.Priority, s.ensureColumns(schema.RolePriority)...)
		s.nextIndex("claim", s.ensureIndex)
	}
}

// addPlain adds each column and index once. Empty steps keep the numbers of addConditional.
func (s *optionalSteps) addPlain() {
	t := s.table
	s.next("optional_columns", s.addProcessedAt()...)
	if t.Priority == "" {
		s.nextIndex("claim", s.ownIndex)
	} else {
		s.next("claim_index")
	}
	s.next(t.ProcessedAt)
	s.nextIndex("processed", s.ownIndex)
	s.nextIndex("line", s.ownIndex)
	if t.Priority != "" {
		s.next(t.Priority, s.addColumn(schema.RolePriority))
		s.nextIndex("claim", s.ownIndex)
	}
}

// addProcessedAt returns the change that adds the ProcessedAt column, if the table has one. Its Down
// deletes the completed rows, which would count as waiting without the column.
func (s *optionalSteps) addProcessedAt() []schemastep.Change {
	if s.table.ProcessedAt == "" {
		return nil
	}
	c := s.addColumn(schema.RoleProcessedAt)
	// The column is qualified, because SQLite reads an unknown quoted name as a string.
	purge := fmt.Sprintf("DELETE FROM %s AS t WHERE t.%s IS NOT NULL", s.quotedTable(), s.dialect.Quote(s.table.ProcessedAt))
	c.Plain.Down = append([]string{purge}, c.Plain.Down...)
	c.Resumable = c.Plain
	return []schemastep.Change{c}
}

// next adds a step under the next number.
func (s *optionalSteps) next(name string, changes ...schemastep.Change) {
	s.add(s.step(s.version, name, changes...))
	s.version++
}

// nextIndex adds a step for the index with this suffix, if the table needs that index.
func (s *optionalSteps) nextIndex(suffix string, build func(*schema.Index) indexChange) {
	indexes := s.table.Indexes()
	at := slices.IndexFunc(indexes, func(i schema.Index) bool { return i.Suffix == suffix })
	if at < 0 {
		return
	}
	c := build(&indexes[at])
	if reshaped := s.table.Reshaped(indexes[at]); reshaped != nil {
		c = build(reshaped)
		c.Supersedes = indexObject(&indexes[at])
	}
	s.addIndexStep(s.version, suffix, c)
	s.version++
}
