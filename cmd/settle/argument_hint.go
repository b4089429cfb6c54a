package main

import (
	"context"
	"strings"
	"time"

	"github.com/urfave/cli/v3"

	"github.com/settlemq/settle/internal/search"
	"github.com/settlemq/settle/internal/triage"
	"github.com/settlemq/settle/sqlq"
)

// This file suggests other paths when -argument matches nothing.

// argumentHint is what the searches of a queue have seen.
type argumentHint struct {
	hasMatch bool
	paths    []string
}

func (h *argumentHint) add(page sqlq.JobPage) {
	h.hasMatch = h.hasMatch || len(page.Jobs) > 0
	h.paths = search.MergePaths(h.paths, page.SimilarPaths)
}

// suggestForJobs follows listJobs.
func (s *shell) suggestForJobs(cmd *cli.Command, queues []*jobQueue) {
	var paths []string
	for _, q := range queues {
		if q.hint.hasMatch {
			return
		}
		paths = search.MergePaths(paths, q.hint.paths)
	}
	s.suggestArguments(cmd, paths)
}

// suggestForDead follows a list without dead letters.
func (s *shell) suggestForDead(ctx context.Context, cmd *cli.Command, parts []*deadSelection) error {
	var paths []string
	deadline := time.Now().Add(triage.HintTime)
	for _, c := range parts {
		more, err := triage.SimilarPaths(ctx, c.queue, c.filter, max(time.Until(deadline), 1))
		if err != nil {
			return err
		}
		paths = search.MergePaths(paths, more)
		if time.Now().After(deadline) {
			break
		}
	}
	s.suggestArguments(cmd, paths)
	return nil
}

func (s *shell) suggestArguments(cmd *cli.Command, paths []string) {
	var flags []string
	for _, argument := range search.Suggest(cmd.String("argument"), paths) {
		flags = append(flags, "-argument "+shellQuote(argument))
	}
	if len(flags) > 0 {
		s.note("the value was found at another path; try %s", strings.Join(flags, " or "))
	}
}
