package main

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/urfave/cli/v3"

	"github.com/settlemq/settle/internal/tablejobs"
	"github.com/settlemq/settle/internal/triage"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/engine"
)

// This file selects the jobs and dead letters that -queue covers. Package tablejobs decides, as it does
// for the web UI.

// selectInQueues selects the jobs of a change in the queues of -queue. A group that is named is treated
// as if it were the argument.
func (s *shell) selectInQueues(ctx context.Context, cmd *cli.Command, to jobChange) (c changeSelection, err error) {
	if err = checkJobSelection(cmd, nil); err != nil {
		return c, err
	}
	in, b, err := s.openTable(ctx)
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

// coverJobs prepares the filter for an action, and reports the rows that the action skips. It returns the
// dead-letter groups that the action covers as queues.
func (s *shell) coverJobs(ctx context.Context, in *tableSelection, action sqlq.JobAction) (consumed []triage.Group, err error) {
	in.filter = in.filter.ForJobs(action)
	groups, err := in.reader.Survey(ctx, in.filter)
	if err != nil {
		return nil, err
	}
	for _, g := range groups {
		switch scope := in.filter.Scope(g, sqlq.JobReady); {
		case scope == tablejobs.Skipped:
			s.skipGroup(g.Name, mayHaveFinished)
		case scope == tablejobs.Spared:
			s.skipGroup(g.Name, mayBeDead)
		case scope == tablejobs.Outside, in.filter.Match(g.Name) == tablejobs.ByName:
		case g.Kind == tablejobs.KindDead:
			s.warnOfDeadGroup(g.Name)
			consumed = append(consumed, triage.Group{TableQueue: sqlq.TableQueue{Name: g.Name}})
		case g.HasDeadLetters():
			n, err := in.countDeadLetters(ctx, g.Name)
			if err != nil {
				return nil, err
			}
			s.note("group %q: %s skipped; name the group to include them", g.Name, deadLetters(n))
		}
	}
	return consumed, nil
}

// byPattern selects the jobs of the groups that a pattern matches, and that none names.
func (in *tableSelection) byPattern(b sqlq.Browser) jobSelector {
	return func(ctx context.Context, f sqlq.JobFilter) (selected []selectedJobs, err error) {
		filter := in.filter
		filter.JobFilter = f
		filter.Listed = nil // the consumed dead-letter groups have their own selectors
		filter.Queues = slices.DeleteFunc(slices.Clone(filter.Queues), func(pattern string) bool { return !strings.Contains(pattern, wildcard) })
		parts, err := in.reader.Select(ctx, filter)
		for _, part := range parts {
			if in.filter.Match(part.Group) != tablejobs.ByName {
				q := &jobQueue{Browser: b.WithQueue(part.Group), sqlBackend: in.sqlBackend, name: part.Group}
				selected = append(selected, selectedJobs{q, f.State, part.IDs})
			}
		}
		return selected, err
	}
}

// countDeadLetters counts the dead letters in a group that has jobs too.
func (in *tableSelection) countDeadLetters(ctx context.Context, group string) (n int, err error) {
	filter := tablejobs.Filter{JobFilter: sqlq.JobFilter{State: sqlq.JobDead}, Groups: in.filter.Groups, Queues: []string{group}}
	parts, err := in.reader.Select(ctx, filter)
	for _, part := range parts {
		if part.Group == group {
			n += len(part.IDs)
		}
	}
	return n, err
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
	in, err := s.selectInTable(ctx, t, b, true)
	if err != nil {
		return err
	}
	in.filter.Purpose = why
	in.filter.HasDestination = cmd.IsSet("to")
	d.name = fmt.Sprintf("table %q", s.queueTable())
	if d.byQueue, err = s.deadGroups(ctx, cmd, in, d.deadSelection); err != nil {
		return err
	}
	for _, q := range in.filter.Listed {
		if name := t.nameOf(q.TableQueue); strings.HasPrefix(q.DeadLetter, tablePrefix) && in.filter.Match(name) != tablejobs.Unmatched {
			d.byQueue = append(d.byQueue, d.partIn(q.DeadLetter, name, q.Name))
		}
	}
	slices.SortStableFunc(d.byQueue, func(a, b *deadSelection) int { return cmp.Compare(a.origin, b.origin) })
	for _, part := range d.byQueue {
		if part.queue, err = s.deadQueue(ctx, t, cmd, part.dlq, part.filter.From); err != nil {
			return err
		}
		part.filter.From = "" // it stands only for the origin of the rows that record none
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
func (s *shell) deadGroups(ctx context.Context, cmd *cli.Command, in *tableSelection, whole deadSelection) (parts []*deadSelection, err error) {
	if in.reader == nil {
		return nil, nil
	}
	groups, err := in.reader.Survey(ctx, in.filter)
	if err != nil {
		return nil, err
	}
	for _, g := range groups {
		if in.filter.Doubts(g, sqlq.JobDead) {
			s.note("warning: group %q is included, but %s", g.Name, tablejobs.DoubtReason(sqlq.JobDead))
		}
		switch scope, owners := in.filter.Scope(g, sqlq.JobDead), in.filter.Sharing(g.Name); {
		case scope == tablejobs.Covered && len(in.filter.Owners[g.Name]) > 1:
			parts = append(parts, whole.partIn(g.Name, g.ListedAs, triage.UnknownOrigin))
		case scope == tablejobs.Covered:
			parts = append(parts, whole.partIn(g.Name, g.ListedAs, in.filter.Origin(g.Name)))
		case scope != tablejobs.Spared:
		case owners == nil:
			s.skipGroup(g.Name, mayBeWaiting)
		default:
			s.skipGroup(g.Name, fmt.Sprintf("the queues %q share it; pass the group as the argument", owners))
		}
	}
	return parts, nil
}

// forgetSharedOrigin keeps a redrive of the group in the argument from inferring a queue from the group's name,
// if several queues share it.
func (s *shell) forgetSharedOrigin(ctx context.Context, cmd *cli.Command, d *deadScope) (err error) {
	if strings.HasSuffix(d.dlq, deadSuffix) && d.filter.From == "" && len(s.knownGroups(ctx, d.server).Owners[d.dlq]) > 1 {
		d.queue, err = s.deadQueue(ctx, d.server, cmd, d.dlq, triage.UnknownOrigin)
	}
	return err
}

// knownGroups returns what the control table knows about the groups of a queue table. It knows nothing about
// a broker, or after an error.
func (s *shell) knownGroups(ctx context.Context, srv server) (known tablejobs.Groups) {
	t, isDatabase := srv.(*sqlBackend)
	if !isDatabase || !t.loaded {
		return known
	}
	s.lookUp(ctx, func(ctx context.Context, ctl *control.Control) {
		known = (&triage.Directory{Control: ctl}).Groups(ctx, engine.NewQueue(t.db, t.table))
	})
	return known
}
