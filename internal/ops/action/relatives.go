package action

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/settlemq/settle/internal/format/steplog"
	"github.com/settlemq/settle/internal/format/tableprefix"
	"github.com/settlemq/settle/sqlq"
)

// This file finds what a change does to the workflows of its jobs, so that a confirmation can say it.

const (
	// maxAncestors is how many generations of unselected jobs may lie between two selected ones.
	maxAncestors = 100
	// parentsNamed is how many parents a warning names.
	parentsNamed = 5
)

// Inspector is a [Reader] that reads jobs by their row ids, in all groups of its table.
type Inspector interface {
	// Waits returns the steps that snoozed jobs wait for. It omits the jobs that wait for none.
	Waits(ctx context.Context, ids []string) (map[string][]steplog.Entry, error)
	// Parents returns the parents of those that are child jobs.
	Parents(ctx context.Context, ids []string) (map[string]Parent, error)
	// Descendants counts the descendants of jobs, except those among ids.
	Descendants(ctx context.Context, ids []string) (all, unfinished int, err error)
	// Signals returns the rows of the signals and messages that a job has not read, with their dead letters. Of each
	// group it returns up to perGroup: the oldest unread ones, or the newest dead letters.
	Signals(ctx context.Context, job string, perGroup int) (listed []sqlq.Job, omitted int, err error)
	// Endings counts the jobs that were cancelled, and those that were run again within [sqlq.RunAgainMemory].
	Endings(ctx context.Context, ids []string) (cancelled, copied int, err error)
}

// Parent is the job that has started a child.
type Parent struct {
	ID string
	// NeedsChild reports that the parent is waiting, running or dead, and reads the child in a later run.
	NeedsChild bool
}

// InspectorOf returns the Inspector of a queue's table, or nil if it has none. queue may be nil.
func InspectorOf(queue sqlq.Browser) Inspector {
	if source, ok := queue.(Source); ok {
		inspector, _ := source.TableJobs().(Inspector)
		return inspector
	}
	return nil
}

// TableOfDeadLetters returns queue if its dead letters are rows of its own table, and otherwise nil. queue may be nil.
func TableOfDeadLetters(queue sqlq.Browser, deadLetter string) sqlq.Browser {
	if queue == nil || queue.Table().Group == "" || strings.HasPrefix(deadLetter, tableprefix.DeadLetter) {
		return nil
	}
	return queue
}

// ancestry returns the parents of jobs, and the jobs that descend from another of them.
func ancestry(ctx context.Context, table Inspector, ids []string) (parents map[string]Parent, descends map[string]bool, err error) {
	selected := make(map[string]bool, len(ids))
	unseen(selected, ids)
	if parents, err = table.Parents(ctx, ids); err != nil {
		return nil, nil, err
	}
	below := make(map[string][]string) // the selected jobs below each ancestor of one generation
	for id, parent := range parents {
		below[parent.ID] = append(below[parent.ID], id)
	}
	descends = make(map[string]bool)
	for range maxAncestors {
		for ancestor, jobs := range below {
			if selected[ancestor] {
				unseen(descends, jobs)
				delete(below, ancestor)
			}
		}
		if len(below) == 0 || len(ids) == 1 {
			break
		}
		found, err := table.Parents(ctx, slices.Collect(maps.Keys(below)))
		if err != nil {
			return nil, nil, err
		}
		next := make(map[string][]string)
		for id, parent := range found {
			next[parent.ID] = append(next[parent.ID], below[id]...)
		}
		below = next
	}
	return parents, descends, nil
}

// leaveDescendants removes the rows that descend from another row of the plan. The copy of an ancestor starts its own
// children, and the deletion of an ancestor includes them.
func (p *Plan) leaveDescendants(ctx context.Context) error {
	table := InspectorOf(p.selection.anyQueue())
	ids := p.rowIDs()
	if table == nil || len(ids) < 2 {
		return nil
	}
	_, descends, err := ancestry(ctx, table, ids)
	if err != nil && (!p.isPortable() || ctx.Err() == nil) { // the plan that is applied has no time limit
		return err
	}
	for i, part := range p.parts {
		p.parts[i].IDs = slices.DeleteFunc(part.IDs, func(id string) bool { return descends[id] })
	}
	p.Jobs = slices.DeleteFunc(p.Jobs, func(job Job) bool { return descends[job.ID] })
	p.descendants = len(descends)
	return nil
}

// rowIDs returns the IDs of the jobs or dead letters that the plan has counted, except those of Table.DeadTables.
func (p *Plan) rowIDs() []string {
	ids := slices.AppendSeq(slices.Clone(p.erased), maps.Keys(p.counted))
	for _, part := range p.parts {
		ids = append(ids, part.IDs...)
	}
	return ids
}

