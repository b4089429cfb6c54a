package admin

import (
	"context"
	"fmt"
	"strings"

	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file recognizes dead letters by their final state, whatever the name of their group.

// The values of rowMark.
const (
	unmarked   = iota // such as a retry that is due, or a dead letter from a process without the job record
	markedLive        // no dead letter is like this row
	markedDead
)

// sampledRows is how many rows HoldsDeadLetters reads.
const sampledRows = 100

// rowMark returns an expression for what an unfinished row t shows about itself. The signs of a live row
// come first, because a redrive by a process without the job record leaves the final state behind.
func rowMark(l *schema.Layout) string {
	if !l.Has(schema.RoleFinalState) {
		return fmt.Sprint(unmarked)
	}
	return fmt.Sprintf("CASE WHEN %s THEN %d WHEN t.%s = '%s' THEN %d ELSE %d END",
		strings.Join(liveConditions(l), " OR "), markedLive, l.Q(schema.RoleFinalState), sqlq.FinalDead, markedDead, unmarked)
}

// rowMarks is the set of the marks in a group.
type rowMarks map[int64]bool

func (m rowMarks) areDeadLetters() bool { return m[markedDead] && !m[markedLive] }

// HoldsDeadLetters implements [tablejobs.Reader].
func (t TableJobs) HoldsDeadLetters(ctx context.Context, group string) (bool, error) {
	m, err := t.Queue.messages(ctx, t.Queue.db.DB, "")
	if err != nil || !m.l.Has(schema.RoleFinalState) || !m.l.Has(schema.RoleGroup) {
		return false, err
	}
	l := m.l
	text := t.Queue.db.Dialect.First(fmt.Sprintf("SELECT %s FROM %s AS t WHERE %s", rowMark(l), l.Ref(), l.Mine("t")), sampledRows)
	marks := make(rowMarks)
	err = (&jobs{messages: m, l: l}).query(ctx, text, schema.Args{"group": group}, func(rows driver.Rows) error {
		var mark int64
		err := rows.Scan(&mark)
		marks[mark] = true
		return err
	})
	return marks.areDeadLetters(), m.failed(fmt.Sprintf("looking for dead letters in group %q", group), err)
}
