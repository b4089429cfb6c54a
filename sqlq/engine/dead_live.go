package engine

import (
	"context"
	"fmt"
	"strings"

	"github.com/settlemq/settle/deadletter"
)

var _ deadletter.LiveChecker = (*deadLetters)(nil)

// CheckLive implements [deadletter.LiveChecker]. It looks for a row that dead-lettering cannot have
// produced. A queue whose only rows are retries that are due is not recognized.
func (d *deadLetters) CheckLive(ctx context.Context) (reason string, err error) {
	at, err := d.open(ctx)
	if err != nil {
		return "", err
	}
	if d.q.grave(d.at) == d.q.key {
		return "it is the source queue itself", nil
	}
	l := at.l
	var id any
	if dead := l.GroupValue + ".dead"; !at.moves && l.Misfit(RoleGroup, dead) == nil {
		id, err = at.anyRow(ctx, dead, "1 = 1")
		reason = fmt.Sprintf("it has the dead-letter queue %q", dead)
	}
	if signs := l.signsOfLife(); err == nil && id == nil && len(signs) > 0 {
		id, err = at.anyRow(ctx, l.GroupValue, strings.Join(signs, " OR "))
		reason = fmt.Sprintf("row %s is new, delayed or in flight", idText(id))
	}
	switch {
	case err != nil:
		return "", at.failed("checking for live messages", err)
	case id == nil:
		return "", nil
	}
	return reason, nil
}

// anyRow returns the id of a row t of the group that meets the condition, or nil.
func (at *graveyard) anyRow(ctx context.Context, group, condition string) (id any, err error) {
	l := at.l
	text := fmt.Sprintf("SELECT %s FROM %s AS t WHERE %s AND (%s)", l.Out(RoleID, "t"), l.Ref(), l.Mine("t"), condition)
	err = at.run(ctx, l.d.First(text, 1), &values{group: group}, func(rows Rows) error { return rows.Scan(&id) })
	return id, err
}

// signsOfLife are conditions on a row t that no dead letter meets. A custom DeadLetter statement
// may leave any values behind, so there are none then.
func (l *Layout) signsOfLife() (signs []string) {
	if len(l.Statements.DeadLetter) > 0 {
		return nil
	}
	if l.Has(RoleAttempt) {
		unattempted := fmt.Sprintf("COALESCE(t.%s, 1) <= 1", l.Q(RoleAttempt))
		if l.Has(RoleCause) {
			unattempted += fmt.Sprintf(" AND COALESCE(t.%s, '') = ''", l.Q(RoleCause))
		}
		signs = append(signs, unattempted)
	}
	if l.Has(RoleRetryAfter) { // the column may round the time of dead-lettering up to the next second
		signs = append(signs, fmt.Sprintf("t.%s > %s", l.Q(RoleRetryAfter), l.d.Later(l.Column(RoleRetryAfter), "1000000")))
	}
	if l.Has(RoleLockedUntil) {
		signs = append(signs, fmt.Sprintf("t.%s > %s", l.Q(RoleLockedUntil), l.d.Now(l.Column(RoleLockedUntil))))
	}
	return signs
}
