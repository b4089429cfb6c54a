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
	Write          *Statement // replaces it
	WriteCancelled *Statement // replaces that of a cancelled row, which has no fence
	WriteMany      *Statement // replaces those of many rows; nil without a [StepsWriter]
}

// StepsWrite is the update that replaces the Steps column of a row. Its column names are
// not qualified.
type StepsWrite struct {
	// Set is the assignment.
	Set string
	// Condition must hold before the update, in addition to the fence. Applied holds after it.
	Condition, Applied string
	// Lists names the values of each row, which are ASCII texts. Each name ends in _text.
	Lists []string
}

// stepsParams names the parameters of [StepsValues].
var stepsParams = [...]string{"old_text", "new_text"}

// StepsValues holds the values of a write of the Steps column, or their lists.
type StepsValues [len(stepsParams)]any

// ValuesOfSteps returns the values of w.
func ValuesOfSteps(w *steplog.Write) *StepsValues { return &StepsValues{w.OldHead, w.Column} }

// stepsHead returns the beginning of a value of the Steps column, which identifies that value.
func stepsHead(of string) string { return fmt.Sprintf("substr(%s, 1, %d)", of, steplog.HeadLength) }

// hasOldSteps returns the condition that a row has the column that a [steplog.Write] replaces.
func (l *Layout) hasOldSteps(per func(string) string) string {
	return fmt.Sprintf("COALESCE(%s, '') = %s", stepsHead(l.Q(RoleSteps)), l.In(RoleSteps, per("old_text")))
}

// stepsWrite returns the update for a [steplog.Write]. per returns the expression for one of its values.
func (l *Layout) stepsWrite(per func(string) string) StepsWrite {
	column := l.Q(RoleSteps)
	written := l.In(RoleSteps, per("new_text"))
	return StepsWrite{
		Set:       column + " = " + written,
		Condition: l.mineUnindexed() + " AND " + l.hasOldSteps(per),
		Applied:   stepsHead(column) + " = " + stepsHead(written),
		Lists:     stepsParams[:],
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

// StepsStart returns the start of the Steps column ref, up to and including the id of its rows.
func StepsStart(ref string) string { return fmt.Sprintf("substr(%s, 1, 170)", ref) }

// HasStepRows returns the condition that the job with the Steps column ref has rows in the table of steps.
func HasStepRows(ref string) string {
	return fmt.Sprintf(`%s LIKE '%%"steps":{"kind":"%s","id":%%'`, StepsStart(ref), steplog.Step)
}

// ResumedSteps returns the Steps column of a job that is resumed or redriven. A job with children or a format gets a
// flag, from which its next run learns that it may revive failed children, and start its steps again.
func ResumedSteps(l *Layout) string {
	column := l.Q(RoleSteps)
	flagged := l.d.Join([]string{"'{" + steplog.ResumedText + ",'", fmt.Sprintf("substr(%s, 2)", column)})
	return fmt.Sprintf("CASE WHEN (%s OR %s) AND NOT (%s) THEN %s ELSE %s END",
		HasChildren(column), hasStepsFlag(column, steplog.FormatText), hasStepsFlag(column, steplog.ResumedText), flagged, column)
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
	b.Steps.WriteCancelled = b.make("", fmt.Sprintf("%s AND %s = '%s' AND %s", l.updateByID([]string{one.Set}), l.Q(RoleFinalState), sqlq.FinalCancelled, l.hasOldSteps(NamedParam)))
	if d, ok := l.d.(StepsWriter); ok && b.server != nil {
		b.Steps.WriteMany = b.make("", d.WriteSteps(l, l.stepsWrite(PerRow)))
	}
}
