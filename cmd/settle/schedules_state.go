package main

import (
	"cmp"
	"fmt"
	"maps"
	"strings"
	"time"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v3"

	"github.com/settlemq/settle/internal/ops/triage/stored"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/schedule"
)

// This file prints the runs and the status of both kinds of schedule.

func onlyFlag() cli.Flag {
	return &cli.StringFlag{
		Name: "only", Usage: "list only the schedules in `STATE`: problems (those that settle status counts) or paused",
		Validator: func(only string) error {
			if f := schedule.StoredFilter(only); f != schedule.OnlyProblems && f != schedule.OnlyPaused {
				return fmt.Errorf("use %s or %s", schedule.OnlyProblems, schedule.OnlyPaused)
			}
			return nil
		},
	}
}

// scheduleState has the fields of [schedule.Stored] and [schedule.Status] with the same names.
type scheduleState struct {
	last, next, runSkipped                        time.Time
	job                                           schedule.LastJob
	skipped                                       int
	skipReason                                    schedule.SkipReason
	keyHolder, failure                            string
	paused, overdue, blocked, ended, runRequested bool
}

// scheduleColumns are the headings of cells.
var scheduleColumns = table.Row{"last run", "last job", "next run", "status", "error"}

func (s scheduleState) cells() table.Row {
	var status []string
	add := func(applies bool, text string) {
		if applies {
			status = append(status, text)
		}
	}
	add(s.paused, "paused")
	add(s.ended, "ended")
	add(s.runRequested, "run requested")
	add(s.overdue, "overdue")
	add(s.blocked, "blocked")
	add(s.skipped > 0, stored.SkipText(s.skipped, s.skipReason))
	add(!s.runSkipped.IsZero(), "requested run skipped at "+formatTime(s.runSkipped))
	add(s.keyHolder != "", "key held by job "+line(s.keyHolder, narrow))
	job := line(s.job.ID+" "+stored.JobState(s.job), wide)
	if s.job.Manual {
		job = strings.TrimSpace(job + " (manual)")
	}
	return table.Row{
		cmp.Or(formatTime(s.last), "never"), job, cmp.Or(formatTime(s.next), "-"), strings.Join(status, ", "), line(cmp.Or(s.failure, s.jobError()), causeWidth),
	}
}

// jobError returns why the last job has failed, or why its state is unknown.
func (s scheduleState) jobError() string {
	switch {
	case s.job.Err != nil:
		return s.job.Err.Error()
	case s.job.Final == sqlq.FinalSucceeded:
		return ""
	}
	return s.job.Cause
}

// fields adds the state to the JSON fields of a schedule.
func (s scheduleState) fields(own map[string]any) map[string]any {
	var job map[string]any
	if j := s.job; j.ID != "" {
		job = map[string]any{"id": j.ID, "queue": j.Queue, "state": stored.JobState(j), "manual": j.Manual, "attempts": j.Attempts, "error": s.jobError()}
	}
	maps.Copy(own, map[string]any{
		"last": utc(s.last), "next": utc(s.next), "paused": s.paused, "overdue": s.overdue, "blocked": s.blocked, "last_job": job,
		"skipped": s.skipped, "skip_reason": s.skipReason, "run_skipped": utc(s.runSkipped), "key_holder": s.keyHolder,
	})
	return own
}
