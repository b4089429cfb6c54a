package engine

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"
)

// This file finds the levels of a queue: the priorities that its rows have. The index of claims has the rows of each level by their due
// times. So a query that names a level reads its due rows alone, or its delayed ones; a query that names none walks over both.

// levels returns the highest priorities that rows of the queue have, up to maxLevels of them, the highest first. It reads one row for each.
func (l *Layout) levels(ctx context.Context, db Execer) (all []any, err error) {
	priority := "t." + l.Q(RolePriority)
	var level any
	for below := "IS NOT NULL"; len(all) < maxLevels; below = "< " + l.In(RolePriority, ":level") {
		text := fmt.Sprintf("SELECT %s FROM %s WHERE %s AND %[1]s %[4]s ORDER BY %[1]s DESC", priority, l.d.Walked(l), l.Mine("t"), below)
		if found, err := l.one(ctx, db, l.d.First(text, 1), level, &level); err != nil || !found {
			return all, err
		}
		all = append(all, level)
	}
	return all, nil
}

// delaying returns those of the levels that have delayed rows.
func (l *Layout) delaying(ctx context.Context, db Execer) (all []any, err error) {
	levels, err := l.levels(ctx, db)
	text := fmt.Sprintf("SELECT 1 FROM %s WHERE %s AND t.%s = %s AND t.%s > %s", l.d.Walked(l), l.Mine("t"),
		l.Q(RolePriority), l.In(RolePriority, ":level"), l.Q(RoleRetryAfter), l.d.Now(l.Column(RoleRetryAfter)))
	for i := 0; i < len(levels) && err == nil; i++ {
		var found bool
		if found, err = l.one(ctx, db, l.d.First(text, 1), levels[i], new(int)); found {
			all = append(all, levels[i])
		}
	}
	return all, err
}

// one reads the row that a query about the queue has, if it has one. The query may name a :level.
func (l *Layout) one(ctx context.Context, db Execer, text string, level any, into ...any) (found bool, err error) {
	sql, args, err := Bind(l.d, text, Args{"group": l.GroupValue, "now": time.Now().UnixMicro(), "level": level})
	if err != nil {
		return false, err
	}
	return queryOne(ctx, db, sql, args, into...)
}

// knownLevels is the list :levels of a session, for a database that cannot go from level to level by itself: those that have delayed
// rows, as each one in it costs a claim a little. Claims find the same rows whatever it has.
type knownLevels struct {
	list atomic.Value // as a statement takes it
	read chore
}

var levelsCadence = cadence{least: time.Second, most: busyShare * maxCost, limit: pingTimeout}

// A look of an idle consumer that takes as long as slowLook may have walked over a level that the list lacks.
const slowLook = 10 * time.Millisecond

// set makes these the list. It is never empty, as nothing is NOT IN an empty list of MySQL's.
func (k *knownLevels) set(d Dialect, levels []any) {
	if len(levels) == 0 {
		levels = []any{int64(0)}
	}
	k.list.Store(d.List(levels))
}

// readLevels reads the levels anew, if statements name them and the list is old. If that fails the old one serves: the claim that follows tells why.
func (s *claims) readLevels(ctx context.Context) {
	l := s.ways.Load().layout
	if !s.texts.due.names(paramLevels) || l.Index.Claim == "" { // without the index each level would cost a look at all rows
		return
	}
	s.levels.read.do(ctx, s.core, levelsCadence, func(ctx context.Context) {
		if all, err := l.delaying(ctx, s.queue.db.DB); err == nil {
			s.levels.set(l.d, all)
		}
	})
}
