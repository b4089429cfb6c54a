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
// that is in use, append it with [Migrations.AddedAfter].
//
// Several queues can share a table, if they spell its name alike. The steps of a later argument then
// add only what the table lacks, build their indexes online, and revert only that.
//
// Combine fails if an argument is nil, which Migrations returns for a table with invalid settings.
func Combine(tables ...Migrations) (Migrations, error) {
	if len(tables) > maxSetTables {
		return nil, fmt.Errorf("sqlq: Combine: %d tables are too many; make sets of at most %d", len(tables), maxSetTables)
	}
	set := migrationSet{owners: owners{}, baselines: map[string]int{}}
	for i, steps := range tables {
		if err := checkArgument(steps, i+1); err != nil {
			return nil, err
		}
		if err := set.add(steps, i+1); err != nil {
			return nil, err
		}
	}
	slices.SortFunc(set.all, func(a, b Migration) int { return cmp.Compare(a.Version, b.Version) })
	for i := range set.all {
		position := set.all[i].Version % setGeneration / setPosition
		set.owners.restrict(&set.all[i], position)
	}
	return set.all, nil
}

// checkArgument validates an argument of Combine.
func checkArgument(steps Migrations, position int) error {
	if steps == nil {
		return fmt.Errorf("sqlq: Combine: table %d has invalid settings; its Migrations method has logged them, and its CreateTable method returns them", position)
	}
	for _, m := range steps {
		if m.Version < 1 || m.Version >= setPosition {
			return errors.New("sqlq: Combine: an argument is not the Migrations of one table; pass all tables in one call")
		}
	}
	return nil
}

// migrationSet collects the steps of Combine.
type migrationSet struct {
	all       Migrations
	seen      Migrations // the steps of all under their own numbers, with baselines expanded
	owners    owners
	baselines map[string]int // the generation of each table's baseline
}

// newSteps returns the steps of an argument that no earlier argument has.
func (s *migrationSet) newSteps(steps Migrations, position int) Migrations {
	var all Migrations
	for _, m := range s.owners.register(steps, position) {
		if slices.ContainsFunc(s.seen, m.repeats) {
			continue
		}
		s.seen = append(s.seen, Migrations{m}.withoutBaselines()...)
		all = append(all, m)
	}
	return append(all, s.owners.verification(all, position)...)
}

// repeats reports whether two steps make the same change. Their guards differ if two queues name
// different columns of one table.
func (m *Migration) repeats(other Migration) bool {
	return m.Version == other.Version && slices.Equal(m.unguardedUp(), other.unguardedUp())
}

func (m *Migration) unguardedUp() []string {
	if m.step == nil {
		return m.Up
	}
	return m.step.Unguarded(m.Up)
}

// add numbers the new steps of an argument, and appends them.
func (s *migrationSet) add(steps Migrations, position int) error {
	for _, m := range s.newSteps(steps, position) {
		generation := m.Version
		if m.addedAfter != nil {
			if *m.addedAfter/setBase != 1 {
				return fmt.Errorf("sqlq: Combine: table %d: AddedAfter(%d) is not a version of a set; pass the last version that the migration tool has applied", position, *m.addedAfter)
			}
			generation = max(generation, *m.addedAfter%setBase/setGeneration)
		}
		if m.replaced != nil {
			s.baselines[m.step.Table] = generation
		}
		if m.step != nil { // no step can precede the creation of its table
			generation = max(generation, s.baselines[m.step.Table])
		}
		m.Version += setBase + generation*setGeneration + position*setPosition
		s.all = append(s.all, m)
	}
	return nil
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
