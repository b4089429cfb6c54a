// Package schemastep describes what each step of a table's schema changes. Package sqlq needs that to
// repeat a step, to merge steps, and to combine the steps of queues that share a table.
//
// A mark is the comment that a resumable step puts on a column that it adds; see [ColumnMark].
package schemastep

import "slices"

// Export returns the sqlq.Migration for a step. Package sqlq sets it.
var Export func(Step) any

// SetTarget records in each step of a sqlq.Migrations the table that it builds, as a *migrate.Target.
// Package sqlq sets it.
var SetTarget func(steps, target any)

// Targets returns the distinct targets of a sqlq.Migrations. It fails if Migrate cannot apply the
// steps. Package sqlq sets it.
var Targets func(steps any) ([]any, error)

// TableObject is the [Change.Object] of the table itself.
const TableObject = "table"

// ColumnMark is the comment on a column that a resumable step has added. It is stored in databases,
// so it never changes.
const ColumnMark = "added by a settle migration"

// VerifyVersion numbers the step that verifies the indexes of a queue that joins a table in a set.
const VerifyVersion = 20

// Script holds the statements that apply and revert something.
type Script struct{ Up, Down []string }

// Change creates one object: a table, a column or an index.
type Change struct {
	// Object identifies the object within its table. It is empty for a check.
	Object string
	// Supersedes is the object of an index that this index makes unnecessary.
	Supersedes string
	// Plain is the released SQL, whose effect never changes.
	Plain Script
	// Resumable has the same effect, and can run again after an interruption.
	Resumable Script
	// Undo is for a change that is not reverted, because its object may be older. It replaces both
	// Downs in a set that shows the object to be new.
	Undo []string
}

// Step is a numbered group of changes to one table.
type Step struct {
	Version       int
	Name          string
	NoTransaction bool
	// Table is the table's canonical name.
	Table   string
	Changes []Change
	// Guard is a statement that fails if a different table has the name. It precedes the changes in
	// both directions. It is empty in a step that creates the table, whose change has its own.
	Guard string
	// Creates reports whether the step creates the table.
	Creates bool
	// Objects lists the objects that exist before the step, or those that it creates with the table.
	Objects []string
	// Indexes build the indexes of a step that creates the table, if the table is already in use.
	Indexes []Step
	// Verify is a statement that rebuilds this step's index if it is invalid. It is empty if the step
	// cannot leave an invalid index.
	Verify string
	// Verified reports whether a later step runs Verify.
	Verified bool
	// Baseline creates the table as it is after this step. It is nil if a column still lacks its
	// index.
	Baseline *Step
}

// Plain returns the released SQL of the step.
func (s *Step) Plain() Script {
	script := s.join(func(c Change) Script { return c.Plain })
	if s.NoTransaction { // golang-migrate would run two statements in a transaction
		script.Up = s.Unguarded(script.Up)
	}
	return script
}

// Resumable returns the SQL that can run again after an interruption.
func (s *Step) Resumable() Script {
	return s.join(func(c Change) Script { return c.Resumable })
}

func (s *Step) join(script func(Change) Script) Script {
	var up, down []string
	for _, c := range s.Changes {
		up = append(up, script(c).Up...)
		down = append(down, script(c).Down...)
	}
	return Script{s.guarded(up), s.guarded(down)}
}

// guarded returns the statements after the guard. If there are none, it returns one without effect,
// because tools reject an empty file.
func (s *Step) guarded(statements []string) []string {
	switch {
	case len(statements) == 0:
		return []string{"SELECT 1"}
	case s.Guard == "":
		return statements
	}
	return slices.Insert(statements, 0, s.Guard)
}

// Unguarded returns statements of the step without its Guard.
func (s *Step) Unguarded(statements []string) []string {
	return slices.DeleteFunc(slices.Clone(statements), func(text string) bool { return text == s.Guard })
}
