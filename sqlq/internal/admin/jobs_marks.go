package admin

import (
	"fmt"
	"strings"

	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file recognizes live rows and dead letters, whatever the name of their group.

// The values of rowMark.
const (
	unmarked   = iota // such as a retry that is due, or a dead letter from a process without the job record
	markedLive        // no dead letter is like this row
	markedDead
)

// rowMark returns an expression for what an unfinished row t shows about itself. The signs of a live row
// come first, because a redrive by a process without the job record leaves the final state behind.
func rowMark(l *schema.Layout) string {
	var when string
	if signs := liveConditions(l); len(signs) > 0 {
		when = fmt.Sprintf(" WHEN %s THEN %d", strings.Join(signs, " OR "), markedLive)
	}
	if l.Has(schema.RoleFinalState) {
		when += fmt.Sprintf(" WHEN t.%s = '%s' THEN %d", l.Q(schema.RoleFinalState), sqlq.FinalDead, markedDead)
	}
	if when == "" {
		return fmt.Sprint(unmarked)
	}
	return fmt.Sprintf("CASE%s ELSE %d END", when, unmarked)
}
