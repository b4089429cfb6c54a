package sqlq

import (
	"slices"

	"github.com/settlemq/settle/sqlq/internal/schemastep"
)

// This file adapts the migrations of queues that share a table. Each table, column and index belongs
// to one argument of Combine, and only the steps of that argument create and drop it.

// object is a table, or one of its columns or indexes.
type object struct{ table, name string }

// owners maps each object to the position of the argument that owns it.
type owners map[object]int

// register gives an argument the tables that no earlier argument has, and returns its steps. If it
// shares a table, they include steps that build the indexes of its first step online.
func (o owners) register(steps Migrations, position int) Migrations {
	for _, m := range steps {
		if m.step == nil || o[object{m.step.Table, schemastep.TableObject}] != 0 {
			continue
		}
		for _, name := range m.step.Objects {
			o[object{m.step.Table, name}] = position
		}
	}
	var all Migrations
	for _, m := range steps {
		if !o.shares(m, position) || !m.step.Creates {
			all = append(all, m)
			continue
		}
		originals := Migrations{m}.withoutBaselines()
		all = append(all, originals...)
		all = append(all, o.missingIndexes(originals[0], steps.withoutBaselines())...)
	}
	return all
}

// shares reports whether a step changes a table that another argument owns.
func (o owners) shares(m Migration, position int) bool {
	return m.step != nil && o[object{m.step.Table, schemastep.TableObject}] != position
}

// missingIndexes returns a step for each index of creation that the table lacks, unless one of steps
// supersedes it.
func (o owners) missingIndexes(creation Migration, steps Migrations) Migrations {
	var all Migrations
	for _, s := range creation.step.Indexes {
		index := object{s.Table, s.Changes[0].Object}
		if o[index] != 0 || steps.supersede(index) {
			continue
		}
		m := newMigration(s)
		m.addedAfter = creation.addedAfter
		all = append(all, m)
	}
	return all
}

// supersede reports whether one of the steps makes an index unnecessary.
func (m Migrations) supersede(index object) bool {
	return slices.ContainsFunc(m, func(s Migration) bool {
		return s.step != nil && s.step.Table == index.table &&
			slices.ContainsFunc(s.step.Changes, func(c schemastep.Change) bool { return c.Supersedes == index.name })
	})
}

// verification returns a step that verifies the indexes that steps add to a shared table, or nil if
// the steps already do. The step that usually follows an index may have been removed as a duplicate.
//
// The result must not depend on later arguments, because a step that has been applied cannot disappear.
func (o owners) verification(steps Migrations, position int) Migrations {
	var last Migration
	var checks []string
	for i, m := range steps {
		if !o.shares(m, position) || !m.acceptsInvalidIndex() || steps[i+1:].run(m.step.Verify) {
			continue
		}
		last = m
		checks = append(checks, m.step.Verify)
	}
	if checks == nil {
		return nil
	}
	script := schemastep.Script{Up: checks}
	m := newMigration(schemastep.Step{
		Version: schemastep.VerifyVersion,
		Name:    last.Name + "_check",
		Table:   last.step.Table,
		Guard:   last.step.Guard,
		Changes: []schemastep.Change{{Plain: script, Resumable: script}},
	})
	m.addedAfter = last.addedAfter
	return Migrations{m}
}

// acceptsInvalidIndex reports whether [Migration.singleUp] succeeds if the step's index is invalid.
func (m *Migration) acceptsInvalidIndex() bool {
	if !m.hasOriginalUp() || m.step.Verify == "" {
		return false
	}
	conditional := m.step.Changes[0].Undo != nil
	return conditional || m.step.Verified
}

// run reports whether the resumable Up of one of the steps has a statement.
func (m Migrations) run(statement string) bool {
	return slices.ContainsFunc(m, func(s Migration) bool {
		up, _ := s.Resumable()
		return slices.Contains(up, statement)
	})
}

// restrict removes the changes to objects of other arguments from a step, and gives its argument the
// new objects. The caller passes the steps of a set in the order of their versions.
func (o owners) restrict(m *Migration, position int) {
	if m.step == nil {
		return
	}
	own := *m.step
	own.Changes = nil
	for _, c := range m.step.Changes {
		key := object{own.Table, c.Object}
		switch owner := o[key]; {
		case c.Object == "", owner == position:
		case own.Creates && own.Indexes == nil: // no other step builds its indexes
			c.Plain.Down = nil
			c.Resumable.Down = nil
		case owner != 0:
			continue
		default:
			o[key] = position
			if c.Undo != nil && o.shares(*m, position) {
				c.Plain.Down = c.Undo
				c.Resumable.Down = c.Undo
			}
		}
		own.Changes = append(own.Changes, c)
	}
	if m.hasOriginalUp() {
		m.Up = own.Plain().Up
	}
	if m.hasOriginalDown() {
		m.Down = own.Plain().Down
	}
	m.step = &own
}
