package main

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/settlemq/settle/internal/format/tableprefix"
	"github.com/settlemq/settle/internal/ops/action"
	"github.com/settlemq/settle/internal/ops/triage"
	"github.com/settlemq/settle/sqlq"
)

// This file selects several queues by the patterns of -queue.

const wildcard = action.Wildcard

// tableGroups returns the groups of a table, and what is known about their consumers.
func (s *shell) tableGroups(ctx context.Context, b sqlq.Browser) (found tableSelection, err error) {
	ctl, end, unread := s.openControl()
	if unread == nil {
		defer end()
	}
	d := triage.NewDirectory(ctl)
	found.listed, err = d.List(ctx, b)
	found.filter.Groups = d.Groups(ctx, b)
	found.unread = cmp.Or(unread, d.Err)
	return found, err
}

// tableSelection is a table, and the patterns that select among its groups.
type tableSelection struct {
	*sqlBackend
	filter action.Filter
	listed action.List
	unread error // why the control table could not be read
}

// selectInTable resolves -queue, which selects all queues if it is not set. A pattern may begin with the
// table, as a control name does. For dead letters, it may also name their group.
func (s *shell) selectInTable(ctx context.Context, t *sqlBackend, b sqlq.Browser, isDead bool) (*tableSelection, error) {
	in, err := s.tableGroups(ctx, b)
	if err != nil {
		return nil, err
	}
	in.sqlBackend = t
	if !s.coversSeveral() {
		return &in, nil
	}
	for _, pattern := range s.args.patterns {
		if !in.hasMatch(pattern, isDead) {
			pattern = s.plainPattern(pattern)
		}
		if !in.hasMatch(pattern, isDead) {
			if err := s.checkUnmatched(ctx, &in, pattern); err != nil {
				return nil, err
			}
		}
		in.filter.Queues = append(in.filter.Queues, pattern)
	}
	return &in, nil
}

// hasMatch reports whether a pattern matches a queue of the table, or a group with its dead letters.
func (in *tableSelection) hasMatch(pattern string, isDead bool) bool {
	f := action.Filter{Groups: in.filter.Groups, Queues: []string{pattern}}
	return slices.ContainsFunc(in.listed, func(e action.Entry) bool {
		name := in.nameOf(e.TableQueue)
		if isDead {
			return f.SelectsDeadLettersOf(name) || f.SelectsDeadLettersIn(cmp.Or(e.DeadLetter, name))
		}
		return f.Selects(name) && (!e.IsPaired || f.Names(name)) || f.Names(e.DeadLetter) && in.mayBeQueue(e.DeadLetter)
	})
}

// mayBeQueue reports whether a group has jobs if it is named, although it may be listed as dead letters.
func (in *tableSelection) mayBeQueue(group string) bool {
	return action.Filter{Groups: in.filter.Groups, Queues: []string{group}}.Scope(group, sqlq.JobReady).Covered != action.NoRows
}

// tableQueues returns the queues of a table that -queue selects, or all without that flag.
func (s *shell) tableQueues(ctx context.Context, t *sqlBackend, b sqlq.Browser) ([]action.Entry, error) {
	in, err := s.selectInTable(ctx, t, b, false)
	if err != nil {
		return nil, err
	}
	return s.listedQueues(in), nil
}

// listedQueues returns the queues that the patterns match.
func (s *shell) listedQueues(in *tableSelection) (queues []action.Entry) {
	for _, g := range in.listed {
		if in.filter.Names(g.DeadLetter) && g.Kind != action.KindDead && in.mayBeQueue(g.DeadLetter) {
			if _, isListed := in.listed.Find(g.DeadLetter); !isListed {
				queues = append(queues, action.Entry{TableQueue: sqlq.TableQueue{Name: g.DeadLetter}})
			}
		}
		switch name := in.nameOf(g.TableQueue); {
		case g.Kind == action.KindDead && in.filter.Names(name):
			s.warnOfDeadGroup(name)
			g = action.Entry{TableQueue: sqlq.TableQueue{Name: name}}
		case g.IsPaired, !in.filter.Selects(name):
			continue
		case g.Kind == action.KindUnknown && !in.filter.Names(name):
			s.note("warning: no consumer of group %q is recorded, so its rows may have finished", name)
		}
		queues = append(queues, g)
	}
	return queues
}

// tableOf returns the selected queues of the table b, for an action.
func (in *tableSelection) tableOf(b sqlq.Browser) *action.Table {
	t := &action.Table{Jobs: b, Groups: in.filter.Groups, Queues: in.filter.Queues}
	for _, e := range in.listed {
		if strings.HasPrefix(e.DeadLetter, tableprefix.DeadLetter) {
			t.DeadTables = append(t.DeadTables, e.TableQueue)
		}
	}
	return t
}

func (s *shell) warnIfUnread(in *tableSelection) {
	if in.unread != nil {
		s.note("warning: cannot check which groups are queues and which hold dead letters: %v", in.unread)
	}
}

// plainPattern returns a pattern without the table that it may begin with.
func (s *shell) plainPattern(pattern string) string {
	_, plain, _ := strings.Cut(pattern, "/")
	if qualified, unqualified := s.controlNames(plain); pattern != qualified && pattern != unqualified {
		return pattern
	}
	return plain
}

func (s *shell) warnOfDeadGroup(name string) {
	s.note("warning: group %q holds dead letters, which this command treats as jobs; see settle dead", name)
}

// checkUnmatched reports a pattern that matches no queue. That is not always an error, because a table
// does not list an empty queue.
func (s *shell) checkUnmatched(ctx context.Context, in *tableSelection, pattern string) error {
	if queue := in.listed.QueueWith(pattern); queue != "" {
		return usageErrorf("%q is the dead-letter queue of %q; pass the name of that queue to -queue", pattern, queue)
	}
	if !strings.Contains(pattern, wildcard) && in.table.Group != "" {
		return s.checkName(ctx, in.sqlBackend, pattern, warnUnknown)
	}
	s.note("warning: -queue %q matches no queue that has rows in table %q", pattern, s.queueTable())
	return nil
}

// nameOf returns the name of a queue. The only queue of a table without groups has the table's name.
func (t *sqlBackend) nameOf(q sqlq.TableQueue) string { return cmp.Or(q.Name, t.table.Name) }
