package main

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/settlemq/settle/internal/tablejobs"
	"github.com/settlemq/settle/internal/triage"
	"github.com/settlemq/settle/sqlq"
)

// This file selects several queues by the patterns of -queue.

const wildcard = tablejobs.Wildcard

// tableGroups returns the groups of a table, and what is known about their consumers.
func (s *shell) tableGroups(ctx context.Context, b sqlq.Browser) (found tableSelection, err error) {
	ctl, end, unread := s.openControl()
	if unread == nil {
		defer end()
	}
	d := &triage.Directory{Control: ctl}
	groups, err := d.List(ctx, b)
	for _, g := range groups {
		found.filter.Listed = append(found.filter.Listed, tablejobs.Entry(g))
	}
	found.filter.Groups = d.Groups(ctx, b)
	found.unread = cmp.Or(unread, d.Err)
	found.reader = tablejobs.SurveyorOf(b)
	return found, err
}

// tableSelection is a table, and the patterns that select among its groups.
type tableSelection struct {
	*sqlBackend
	filter tablejobs.Filter
	reader tablejobs.Surveyor // nil if the table has no Group column
	unread error              // why the control table could not be read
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
	for _, given := range s.args.patterns {
		pattern, matches := in.resolve(given, isDead)
		if !matches {
			pattern, matches = in.resolve(s.plainPattern(given), isDead)
		}
		if !matches {
			if err := s.checkUnmatched(ctx, &in, pattern); err != nil {
				return nil, err
			}
		}
		in.filter.Queues = append(in.filter.Queues, pattern)
		if pattern != given && pattern != s.plainPattern(given) {
			in.filter.GivenGroups = append(in.filter.GivenGroups, given, s.plainPattern(given))
		}
	}
	return &in, nil
}

// resolve returns a pattern as the filter takes it, and reports whether it matches a queue.
func (in *tableSelection) resolve(pattern string, isDead bool) (_ string, matches bool) {
	if isDead {
		pattern = in.filter.Listed.DeadLetterPattern(pattern)
	}
	return pattern, slices.ContainsFunc(in.filter.Listed, func(e tablejobs.Entry) bool {
		return tablejobs.Matches(pattern, in.nameOf(e.TableQueue)) && (!e.IsPaired() || pattern == e.Name)
	})
}

// tableQueues returns the queues of a table that -queue selects, or all without that flag.
func (s *shell) tableQueues(ctx context.Context, t *sqlBackend, b sqlq.Browser) ([]triage.Group, error) {
	in, err := s.selectInTable(ctx, t, b, false)
	if err != nil {
		return nil, err
	}
	return s.listedQueues(in, tablejobs.ByWildcard), nil
}

// listedQueues returns the queues that the patterns match, or only those that they name.
func (s *shell) listedQueues(in *tableSelection, least tablejobs.Reach) (queues []triage.Group) {
	for _, g := range in.filter.Listed {
		reach := in.filter.Match(in.nameOf(g.TableQueue))
		isUnsure := g.Kind == tablejobs.KindUnknown && reach == tablejobs.ByWildcard
		switch {
		case reach < least, g.IsPaired() && reach != tablejobs.ByName:
			continue
		case isUnsure && g.Hidden:
			s.skipGroup(g.Name, mayHaveFinished)
			continue
		case isUnsure && g.DeadLetter == "":
			s.note("warning: no consumer of group %q is known, so its rows may have finished", g.Name)
		case g.Kind == tablejobs.KindDead && reach == tablejobs.ByName:
			s.warnOfDeadGroup(g.Name)
			g = tablejobs.Entry{TableQueue: sqlq.TableQueue{Name: g.Name}}
		}
		queues = append(queues, triage.Group(g))
	}
	return queues
}

// Why a pattern skips a group, and how to include it.
var (
	mayHaveFinished = "no consumer is known, so its rows may have finished; name it to include it"
	mayBeDead       = tablejobs.SparedReason(sqlq.JobReady) + "; name it to include it"
	mayBeWaiting    = tablejobs.SparedReason(sqlq.JobDead) + "; if they are dead letters, pass the group as the argument"
)

// skipGroup reports a group that a pattern matches, but does not cover.
func (s *shell) skipGroup(name, why string) {
	s.skippedGroups = append(s.skippedGroups, name)
	s.note("group %q skipped: %s", name, why)
}

// printResult prints the result of a change as JSON.
func (s *shell) printResult(result map[string]any) error {
	if len(s.skippedGroups) > 0 {
		result["skipped_groups"] = s.skippedGroups
	}
	return s.printJSON(result)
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
	if queue := in.filter.Listed.QueueWith(pattern); queue != "" {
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

// shares counts the messages of a change by queue.
type shares []share

type share struct {
	queue string
	count int
}

// add counts messages of a queue. Calls for the same queue must be consecutive.
func (all *shares) add(queue string, n int) {
	switch last := len(*all) - 1; {
	case n == 0:
	case last >= 0 && (*all)[last].queue == queue:
		(*all)[last].count += n
	default:
		*all = append(*all, share{queue, n})
	}
}

// subject names the queues in a question.
func (all shares) subject() string { return count(len(all), "queue", "queues") }

// noteShares lists the queues of a change that -queue has selected. describe formats a count.
func (s *shell) noteShares(all shares, describe func(int) string) {
	for _, one := range all {
		s.note("queue %q: %s", one.queue, describe(one.count))
	}
}
