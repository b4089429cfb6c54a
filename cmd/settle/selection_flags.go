package main

import (
	"slices"
	"strings"
	"time"

	"github.com/urfave/cli/v3"

	"github.com/settlemq/settle/internal/ops/action"
	"github.com/settlemq/settle/internal/ops/reason"
	"github.com/settlemq/settle/sqlq"
)

// This file parses the flags that select jobs and dead letters, and those that page through them.

const stateNames = "waiting, ready, scheduled, retrying, running, completed or dead; or, with a job record, succeeded, dropped, cancelled or expired"

var (
	// searchNames are the names of searchFlags.
	searchNames = []string{"type", "key", "id", "message-id", "text", "argument", "schedule", "stored-schedule"}
	// searchList names them in errors.
	searchList = "-" + strings.Join(searchNames, ", -")
	// filterNames are the flags that select jobs or dead letters.
	filterNames = slices.Concat([]string{"state", "job-key", "cause", "cause-id", "from", "since", "until"}, searchNames)
)

// selection is the jobs or dead letters that a command's flags select. The command adds their queues.
type selection struct {
	action.Selection
	given  map[string]string // the values of the filterNames that are set, as typed
	all    bool              // -all
	outbox string            // -outbox
	deadIn sqlq.Browser      // see [action.Plan.Warnings]
}

// selectionOf parses the flags in filterNames.
func selectionOf(cmd *cli.Command) (sel selection, err error) {
	sel.all = cmd.Bool("all")
	sel.given = make(map[string]string)
	for _, flag := range filterNames {
		if cmd.IsSet(flag) {
			sel.given[flag] = cmd.String(flag)
		}
	}
	given := sel.given
	sel.JobFilter = sqlq.JobFilter{
		Type: given["type"], Key: given["key"], ID: given["id"], Text: given["text"], Argument: given["argument"],
		MessageID: given["message-id"], Schedule: given["schedule"], StoredSchedule: given["stored-schedule"],
		CauseID: strings.ToLower(given["cause-id"]), DeadLetter: cmd.String("dead"),
	}
	sel.Cause = given["cause"]
	if sel.CauseID != "" && !reason.IsID(sel.CauseID) {
		list := "settle dead list"
		if slices.Contains(cmd.Path(), "jobs") {
			list = "settle jobs causes"
		}
		return sel, usageErrorf("invalid -cause-id %q; copy it from the CAUSE ID column of %s", sel.CauseID, list)
	}
	if sel.Since, err = parseTimeFlag("since", given["since"]); err != nil {
		return sel, err
	}
	if sel.Until, err = parseTimeFlag("until", given["until"]); err != nil {
		return sel, err
	}
	if sel.States, sel.Final, err = parseStates(given["state"]); err != nil {
		return sel, err
	}
	if key, ok := given["job-key"]; ok {
		unique, err := jobUnique(sel.Type, key, sel.Key)
		sel.Key = unique.Key
		return sel, err
	}
	return sel, nil
}

// parseStates parses the value of -state. The states are in the order of [sqlq.JobStates].
func parseStates(text string) (states []sqlq.JobState, final sqlq.FinalState, err error) {
	switch final := sqlq.FinalState(strings.ToLower(text)); final {
	case "":
		return nil, "", nil
	case sqlq.FinalSucceeded, sqlq.FinalDropped, sqlq.FinalCancelled, sqlq.FinalExpired:
		return []sqlq.JobState{sqlq.JobCompleted}, final, nil
	}
	known := append([]sqlq.JobState{sqlq.JobWaiting}, sqlq.JobStates()...)
	names := strings.Split(strings.ToLower(text), ",")
	for _, name := range names {
		if !slices.Contains(known, sqlq.JobState(name)) {
			return nil, "", usageErrorf("invalid -state %q; use %s; only the first seven can be joined with commas", text, stateNames)
		}
	}
	for _, state := range known {
		if slices.Contains(names, string(state)) && (len(states) == 0 || !states[0].Includes(state)) {
			states = append(states, state)
		}
	}
	return states, "", nil
}

// searches reports whether one of searchFlags has a value.
func (sel selection) searches() bool { return sel.flags(searchNames...) != "" }

// flags repeats some of the given flags for another command.
func (sel selection) flags(names ...string) (flags string) {
	for _, flag := range names {
		flags += flagIfSet(flag, sel.given[flag])
	}
	return flags
}

// checkEmpty rejects a filter without a value, because an unset shell variable must not widen a change.
func (sel selection) checkEmpty() error {
	for _, flag := range filterNames {
		if value, ok := sel.given[flag]; ok && value == "" {
			return usageErrorf("-%s is empty; give it a value or remove it", flag)
		}
	}
	return nil
}

// paging is the flags that limit a list.
type paging struct {
	limit   int // 0 lists all
	after   string
	newest  bool
	timeout time.Duration // 0: a search reads to the end
	records bool          // jobs come with their whole record
}

func pagingOf(cmd *cli.Command) (paging, error) {
	p := paging{limit: cmd.Int("limit"), after: cmd.String("after"), newest: cmd.Bool("newest"), timeout: cmd.Duration("timeout")}
	if p.limit < 0 {
		return p, usageErrorf("-limit must not be negative; 0 lists all")
	}
	return p, nil
}
