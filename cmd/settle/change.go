package main

import (
	"context"
	"errors"
	"fmt"

	"github.com/settlemq/settle/internal/ops/action"
	"github.com/settlemq/settle/internal/ops/display"
)

// This file confirms and applies a change to jobs or dead letters. Package action selects and changes them.

// change is an action with the words that describe it.
type change struct {
	action.Change
	question string           // with %s for the objects; empty if the change needs no confirmation
	done     string           // the past participle for the report, such as "cancelled"
	objects  func(int) string // formats a count
}

// asks reports whether the user must confirm a change.
func (s *shell) asks(c change) bool { return c.question != "" && !s.yes && !s.dryRun }

// outcome is the result of a change.
type outcome struct {
	action.Result
	unfinished []action.Job // the matching jobs that a cancel has left
}

// carryOut plans a change, asks for confirmation, and applies it. subject names the queue unless -queue
// selects several. expected is the number of objects for the progress bar, or 0 if the plan must count them.
func (s *shell) carryOut(ctx context.Context, sel selection, c change, subject string, expected int) (r outcome, err error) {
	c.DryRun = s.dryRun
	// A cancel by filter alone is meant to stop every match, but it covers only the waiting jobs.
	namesUnfinished := c.Kind == action.Cancel && len(sel.States) == 0 && len(sel.IDs) == 0
	var asOf string
	if namesUnfinished {
		if asOf, err = sel.Now(ctx); err != nil {
			return r, err
		}
	}
	step, end := s.progress("selecting", expected)
	var review *action.Review
	if s.asks(c) && s.interactive {
		review = &action.Review{Step: step}
	}
	plan, err := sel.Plan(ctx, c.Change, review)
	end()
	if _, ok := errors.AsType[*action.AmbiguousIDError](err); ok {
		return r, usageErrorf("%w: pass the listed ID as an argument after its queue, or use -message-id", err)
	}
	if err != nil {
		return r, err
	}
	for _, skip := range plan.Skipped {
		s.skippedGroups = append(s.skippedGroups, skip.Group) // the command exits with exitPartial
		s.note("group %q skipped: %s; pass the group as the argument to include it", skip.Group, skip.Reason)
	}
	for _, share := range plan.Queues {
		s.note("queue %q: %s", share.Queue, c.objects(share.Count))
	}
	if s.asks(c) && plan.Count > 0 {
		if s.coversSeveral() {
			subject = count(len(plan.Queues), "queue", "queues")
		}
		if review != nil {
			s.noteSelection(sel, &plan.Causes)
			for _, text := range plan.Warnings(ctx, sel.deadIn) {
				s.note("warning: %s", text)
			}
		}
		if err := s.confirm(fmt.Sprintf("%s: %s?", subject, fmt.Sprintf(c.question, c.objects(plan.Count)))); err != nil {
			return r, err
		}
	}
	if plan.Count > 0 {
		expected = plan.Count
	}
	step, end = s.progress("changing", expected)
	defer end()
	shown := len(plan.LeftOut)
	r.Result, err = plan.Apply(ctx, func(r action.Result) {
		for ; shown < r.Handled(); shown++ {
			step()
		}
	})
	if left := r.Total - r.Handled(); err != nil && left > 0 && sel.DeadLetters == nil {
		err = fmt.Errorf("%w; run the command again for the remaining %s", err, c.objects(left))
	}
	if err == nil && namesUnfinished {
		r.unfinished, err = plan.Unfinished(ctx, asOf, r.Result)
	}
	return r, err
}

// noteSelection prints the filters of a change, and the errors of the jobs or dead letters that it covers.
func (s *shell) noteSelection(sel selection, causes *action.Tally) {
	for _, flag := range filterNames {
		switch value := sel.given[flag]; {
		case value == "":
		case flag == "cause-id":
			s.note("filter: -cause-id %s (%s)", value, line(causes.Describe(), display.Limit))
		default:
			s.note("filter:%s", flagIfSet(flag, value))
		}
	}
	texts, more := causes.Errors()
	for _, text := range texts {
		s.note("last error: %s", line(text, display.Limit))
	}
	if more {
		s.note("last error: and others")
	}
}

// printResult prints the result of a change, as JSON or as a summary. fields has the JSON fields that
// differ between jobs and dead letters, and idField is the name of a refusal's ID.
func (s *shell) printResult(c change, r action.Result, idField string, fields map[string]any) error {
	if !s.json {
		summary := fmt.Sprintf("%s %s", c.objects(r.Done), c.done)
		if s.dryRun {
			summary = fmt.Sprintf("dry run: %s would be %s", c.objects(r.Done), c.done)
		}
		if r.Skipped > 0 {
			summary += fmt.Sprintf(", %d skipped", r.Skipped)
		}
		if r.Unknown > 0 {
			summary += fmt.Sprintf(", %d unknown", r.Unknown)
		}
		fmt.Fprintln(s.out, summary)
		return nil
	}
	refusals := make([]map[string]any, len(r.Refusals))
	for i, e := range r.Refusals {
		refusals[i] = map[string]any{idField: e.ID, "why": truncate(e.Err.Error())}
		if _, canSkip := fields["skipped"]; canSkip {
			refusals[i]["skipped"] = e.Skipped
		}
	}
	fields["done"] = r.Done
	fields["refused"] = r.Failed
	fields["refusals"] = refusals
	if s.dryRun {
		fields["done"] = 0
		fields["dry_run"] = true
		fields["matched"] = r.Done
	}
	if len(s.skippedGroups) > 0 {
		fields["skipped_groups"] = s.skippedGroups
	}
	return s.printJSON(fields)
}
