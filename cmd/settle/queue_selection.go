package main

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/urfave/cli/v3"

	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/tablejobs"
	"github.com/settlemq/settle/internal/triage"
	"github.com/settlemq/settle/sqlq"
)

// This file selects the jobs and dead letters that -queue covers. Package tablejobs decides, as it does
// for the web UI.

// selectInQueues selects the jobs of a change in the queues of -queue. A group that is named is treated
// as if it were the argument.
func (s *shell) selectInQueues(ctx context.Context, cmd *cli.Command, to jobChange) (c changeSelection, err error) {
	_, err = queuePatterns(cmd)
	if err = cmp.Or(err, checkJobSelection(cmd, nil)); err != nil {
		return c, err
	}
	in, b, err := s.openTable(ctx, cmd)
	if err != nil {
		return c, err
	}
	c.close = in.close
	if in.unread != nil {
		s.note("warning: cannot check which groups are queues and which hold dead letters: %v", in.unread)
	}
	if err := (&jobQueue{Browser: b, sqlBackend: in.sqlBackend}).checkChange(ctx, to.JobChange); err != nil {
		return c, err
	}
	f, states, err := to.filter(cmd, false)
	if err != nil {
		return c, err
	}
	least := tablejobs.ByName
	if in.reader == nil { // the table is one queue
		least = tablejobs.ByWildcard
	}
	var selectors []jobSelector
	for _, q := range in.open(b, s.listedQueues(in, least)...) {
		selectors = append(selectors, q.selectJobs)
	}
	if in.reader != nil && slices.ContainsFunc(in.filter.Queues, func(pattern string) bool { return strings.Contains(pattern, wildcard) }) {
		consumed, err := s.coverJobs(ctx, in, to.Action)
		if err != nil {
			return c, err
		}
		for _, q := range in.open(b, consumed...) {
			selectors = append(selectors, q.selectJobs)
		}
		selectors = append(selectors, in.byPattern(b))
	}
	_, end := s.progress("selecting", 0)
	defer end()
	for _, selectJobs := range selectors {
		found, err := selectInStates(ctx, f, states, selectJobs)
		if err != nil {
			return c, err
		}
		c.jobs = append(c.jobs, found...)
	}
	slices.SortStableFunc(c.jobs, func(a, b selectedJobs) int { return cmp.Compare(a.queue.name, b.queue.name) })
	return c, nil
}

// coverJobs prepares the filter for an action, and reports the rows that the action skips. Only
// cancelling can harm a finished row, so the other actions cover every queue that a list shows. It returns
// the dead-letter groups that the action covers too: those that are listed as queues, in a table whose rows
// have no final state.
func (s *shell) coverJobs(ctx context.Context, in *tableSelection, action sqlq.JobAction) (consumed []triage.Group, err error) {
	in.filter.Purpose = tablejobs.Destroying
	if action != sqlq.JobCancel {
		in.filter.Purpose = tablejobs.Changing
		for _, g := range in.groups {
			if g.Kind == tablejobs.KindUnknown && !g.Hidden {
				in.filter.Named[g.Name] = true
			}
		}
	}
	groups, err := in.reader.Survey(ctx, in.filter)
	if err != nil {
		return nil, err
	}
	for _, g := range groups {
		isConsumed := g.Kind == tablejobs.KindDead && g.Unfinished && in.coversAsQueue(g.Name)
		switch scope := in.filter.Scope(g, sqlq.JobReady); {
		case isConsumed && in.table.FinalState == "":
			s.warnOfDeadGroup(g.Name)
			consumed = append(consumed, triage.Group{TableQueue: sqlq.TableQueue{Name: g.Name}})
		case scope == tablejobs.Skipped:
			s.skipGroup(g.Name, mayHaveFinished)
		case scope == tablejobs.Spared, isConsumed:
			s.skipGroup(g.Name, mayBeDead)
		case in.filter.Doubts(g, sqlq.JobReady):
			s.warnOfDoubt(g.Name, sqlq.JobReady)
		case scope == tablejobs.Covered && g.HasDeadLetters() && in.reach(g.Name) != tablejobs.ByName:
			ids, err := in.deadLettersIn(ctx, g.Name)
			if err != nil {
				return nil, err
			}
			s.note("group %q: %s skipped; name the group to include them", g.Name, deadLetters(len(ids)))
		}
	}
	return consumed, nil
}

// coversAsQueue reports whether a group is listed as a queue, and a pattern matches it without naming it.
func (in *tableSelection) coversAsQueue(name string) bool {
	reach := in.reach(name)
	isQueue := func(g triage.Group) bool { return g.Name == name && g.Kind == tablejobs.KindQueue }
	return reach != tablejobs.Unmatched && reach != tablejobs.ByName && slices.ContainsFunc(in.groups, isQueue)
}

