package schema

import (
	"fmt"
	"strings"

	"github.com/settlemq/settle/internal/format/steplog"
	"github.com/settlemq/settle/sqlq"
)

// This file builds the statements that read and write the Steps column under a delivery's fence.

// StepsStatements are nil if the table has no Steps column.
type StepsStatements struct {
	Read           *Statement // selects the column unless it is NULL
	Write          *Statement // applies a patch
	WriteCancelled *Statement // applies a patch to a cancelled row, which has no fence
	WriteMany      *Statement // applies the patches of many rows; nil without a [StepsWriter]
}

// StepsWrite is the update that applies a patch to the Steps column of a row. Its column names are
// not qualified.
type StepsWrite struct {
	// Set is the assignment.
	Set string
	// Expected is the part of Condition that identifies the old column.
	Expected string
	// Condition must hold before the update, in addition to the fence. Applied holds after it.
	Condition, Applied string
	// Lists names the values of each row. A name that ends in _text is ASCII text, and one that ends
	// in _size is a 32-bit integer.
	Lists []string
}

// ByteSlicer is a dialect that addresses a text by its bytes, which is much faster than counting its characters. The
// column that a patch applies to is ASCII.
type ByteSlicer interface {
	ByteLength(ref string) string
	// SliceBytes is like substr. Its result may be NULL if it is empty.
	SliceBytes(ref, from, length string) string
}

// StepsCompressor is a dialect whose server may have a faster compression than its default.
type StepsCompressor interface {
	// FastCompression returns a query that has a row if the server has one, and a statement that selects it for the
	// rest of a transaction.
	FastCompression() (check, choose string)
}

// patchParams names the parameters of [PatchValues].
var patchParams = [...]string{
	"old_text", "old_size", "start_text", "prefix_size", "first_text", "skipped_size", "middle_size", "second_text",
}

// PatchValues holds the values of a patch, or their lists.
type PatchValues [len(patchParams)]any

// ValuesOfPatch returns the values of p.
func ValuesOfPatch(p steplog.Patch) *PatchValues {
	return &PatchValues{p.OldHead, int64(p.OldSize), p.Start, int64(p.Prefix), p.First, int64(p.Skipped), int64(p.Middle), p.Second}
}

// stepsWrite returns the update for a [steplog.Patch]. per returns the expression for one of its values.
func (l *Layout) stepsWrite(per func(string) string) StepsWrite {
	column := l.Q(RoleSteps)
	text := func(name string) string { return l.In(RoleSteps, per(name)) }
	head := func(of string) string { return fmt.Sprintf("substr(%s, 1, %d)", of, steplog.HeadLength) }
	size := "length(" + column + ")"
	slice := func(ref, from, length string) string { return fmt.Sprintf("substr(%s, %s, %s)", ref, from, length) }
	if d, ok := l.d.(ByteSlicer); ok {
		size = d.ByteLength(column)
		slice = d.SliceBytes
	}
	patched := l.d.Join([]string{
		text("start_text"),
		slice(column, fmt.Sprint(steplog.HeadLength+1), per("prefix_size")),
		text("first_text"),
		slice(column, per("skipped_size")+" + 1", per("middle_size")),
		text("second_text"),
	})
	expected := fmt.Sprintf("COALESCE(%s, '') = %s AND %s IN (0, %s)", head(column), text("old_text"), per("old_size"), size)
	return StepsWrite{
		Set:       column + " = " + patched,
		Expected:  expected,
		Condition: l.mineUnindexed() + " AND " + expected,
		Applied:   head(column) + " = " + head(text("start_text")),
		Lists:     patchParams[:],
	}
}

// HasFinishedStep returns the condition that a row has stored a step, an iteration of a loop or a
// wait. A wait counts because a replacement would restart it, so frequent ones would starve the job.
//
// The condition is never NULL. It ignores spaces, because an operator may have reformatted the JSON.
// No name can match, because its quotes are escaped.
func HasFinishedStep(l *Layout, prefix string) string {
	var kinds []string
	for _, kind := range []string{steplog.Step, steplog.Loop, steplog.Sleep, steplog.Await, steplog.Children} {
		kinds = append(kinds, fmt.Sprintf(`replace(%s%s, ' ', '') LIKE '%%"kind":"%s"%%'`, prefix, l.Q(RoleSteps), kind))
	}
	return fmt.Sprintf("((%s) IS TRUE)", strings.Join(kinds, " OR "))
}

// hasStepsFlag returns the condition that the Steps column ref has one of the flags of package steplog.
func hasStepsFlag(ref, flag string) string {
	return fmt.Sprintf("substr(%s, 1, %d) LIKE '%%%s%%'", ref, steplog.FlagsLength, flag)
}

// HasChildren returns the condition that the job with the Steps column ref has started child jobs.
func HasChildren(ref string) string { return hasStepsFlag(ref, steplog.HasChildrenText) }

// ResumedSteps returns the Steps column of a job that is resumed or redriven. A job with children gets a flag, from
// which its next run learns that it may revive the failed ones.
func ResumedSteps(l *Layout) string {
	column := l.Q(RoleSteps)
	flagged := l.d.Join([]string{"'{" + steplog.ResumedText + ",'", fmt.Sprintf("substr(%s, 2)", column)})
	return fmt.Sprintf("CASE WHEN %s AND NOT (%s) THEN %s ELSE %s END", HasChildren(column), hasStepsFlag(column, steplog.ResumedText), flagged, column)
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
	b.Steps.WriteCancelled = b.make("", fmt.Sprintf("%s AND %s = '%s' AND %s", l.updateByID([]string{one.Set}), l.Q(RoleFinalState), sqlq.FinalCancelled, one.Expected))
	if d, ok := l.d.(StepsWriter); ok && b.server != nil {
		b.Steps.WriteMany = b.make("", d.WriteSteps(l, l.stepsWrite(PerRow)))
	}
}
