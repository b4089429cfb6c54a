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
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/engine"
)

// This file selects the jobs and dead letters that -queue covers. Package tablejobs decides, as it does
// for the web UI.

// selectInQueues selects the jobs of a change in the queues of -queue.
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
	selectJobs := s.byPattern(in, b)
	if in.reader == nil { // the table is one queue
		queues := in.open(b, s.listedQueues(in)...)
		if len(queues) == 0 {
			return c, nil
		}
		selectJobs = queues[0].selectJobs
	}
	_, end := s.progress("selecting", 0)
	defer end()
	if c.jobs, err = selectInStates(ctx, f, states, selectJobs); err != nil {
		return c, err
	}
	slices.SortStableFunc(c.jobs, func(a, b selectedJobs) int { return cmp.Compare(a.queue.name, b.queue.name) })
	return c, nil
}

// byPattern selects the jobs of the groups that the patterns cover.
func (s *shell) byPattern(in *tableSelection, b sqlq.Browser) jobSelector {
	return func(ctx context.Context, f sqlq.JobFilter) (selected []selectedJobs, err error) {
		filter := in.filter
		filter.JobFilter = f
		filter.Changes = true
		parts, skipped, err := in.reader.Select(ctx, filter)
		for _, skip := range skipped {
			s.skipGroup(skip)
		}
		for _, part := range parts {
			q := &jobQueue{Browser: b.WithQueue(part.Group), sqlBackend: in.sqlBackend, name: part.Group}
			selected = append(selected, selectedJobs{q, f.State, part.IDs})
		}
		return selected, err
	}
}

// addDeadOfQueues adds a part for each queue that -queue selects and that has dead letters.
func (s *shell) addDeadOfQueues(ctx context.Context, cmd *cli.Command, d *deadScope, changes bool) error {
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
	in.filter.Changes = changes
	d.name = fmt.Sprintf("table %q", s.queueTable())
	if d.byQueue, err = s.deadGroups(ctx, in, d.deadSelection); err != nil {
		return err
	}
	for _, q := range in.listed {
		if name := t.nameOf(q.TableQueue); strings.HasPrefix(q.DeadLetter, tablePrefix) && in.filter.SelectsDeadLettersOf(name) {
			d.byQueue = append(d.byQueue, d.partIn(q.DeadLetter, name, q.Name))
		}
	}
	slices.SortStableFunc(d.byQueue, func(a, b *deadSelection) int { return cmp.Compare(a.origin, b.origin) })
	for _, part := range d.byQueue {
		if part.queue, err = s.deadQueue(ctx, t, cmd, part.dlq, part.filter.From); err != nil {
			return err
		}
		part.queue.(*checkedQueue).allowLive = true // the stored facts have decided
		part.filter.From = ""                       // it stands only for the origin of the rows that record none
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
	filter := in.filter
	filter.State = sqlq.JobDead
	var groups []tablejobs.Group
	var selected []tablejobs.Part
	var skipped []tablejobs.Skip
	if filter.Changes {
		selected, skipped, err = in.reader.Select(ctx, filter)
	} else {
		groups, err = in.reader.Survey(ctx, filter)
	}
	for _, skip := range skipped {
		s.skipGroup(skip)
	}
	for _, g := range groups {
		switch scope := filter.Scope(g.Name, sqlq.JobDead); {
		case scope.Skipped&g.Rows != tablejobs.NoRows:
			s.note("group %q is not listed: %s; pass the group as the argument to list it", g.Name, scope.Reason)
		case scope.Covered&g.Rows == tablejobs.NoRows:
		case scope.Covered == tablejobs.AllRows:
			selected = append(selected, tablejobs.Part{Group: g.Name})
		default:
			filter := filter
			filter.Queues = []string{g.Name}
			marked, _, err := in.reader.Select(ctx, filter)
			if err != nil {
				return nil, err
			}
			selected = append(selected, slices.DeleteFunc(marked, func(p tablejobs.Part) bool { return p.Group != g.Name })...)
		}
	}
	for _, found := range selected {
		from := filter.Origin(found.Group)
		if len(filter.Owners[found.Group]) > 1 {
			from = triage.UnknownOrigin
		}
		isSelected := make(map[string]bool, len(found.IDs))
		for _, id := range found.IDs {
			isSelected[id] = true
		}
		part := whole.partIn(found.Group, cmp.Or(in.listed.QueueWith(found.Group), found.Group), from)
		if found.IDs != nil {
			part.filter.Only = func(l *deadletter.Letter) bool {
				return isSelected[l.ID] && (whole.filter.Only == nil || whole.filter.Only(l))
			}
		}
		parts = append(parts, part)
	}
	return parts, err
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
