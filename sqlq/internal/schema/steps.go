package schema

import (
	"fmt"

	"github.com/settlemq/settle/internal/format/steplog"
)

// This file builds the statements that read and write the Steps column under a delivery's fence.

// StepsStatements are nil if the table has no Steps column.
type StepsStatements struct {
	Read      *Statement // selects the column unless it is NULL
	Write     *Statement // applies a patch
	WriteMany *Statement // applies the patches of many rows; nil without a [StepsWriter]
}

// StepsWrite is the update that applies a patch to the Steps column of a row. Its column names are
// not qualified.
type StepsWrite struct {
	// Set is the assignment.
	Set string
	// Condition must hold before the update, in addition to the fence. Applied holds after it.
	Condition, Applied string
	// Lists names the values of each row. A name that ends in _text is ASCII text, and one that ends
	// in _size is a 32-bit integer.
	Lists []string
}

// patchParams names the parameters of [PatchValues].
var patchParams = [...]string{
	"old_text", "old_size", "start_text", "prefix_size", "first_text", "skipped_size", "middle_size", "second_text", "suffix_size",
}

// PatchValues holds the values of a patch, or their lists.
type PatchValues [len(patchParams)]any

// ValuesOfPatch returns the values of p.
func ValuesOfPatch(p steplog.Patch) *PatchValues {
	return &PatchValues{p.OldHead, int64(p.OldSize), p.Start, int64(p.Prefix), p.First, int64(p.Skipped), int64(p.Middle), p.Second, int64(p.Suffix)}
}

// stepsWrite returns the update for a [steplog.Patch]. per returns the expression for one of its values.
func (l *Layout) stepsWrite(per func(string) string) StepsWrite {
	column := l.Q(RoleSteps)
	text := func(name string) string { return l.In(RoleSteps, per(name)) }
	head := func(of string) string { return fmt.Sprintf("substr(%s, 1, %d)", of, steplog.HeadLength) }
	patched := l.d.Join([]string{
		text("start_text"),
		fmt.Sprintf("substr(%s, %d, %s)", column, steplog.HeadLength+1, per("prefix_size")),
		text("first_text"),
		fmt.Sprintf("substr(%s, %s + 1, %s)", column, per("skipped_size"), per("middle_size")),
		text("second_text"),
		fmt.Sprintf("substr(%s, length(%[1]s) - %s + 1)", column, per("suffix_size")),
	})
	expected := fmt.Sprintf("COALESCE(%s, '') = %s AND %s IN (0, length(%s))", head(column), text("old_text"), per("old_size"), column)
	return StepsWrite{
		Set:       column + " = " + patched,
		Condition: l.mineUnindexed() + " AND " + expected,
		Applied:   head(column) + " = " + head(text("start_text")),
		Lists:     patchParams[:],
	}
}

// HasFinishedStep returns the condition that a row has stored a step, an iteration of a loop or a
// sleep. A sleep counts because a replacement would restart it, so frequent ones would starve the job.
//
// The condition is never NULL. It ignores spaces, because an operator may have reformatted the JSON.
// No name can match, because its quotes are escaped.
func HasFinishedStep(l *Layout, prefix string) string {
	has := func(kind string) string {
		return fmt.Sprintf(`replace(%s%s, ' ', '') LIKE '%%"kind":"%s"%%'`, prefix, l.Q(RoleSteps), kind)
	}
	return fmt.Sprintf("((%s OR %s OR %s) IS TRUE)", has(steplog.Step), has(steplog.Loop), has(steplog.Sleep))
}

// mineUnindexed is [Layout.Mine] in a form that no index can serve. Without statistics, the planner
// may otherwise look for one row in the claim index, and scan the whole queue.
func (l *Layout) mineUnindexed() string { return "(" + l.Mine("") + ") IS TRUE" }

func (b *builder) steps() {
	l := b.l
	if !l.Has(RoleSteps) {
		return
	}
	b.Steps.Read = b.make("", fmt.Sprintf("SELECT %s FROM %s WHERE %s AND %s AND %s IS NOT NULL",
		l.Out(RoleSteps, ""), l.Ref(), l.FencedOne(), l.mineUnindexed(), l.Q(RoleSteps)))
	one := l.stepsWrite(NamedParam)
	b.Steps.Write = b.make("", l.update(Change{Set: []string{one.Set}})+" AND "+one.Condition)
	if d, ok := l.d.(StepsWriter); ok && b.server != nil {
		b.Steps.WriteMany = b.make("", d.WriteSteps(l, l.stepsWrite(PerRow)))
	}
}