// Warnings is like the function [Warnings] for a plan with a [Review]. If the plan has Selection.DeadLetters,
// deadIn is the result of [TableOfDeadLetters].
func (p *Plan) Warnings(ctx context.Context, deadIn sqlq.Browser) (texts []string) {
	table := deadIn
	if p.selection.DeadLetters == nil {
		table = p.selection.anyQueue()
	}
	if p.change.Kind == RunAgain && p.descendants > 0 {
		texts = append(texts, count(p.descendants, "selected job is", "selected jobs are")+" left out, because the copy of a parent starts its own child jobs.")
	}
	ids := p.rowIDs()
	examined := ids[:min(len(ids), maxTallied)]
	texts = append(texts, Warnings(ctx, table, p.change.Kind, examined)...)
	if len(texts) > 0 && (p.AtLeast || len(examined) < len(ids)) {
		texts = append(texts, fmt.Sprintf("These numbers cover only %d of the selected jobs.", len(examined)))
	}
	return texts
}

// Warnings returns sentences about what a change does to some rows of a table, and to their parents and descendants,
// beyond its usual effect. They name no step and quote no job. queue is any queue of the table, or nil.
func Warnings(ctx context.Context, queue sqlq.Browser, k Kind, ids []string) []string {
	w := warnings{table: InspectorOf(queue), kind: k, ids: ids}
	if w.table == nil || len(ids) == 0 {
		return nil
	}
	checks := map[Kind][]func(context.Context) error{
		RunNow:   {w.ofWaits},
		RunAgain: {w.ofEndings, w.ofParents},
		Cancel:   {w.ofDescendants, w.ofParents},
		Delete:   {w.ofDescendants, w.ofParents},
		Erase:    {w.ofDescendants, w.ofParents},
	}
	for _, check := range checks[k] {
		if err := check(ctx); err != nil {
			return append(w.texts, fmt.Sprintf("The effect on workflows is unknown: %v", err))
		}
	}
	return w.texts
}

// warnings collects the result of [Warnings].
type warnings struct {
	table Inspector
	kind  Kind
	ids   []string
	texts []string
}

// add adds a sentence about n jobs, unless n is 0. one and several are its subjects.
func (w *warnings) add(n int, one, several, rest string) {
	if n > 0 {
		w.texts = append(w.texts, count(n, one, several)+" "+rest)
	}
}

func count(n int, one, several string) string {
	if n == 1 {
		return "1 " + one
	}
	return fmt.Sprint(n, " ", several)
}

func (w *warnings) ofWaits(ctx context.Context) error {
	waits, err := w.table.Waits(ctx, w.ids)
	w.add(len(waits), "job waits", "jobs wait", "for a sleep, a signal or child jobs. Running a job now does not end such a wait: the job checks it, and waits again.")
	return err
}

func (w *warnings) ofEndings(ctx context.Context) error {
	cancelled, copied, err := w.table.Endings(ctx, w.ids)
	w.add(cancelled, "job was", "jobs were", "cancelled, and will run nevertheless.")
	w.add(copied, "job was", "jobs were", "already run again within the last day, and will run once more.")
	return err
}

func (w *warnings) ofDescendants(ctx context.Context) error {
	all, unfinished, err := w.table.Descendants(ctx, w.ids)
	if w.kind == Cancel {
		w.add(unfinished, "unfinished descendant job is", "unfinished descendant jobs are", "cancelled too.")
	} else {
		w.add(all, "descendant job is", "descendant jobs are", "deleted too.")
	}
	return err
}

// ofParents warns of the children whose workflows are not selected.
func (w *warnings) ofParents(ctx context.Context) error {
	parents, descends, err := ancestry(ctx, w.table, w.ids)
	maps.DeleteFunc(parents, func(id string, _ Parent) bool { return descends[id] })
	var needing []string
	for _, parent := range parents {
		if parent.NeedsChild {
			needing = append(needing, parent.ID)
		}
	}
	const one, several = "job is a child of", "jobs are children of"
	switch w.kind {
	case RunAgain:
		w.add(len(parents), "job is a child job.", "jobs are child jobs.", "A copy has no parent, so it does not continue the workflow.")
	case Cancel:
		w.add(len(needing), one, several, nameParents(needing)+". A parent gets an error for a cancelled child.")
	case Delete:
		w.add(len(needing), one, several, nameParents(needing)+". A parent gets an error for a deleted child, and resuming the parent cannot run that child again.")
	case Erase:
		w.add(len(needing), one, several, nameParents(needing)+", and will not be deleted while a parent needs the result.")
		w.add(len(parents)-len(needing), "job is a child job.", "jobs are child jobs.", "A parent's steps may keep the arguments, result or error of a deleted child.")
	}
	return err
}

// nameParents names the first of some unfinished jobs. An id may be repeated.
func nameParents(ids []string) string {
	ids = slices.Compact(slices.Sorted(slices.Values(ids)))
	switch {
	case len(ids) == 1:
		return "the unfinished job " + ids[0]
	case len(ids) > parentsNamed:
		return fmt.Sprintf("the unfinished jobs %s and %d more", strings.Join(ids[:parentsNamed], ", "), len(ids)-parentsNamed)
	}
	return "the unfinished jobs " + strings.Join(ids, ", ")
}
