package sqlq

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
)

// A version in a set has the digits 1GGPPPSS: the generation, the table's position and the step. The
// generation is the step, or that of the set when the table was added if that is higher. A release
// numbers a new step of any table above all released steps, so the step sorts last.
const (
	setBase       = 10_000_000
	setGeneration = 100_000
	setPosition   = 100
	maxSetTables  = 999
)

// Combine returns the migrations of several tables as one set, which needs one version table:
//
//	all, err := sqlq.Combine(jobs.Migrations(), scheduler.Migrations(), ctl.Migrations())
//	files := all.FS(sqlq.Goose)
//
// The versions of a set never change, and a step that a later release adds comes after all of them.
// They depend on the order of the arguments, so never reorder or remove one. To add a table to a set
// that is in use, append it with [Migrations.AddedAfter]. A step that an earlier argument has is left
// out, so several queues of one table are harmless.
//
// Combine fails if an argument is nil, which Migrations returns for a table with invalid settings.
func Combine(tables ...Migrations) (Migrations, error) {
	if len(tables) > maxSetTables {
		return nil, fmt.Errorf("sqlq: Combine: %d tables are too many; make sets of at most %d", len(tables), maxSetTables)
	}
	var all Migrations
	for i, steps := range tables {
		if steps == nil {
			return nil, fmt.Errorf("sqlq: Combine: table %d has invalid settings; its CreateTable method reports them", i+1)
		}
		for _, m := range steps {
			if m.Version < 1 || m.Version >= setPosition {
				return nil, errors.New("sqlq: Combine: an argument is not the Migrations of one table; pass all tables in one call")
			}
			if slices.ContainsFunc(all, func(had Migration) bool { return had.Version%setPosition == m.Version && slices.Equal(had.Up, m.Up) }) {
				continue
			}
			generation := m.Version
			if m.addedAfter != nil {
				if *m.addedAfter/setBase != 1 {
					return nil, fmt.Errorf("sqlq: Combine: table %d: AddedAfter(%d) is not a version of a set; pass the last version that the migration tool has applied", i+1, *m.addedAfter)
				}
				generation = max(generation, *m.addedAfter%setBase/setGeneration)
			}
			m.Version += setBase + generation*setGeneration + (i+1)*setPosition
			all = append(all, m)
		}
	}
	slices.SortFunc(all, func(a, b Migration) int { return cmp.Compare(a.Version, b.Version) })
	return all, nil
}

// AddedAfter marks a table that joins a set of [Combine] later, so that its steps come after those that
// have been applied. version is the set's last version at that time. Write it as a constant, and never
// change it.
func (m Migrations) AddedAfter(version int) Migrations {
	m = slices.Clone(m)
	for i := range m {
		m[i].addedAfter = &version
	}
	return m
}
