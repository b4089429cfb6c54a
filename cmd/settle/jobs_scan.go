package main

import (
	"context"
	"slices"
	"strings"

	"github.com/settlemq/settle/internal/format/tableprefix"
	"github.com/settlemq/settle/internal/ops/action"
	"github.com/settlemq/settle/sqlq"
)

// This file searches many sections in one scan of their table.

// scanPrefix begins the positions of a scan. The positions of other sections have it escaped.
const scanPrefix = "@"

// tableScan searches the selected queues of a table together.
type tableScan struct {
	action.Reader
	isPart bool // the table has other queues too
}

// joinSections replaces sections with one that has them as its parts. Unless allStates is true, it joins only
// those of completed jobs, because the indexes find the others without reading most of the table.
func joinSections(sections []jobSection, allStates bool) (joined []jobSection) {
	scan := jobSection{prefix: scanPrefix}
	if !allStates {
		scan.state = sqlq.JobCompleted
	}
	isTaken := make(map[string]bool) // the groups whose unfinished rows a section lists; a scan lists a row only once
	for _, q := range sections {
		isTaken[q.name] = !q.isDeadGroup
	}
	for _, q := range sections {
		isApart := !allStates && q.state != scan.state
		if q.state == sqlq.JobDead {
			isApart = isApart || isTaken[q.deadLetter] || strings.HasPrefix(q.deadLetter, tableprefix.DeadLetter)
			isTaken[q.deadLetter] = true
		}
		if isApart {
			joined = append(joined, q)
		} else {
			scan.jobQueue = q.jobQueue
			scan.parts = append(scan.parts, q)
		}
	}
	if scan.parts == nil {
		return joined
	}
	return slices.Insert(joined, 0, scan)
}

// read returns a page of the section, and the queue of each job.
func (q jobSection) read(ctx context.Context, query sqlq.JobQuery) (page sqlq.JobPage, from []*jobQueue, err error) {
	if q.parts == nil {
		page, err = q.Jobs(ctx, query)
		return page, slices.Repeat([]*jobQueue{q.jobQueue}, len(page.Jobs)), err
	}
	parts := make([]action.Section, len(q.parts))
	for i, part := range q.parts {
		parts[i] = action.Section{Group: part.name, State: part.state}
		if part.state == sqlq.JobDead {
			parts[i].Group = part.deadLetter
		}
	}
	page, in, err := q.scan.Search(ctx, query, parts, q.scan.isPart || query.State != "")
	for _, i := range in {
		from = append(from, q.parts[i].jobQueue)
	}
	return page, from, err
}
