package main

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/urfave/cli/v3"

	"github.com/settlemq/settle/internal/tablejobs"
	"github.com/settlemq/settle/internal/triage"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/control"
)

// This file selects several queues by the patterns of -queue.

const wildcard = tablejobs.Wildcard

func queueFlag() cli.Flag {
	return &cli.StringSliceFlag{Name: "queue", Usage: "instead of the arguments: cover every queue that matches `PATTERN`, in which * is any text (repeatable)"}
}

// coversSeveral reports whether -queue selects the command's queues.
func coversSeveral(cmd *cli.Command) bool { return cmd.IsSet("queue") }

// queuePatterns returns the values of -queue. It rejects the arguments and flags that need one queue.
func queuePatterns(cmd *cli.Command) ([]string, error) {
	patterns := cmd.StringSlice("queue")
	if err := misplacedURL(slices.Concat(patterns, cmd.Args().Slice())...); err != nil {
		return nil, err
	}
	if cmd.NArg() > 0 {
		return nil, usageErrorf("unexpected argument %q; -queue takes neither a further queue nor IDs, so repeat the flag, and quote a * for the shell", cmd.Args().First())
	}
	if slices.Contains(patterns, "") { // an unset shell variable
		return nil, usageErrorf("-queue is empty; give it a name, or '*' for all queues")
	}
	for _, flag := range []string{"dead", "from", "allow-live"} {
		if cmd.IsSet(flag) {
			return nil, usageErrorf("-%s applies to one queue; name that queue as an argument instead of with -queue", flag)
		}
	}
	return patterns, nil
}

// matching returns the names that match the first of the patterns that matches any.
func matching(names []string, patterns ...string) []string {
	for _, pattern := range patterns {
		found := slices.DeleteFunc(slices.Clone(names), func(name string) bool { return !tablejobs.Matches(pattern, name) })
		if len(found) > 0 {
			return found
		}
	}
	return nil
}

// tableGroups returns the groups of a table, and what is known about their consumers.
func tableGroups(ctx context.Context, cmd *cli.Command, b sqlq.Browser) (found tableSelection, err error) {
	ctl, end, unread := openControl(cmd)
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
func (s *shell) selectInTable(ctx context.Context, cmd *cli.Command, t *sqlBackend, b sqlq.Browser, isDead bool) (*tableSelection, error) {
	in, err := tableGroups(ctx, cmd, b)
	if err != nil {
		return nil, err
	}
	in.sqlBackend = t
	if !coversSeveral(cmd) {
		return &in, nil
	}
	patterns, err := queuePatterns(cmd)
	if err != nil {
		return nil, err
	}
	for _, given := range patterns {
		pattern, matches := in.resolve(given, isDead)
		if !matches {
			pattern, matches = in.resolve(plainPattern(cmd, given), isDead)
		}
		if !matches {
			if err := s.checkUnmatched(ctx, cmd, &in, pattern); err != nil {
				return nil, err
			}
		}
		in.filter.Queues = append(in.filter.Queues, pattern)
		if pattern != given && pattern != plainPattern(cmd, given) {
			in.filter.GivenGroups = append(in.filter.GivenGroups, given, plainPattern(cmd, given))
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
func (s *shell) tableQueues(ctx context.Context, cmd *cli.Command, t *sqlBackend, b sqlq.Browser) ([]triage.Group, error) {
	in, err := s.selectInTable(ctx, cmd, t, b, false)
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
func plainPattern(cmd *cli.Command, pattern string) string {
	_, plain, _ := strings.Cut(pattern, "/")
	if qualified, unqualified := controlNames(cmd, plain); pattern != qualified && pattern != unqualified {
		return pattern
	}
	return plain
}

func (s *shell) warnOfDeadGroup(name string) {
	s.note("warning: group %q holds dead letters, which this command treats as jobs; see settle dead", name)
}

// checkUnmatched reports a pattern that matches no queue. That is not always an error, because a table
// does not list an empty queue.
func (s *shell) checkUnmatched(ctx context.Context, cmd *cli.Command, in *tableSelection, pattern string) error {
	if queue := in.filter.Listed.QueueWith(pattern); queue != "" {
		return usageErrorf("%q is the dead-letter queue of %q; pass the name of that queue to -queue", pattern, queue)
	}
	if !strings.Contains(pattern, wildcard) && in.table.Group != "" {
		return s.checkName(ctx, cmd, in.sqlBackend, pattern, warnUnknown)
	}
	s.note("warning: -queue %q matches no queue that has rows in table %q", pattern, queueTable(cmd))
	return nil
}

// nameOf returns the name of a queue. The only queue of a table without groups has the table's name.
func (t *sqlBackend) nameOf(q sqlq.TableQueue) string { return cmp.Or(q.Name, t.table.Name) }

// controlQueues returns the queues of the control table that -queue selects, sorted by name. A
// pattern matches the plain names in the command's table or subscription, or else control names.
func (s *shell) controlQueues(ctx context.Context, cmd *cli.Command, all []control.Queue) ([]control.Queue, error) {
	patterns, err := queuePatterns(cmd)
	if err != nil {
		return nil, err
	}
	var former, names []string
	for _, q := range all {
		former = append(former, q.Former...)
	}
	for _, q := range all {
		if !slices.Contains(former, q.Name) { // a change to the current name covers it
			names = append(names, q.Name)
		}
	}
	var selected []control.Queue
	for _, pattern := range patterns {
		if !strings.Contains(pattern, wildcard) {
			q, err := s.resolveWithWarning(ctx, cmd, all, pattern)
			if err != nil {
				return nil, err
			}
			selected = append(selected, q)
			continue
		}
		qualified, unqualified := controlNames(cmd, pattern)
		found := matching(names, qualified, unqualified)
		if len(found) == 0 {
			found = slices.DeleteFunc(matching(names, pattern), func(name string) bool {
				return strings.Contains(name, "/") && !strings.Contains(pattern, "/") // j* must not select jobs/emails
			})
		}
		if len(found) == 0 {
			return nil, usageErrorf("-queue %q matches no queue that a consumer has used; settle limits lists them", pattern)
		}
		for _, q := range all {
			if slices.Contains(found, q.Name) {
				selected = append(selected, q)
			}
		}
	}
	slices.SortFunc(selected, func(a, b control.Queue) int { return cmp.Compare(a.Name, b.Name) })
	return slices.CompactFunc(selected, func(a, b control.Queue) bool { return a.Name == b.Name }), nil
}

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