// byPattern selects the jobs of the groups that a pattern matches, and that none names.
func (in *tableSelection) byPattern(b sqlq.Browser) jobSelector {
	return func(ctx context.Context, f sqlq.JobFilter) (selected []selectedJobs, err error) {
		filter := in.filter
		filter.JobFilter = f
		filter.Queues = slices.DeleteFunc(slices.Clone(filter.Queues), func(pattern string) bool { return !strings.Contains(pattern, wildcard) })
		parts, err := in.reader.Select(ctx, filter)
		for _, part := range parts {
			if in.reach(part.Group) != tablejobs.ByName {
				q := &jobQueue{Browser: b.WithQueue(part.Group), sqlBackend: in.sqlBackend, name: part.Group}
				selected = append(selected, selectedJobs{q, f.State, part.IDs})
			}
		}
		return selected, err
	}
}

// deadLettersIn returns the ids of the dead letters in a group that has jobs too.
func (in *tableSelection) deadLettersIn(ctx context.Context, group string) (map[string]bool, error) {
	filter := tablejobs.Filter{JobFilter: sqlq.JobFilter{State: sqlq.JobDead}, Groups: in.filter.Groups, Queues: []string{group}}
	parts, err := in.reader.Select(ctx, filter)
	ids := make(map[string]bool)
	for _, part := range slices.DeleteFunc(parts, func(p tablejobs.Part) bool { return p.Group != group }) {
		for _, id := range part.IDs {
			ids[id] = true
		}
	}
	return ids, err
}

// addDeadOfQueues adds a part for each queue that -queue selects and that has dead letters.
func (s *shell) addDeadOfQueues(ctx context.Context, cmd *cli.Command, d *deadScope, why tablejobs.Purpose) error {
	t, isDatabase := d.server.(*sqlBackend)
	if !isDatabase {
		return usageErrorf("-queue needs a queue table; on a broker, run the command once for each dead-letter queue")
	}
	b, err := t.browser(ctx)
	if err != nil {
		return err
	}
	in, err := s.selectInTable(ctx, cmd, t, b, true)
	if err != nil {
		return err
	}
	in.filter.Purpose = why
	d.name = fmt.Sprintf("table %q", queueTable(cmd))
	if d.byQueue, err = s.deadGroups(ctx, in, d.deadSelection); err != nil {
		return err
	}
	for _, q := range in.groups {
		if name := t.nameOf(q.TableQueue); strings.HasPrefix(q.DeadLetter, tablePrefix) && in.reach(name) != tablejobs.Unmatched {
			d.byQueue = append(d.byQueue, d.partIn(q.DeadLetter, name, q.Name))
		}
	}
	slices.SortStableFunc(d.byQueue, func(a, b *deadSelection) int { return cmp.Compare(a.origin, b.origin) })
	for _, part := range d.byQueue {
		if part.queue, err = deadQueue(ctx, t, cmd, part.dlq, part.filter.From); err != nil {
			return err
		}
		owners := in.filter.Owners[part.dlq]
		if why == tablejobs.Changing && len(owners) > 1 && part.filter.From != "" && !cmd.IsSet("to") {
			s.note("warning: the queues %q share group %q; all its dead letters are redriven to %q", owners, part.dlq, part.filter.From)
		}
	}
	return nil
}

// partIn returns the same selection in one dead-letter queue, which is listed under a name. from is its
// original queue, or empty.
func (c deadSelection) partIn(dlq, name, from string) *deadSelection {
	part := &deadSelection{dlq: dlq, origin: name, filter: c.filter, all: c.all}
	part.filter.From = from
	return part
}

// deadGroups returns a part of a selection for each group whose dead letters the patterns cover.
func (s *shell) deadGroups(ctx context.Context, in *tableSelection, whole deadSelection) (parts []*deadSelection, err error) {
	if in.reader == nil {
		return nil, nil
	}
	groups, err := in.reader.Survey(ctx, in.filter)
	if err != nil {
		return nil, err
	}
	for _, g := range groups {
		scope := in.filter.Scope(g, sqlq.JobDead)
		reach := in.reach(g.ListedAs)
		isListed := scope == tablejobs.Covered && reach != tablejobs.Unmatched && !in.listsAsJobs(g)
		if scope == tablejobs.Spared || isListed && g.IsGuarded && reach != tablejobs.ByName {
			s.skipGroup(g.Name, mayBeWaiting)
			continue
		}
		if !isListed {
			continue
		}
		if in.filter.Doubts(g, sqlq.JobDead) {
			s.warnOfDoubt(g.Name, sqlq.JobDead)
		}
		part := whole.partIn(g.Name, g.ListedAs, in.filter.Origin(g.Name))
		if g.Mixed {
			ids, err := in.deadLettersIn(ctx, g.Name)
			if err != nil {
				return nil, err
			}
			only := part.filter.Only
			part.filter.Only = func(l *deadletter.Letter) bool { return ids[l.ID] && (only == nil || only(l)) }
		}
		parts = append(parts, part)
	}
	return parts, nil
}

// listsAsJobs reports whether a group with a custom name has a consumer, so that settle jobs covers its rows.
func (in *tableSelection) listsAsJobs(g tablejobs.Group) bool {
	_, hasName := tablejobs.QueueByName(g.Name)
	return !hasName && !slices.ContainsFunc(in.groups, func(listed triage.Group) bool { return listed.Name == g.Name && listed.Kind == tablejobs.KindDead })
}
