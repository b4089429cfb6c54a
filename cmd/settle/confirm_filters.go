package main

import (
	"context"
	"fmt"
	"slices"

	"github.com/urfave/cli/v3"

	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/display"
	"github.com/settlemq/settle/internal/triage"
)

// This file lists the filters of a change before its question. The queues of -queue have their own lines.

// filterFlags are the flags that select jobs or dead letters.
var filterFlags = slices.Concat([]string{"state", "job-key", "cause", "cause-id", "from", "since", "until"}, searchNames)

// causesSampled is how many jobs of a queue and state are read to name the cause of -cause-id.
const causesSampled = 1000

// givenFilters has the value of each of filterFlags.
type givenFilters map[string]string

func filtersOf(cmd *cli.Command) givenFilters {
	given := make(givenFilters)
	for _, flag := range filterFlags {
		given[flag] = cmd.String(flag)
	}
	return given
}

// noteFilters prints the filters in effect. causes has those of the selected jobs or dead letters.
func (s *shell) noteFilters(given givenFilters, causes triage.CauseGroups) {
	for _, flag := range filterFlags {
		switch value := given[flag]; {
		case value == "":
		case flag == "cause-id":
			s.note("filter: -cause-id %s (%s)", value, line(causes.Describe(), display.Limit))
		default:
			s.note("filter:%s", flagIfSet(flag, value))
		}
	}
}

// causesOf returns the causes of the first selected jobs, if -cause-id has selected them.
func causesOf(ctx context.Context, cmd *cli.Command, selected []selectedJobs) (triage.CauseGroups, error) {
	causes := triage.CauseGroups{}
	for _, part := range selected {
		if len(part.ids) == 0 || !cmd.IsSet("cause-id") {
			continue
		}
		q, err := part.queue.queue(ctx, part.queue.name)
		if err != nil {
			return nil, err
		}
		jobs, err := q.StatesOf(ctx, part.ids[:min(len(part.ids), causesSampled)], "")
		if err != nil {
			return nil, fmt.Errorf("%w; nothing was changed", err)
		}
		for _, job := range jobs {
			causes.Add(&deadletter.Letter{Cause: job.Cause})
		}
	}
	return causes, nil
}
