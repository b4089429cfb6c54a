package main

import (
	"context"
	"strings"
	"time"

	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/ops/action"
	"github.com/settlemq/settle/internal/ops/search"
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
func (s *shell) suggestForJobs(argument string, queues []*jobQueue) {
	var paths []string
	for _, q := range queues {
		if q.hint.hasMatch {
			return
		}
		paths = search.MergePaths(paths, q.hint.paths)
	}
	s.suggestArguments(argument, paths)
}

// suggestForDead follows a list without dead letters.
func (s *shell) suggestForDead(ctx context.Context, f deadletter.Filter, queues []action.DeadQueue) error {
	var paths []string
	deadline := time.Now().Add(action.HintTime)
	for _, q := range queues {
		more, err := action.SimilarPaths(ctx, q, f, max(time.Until(deadline), 1))
		if err != nil {
			return err
		}
		paths = search.MergePaths(paths, more)
		if time.Now().After(deadline) {
			break
		}
	}
	s.suggestArguments(f.Argument, paths)
	return nil
}

func (s *shell) suggestArguments(given string, paths []string) {
	var flags []string
	for _, argument := range search.Suggest(given, paths) {
		flags = append(flags, "-argument "+shellQuote(argument))
	}
	if len(flags) > 0 {
		s.note("the value was found at another path; try %s", strings.Join(flags, " or "))
	}
}
