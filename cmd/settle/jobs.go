package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v3"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/sqlq"
)

// This file lists and shows the jobs of a queue table. jobs_change.go changes them.

const (
	// searchTime is the default of -timeout.
	searchTime = 5 * time.Second
	// jobsPerCall bounds the bodies that a list holds in memory.
	jobsPerCall = 200
	stateNames  = "ready, scheduled, retrying, running, completed or dead; or, with a job record, succeeded, dropped, cancelled or expired"
)

func (s *shell) jobsCommand() *cli.Command {
	dead := func() cli.Flag {
		return &cli.StringFlag{Name: "dead", Usage: "look for dead jobs in `DLQ` (default: QUEUE.dead)"}
	}
	selection := func(more ...cli.Flag) []cli.Flag {
		return slices.Concat([]cli.Flag{
			&cli.StringFlag{Name: "state", Usage: "select the jobs in `STATE`: " + stateNames},
			&cli.StringFlag{Name: "job-key", Usage: "select the `KEY` that job.Unique was given; needs -type"},
		}, searchFlags(), more)
	}
	changing := func(more ...cli.Flag) []cli.Flag {
		return selection(append(more,
			&cli.BoolFlag{Name: "all", Usage: "select all waiting jobs"},
			&cli.BoolFlag{Name: "dry-run", Usage: "count the selected jobs; change nothing"}, yesFlag())...)
	}
	return s.command("jobs", "list, search, run, cancel and prioritize the jobs of a queue table", "", s.group, nil,
		s.command("list", "list jobs, in all states or in one", "QUEUE", s.jobsList, selection(dead(),
			&cli.IntFlag{Name: "limit", Aliases: []string{"n"}, Value: 20, Usage: "list at most `N` jobs; 0 lists all"},
			&cli.StringFlag{Name: "after", Usage: "continue at the `POSITION` that the previous page printed"}, timeoutFlag())),
		s.command("show", "print one job with its arguments, attempts, progress, steps and result", "QUEUE ID", s.jobsShow, []cli.Flag{
			dead(), &cli.BoolFlag{Name: "raw", Usage: "print only the body, whole and unchanged"},
		}),
		s.command("run", "make scheduled or retrying jobs due now, after confirmation", "QUEUE [ID...]", s.jobsRun, changing()),
		s.command("cancel", "cancel jobs, after confirmation", "QUEUE [ID...]", s.jobsCancel, changing()),
		s.command("priority", "change the priority of waiting jobs, after confirmation", "QUEUE [ID...]", s.jobsPriority, changing(
			&cli.IntFlag{Name: "to", HideDefault: true, Usage: "set the priority to `N`; higher runs first"})))
}

// searchFlags select jobs and dead letters by their content.
func searchFlags() []cli.Flag {
	return []cli.Flag{
		&cli.StringFlag{Name: "type", Usage: "select the job type `TYPE`"},
		&cli.StringFlag{Name: "key", Usage: "select the ordering `KEY` (for jobs, also a unique key)"},
		&cli.StringFlag{Name: "id", Usage: "select the listed ID or message ID `ID`"},
		&cli.StringFlag{Name: "text", Usage: "select those with `TEXT` in the body, error, type, key or a header, ignoring case"},
	}
}

// searchNames are the names of searchFlags.
var searchNames = []string{"type", "key", "id", "text"}

// searches reports whether one of searchFlags has a value.
func searches(cmd *cli.Command) bool {
	return slices.ContainsFunc(searchNames, func(flag string) bool { return cmd.String(flag) != "" })
}

func timeoutFlag() cli.Flag {
	return &cli.DurationFlag{
		Name: "timeout", Value: searchTime, Usage: "stop a search after `DURATION`, and print how to continue",
		Validator: func(d time.Duration) error {
			if d <= 0 {
				return errors.New("it must be positive")
			}
			return nil
		},
	}
}

func yesFlag() cli.Flag { return &cli.BoolFlag{Name: "yes", Usage: "do not ask for confirmation"} }

// stoppedEarly returns the error for a search that ran out of time.
func stoppedEarly(cmd *cli.Command, scanned int, next string) error {
	return partialError(fmt.Sprintf("the search stopped after %v and %s, so there may be more matches; raise -timeout, or continue with -after %s",
		cmd.Duration("timeout"), count(scanned, "row", "rows"), shellQuote(next)))
}

// jobQueue is the queue that a jobs command names.
type jobQueue struct {
	sqlq.Browser
	*sqlBackend
	name, deadLetter string
}

func (s *shell) openJobs(ctx context.Context, cmd *cli.Command, name string) (_ *jobQueue, err error) {
	t, err := s.openDatabase(cmd, brokerLimit)
	if err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			t.close()
		}
	}()
	b, err := t.browser(ctx)
	if err != nil {
		return nil, err
	}
	queue, err := t.queue(ctx, name)
	if err != nil {
		return nil, err
	}
	all, err := b.Queues(ctx)
	if err != nil {
		return nil, err
	}
	q := &jobQueue{Browser: queue, sqlBackend: t, name: name, deadLetter: cmd.String("dead")}
	known := false
	for _, tq := range all {
		switch {
		case tq.Name == queue.Table().GroupValue:
			known = true
			q.deadLetter = cmp.Or(q.deadLetter, tq.DeadLetter)
		case tq.DeadLetter == name:
			return nil, usageErrorf("%q is the dead-letter queue of %q; use settle dead, or settle jobs list -state dead %s", name, tq.Name, shellQuote(tq.Name))
		}
	}
	if t.table.Group != "" {
		q.deadLetter = cmp.Or(q.deadLetter, name+deadSuffix)
	}
	if !known {
		err = s.checkName(ctx, cmd, t, name, warnUnknown)
	}
	return q, err
}

// filter returns the selection of the flags. Its State is empty without -state.
func (q *jobQueue) filter(cmd *cli.Command) (sqlq.JobFilter, error) {
	f := sqlq.JobFilter{
		State: sqlq.JobState(strings.ToLower(cmd.String("state"))), DeadLetter: q.deadLetter,
		Type: cmd.String("type"), Key: cmd.String("key"), ID: cmd.String("id"), Text: cmd.String("text"),
	}
	switch final := sqlq.FinalState(f.State); final {
	case sqlq.FinalSucceeded, sqlq.FinalDropped, sqlq.FinalCancelled, sqlq.FinalExpired:
		f.State = sqlq.JobCompleted
		f.Final = final
	}
	if f.State != "" && !slices.Contains(sqlq.JobStates(), f.State) {
		return f, usageErrorf("invalid -state %q; use %s", cmd.String("state"), stateNames)
	}
	if !cmd.IsSet("job-key") {
		return f, nil
	}
	unique, err := jobUnique(f.Type, cmd.String("job-key"), f.Key)
	f.Key = unique.Key
	return f, err
}

// jobsList is `settle jobs list`.
func (s *shell) jobsList(ctx context.Context, cmd *cli.Command) error {
	args, err := arguments(cmd, "QUEUE")
	switch {
	case err != nil:
		return err
	case cmd.Int("limit") < 0:
		return usageErrorf("-limit must not be negative; 0 lists all")
	}
	q, err := s.openJobs(ctx, cmd, args[0])
	if err != nil {
		return err
	}
	defer q.close()
	var rows []table.Row
	next, err := q.list(ctx, cmd, func(job *sqlq.Job) error {
		if cmd.Bool("json") {
			return s.printListed(ctx, q, job)
		}
		m := &job.Message
		rows = append(rows, table.Row{
			line(job.ID, narrow), stateText(job), line(m.Type, narrow), line(m.Key, narrow), nonZero(m.Priority), job.Attempts, nonZero(job.Snoozes),
			formatTime(cmp.Or(job.Processed, job.Due)), line(progressText(job.Progress), narrow), line(job.Cause, narrow), preview(m.Body, job.Size),
		})
		return nil
	})
	if len(rows) > 0 {
		s.print(table.Row{"id", "state", "type", "key", "priority", "attempts", "snoozes", "time", "progress", "last error", "body"}, rows)
	}
	switch {
	case err != nil:
		return err
	case next != "":
		s.note("\nfor the next page, add -after %s", shellQuote(next))
	case len(rows) == 0 && !cmd.Bool("json"):
		s.note("queue %q: no matching jobs", q.name)
	}
	return nil
}

var errAfter = usageErrorf("invalid -after; copy it from the previous page, and keep the same -state")

// list visits the selected jobs, one state after another, and returns the position of the next page.
// A position is a state, a dot and the library's cursor.
func (q *jobQueue) list(ctx context.Context, cmd *cli.Command, visit func(*sqlq.Job) error) (next string, err error) {
	filter, err := q.filter(cmd)
	if err != nil {
		return "", err
	}
	states := sqlq.JobStates()
	if filter.State != "" {
		states = []sqlq.JobState{filter.State}
	}
	query := sqlq.JobQuery{JobFilter: filter, Preview: previewBytes}
	if cmd.Bool("json") {
		query.Preview = tailPreview
	}
	if after := cmd.String("after"); after != "" {
		var state string
		state, query.After, _ = strings.Cut(after, ".")
		at := slices.Index(states, sqlq.JobState(state))
		if at < 0 {
			return "", errAfter
		}
		states = states[at:]
	}
	limit := cmd.Int("limit")
	listed := 0
	scanned := 0
	deadline := time.Now().Add(cmd.Duration("timeout"))
	timed := limit > 0 || cmd.IsSet("timeout")
	for len(states) > 0 {
		query.State = states[0]
		query.Limit = jobsPerCall
		query.Timeout = searchTime
		full := limit > 0 && listed == limit // one more job shows whether there is another page
		if limit > 0 {
			query.Limit = min(max(limit-listed, 1), jobsPerCall)
		}
		if timed {
			query.Timeout = max(time.Until(deadline), 1)
		}
		page, err := q.Jobs(ctx, query)
		if config, ok := errors.AsType[*settle.ConfigError](err); ok && config.Setting == "After" {
			return "", errAfter
		}
		if err != nil && (filter.State != "" || !errors.Is(err, errors.ErrUnsupported)) {
			return "", err
		}
		if full && (len(page.Jobs) > 0 || page.Next != "") {
			return string(states[0]) + ".", nil
		}
		for i := range page.Jobs {
			if err := visit(&page.Jobs[i]); err != nil {
				return "", err
			}
		}
		listed += len(page.Jobs)
		scanned += page.Scanned
		query.After = page.Next
		switch next := string(states[0]) + "." + page.Next; {
		case page.Next == "":
			states = states[1:]
		case page.Stopped && timed:
			return "", stoppedEarly(cmd, scanned, next)
		case limit > 0 && listed == limit:
			return next, nil
		}
	}
	return "", nil
}

// printListed prints a listed job as JSON, with its whole body and record, which a list omits.
func (s *shell) printListed(ctx context.Context, q *jobQueue, job *sqlq.Job) error {
	if len(job.Message.Body) < job.Size || q.table.History != "" {
		whole, err := q.Job(ctx, job.ID, q.deadLetter)
		if errors.Is(err, sqlq.ErrNotFound) {
			return nil // it finished since it was listed
		} else if err != nil {
			return err
		}
		job = &whole
	}
	return s.printJob(job)
}

func (s *shell) printJob(job *sqlq.Job) error {
	out := letterOf(&deadletter.Letter{Message: job.Message, Cause: job.Cause, Attempts: job.Attempts, Snoozes: job.Snoozes})
	out.Job = job.ID
	out.State = job.Status
	out.UniqueKey = job.UniqueKey
	out.jobRecord = recordOf(job)
	out.Enqueued = utc(job.Published)
	out.LeasedUntil = utc(job.Held)
	out.Completed = utc(job.Processed)
	out.Expires = utc(job.Expires)
	out.Due = utc(job.Due)
	if job.Status == sqlq.JobDead {
		out.Died = out.Due
		out.Due = nil
	}
	return s.printJSON(out)
}

// jobsShow is `settle jobs show`.
func (s *shell) jobsShow(ctx context.Context, cmd *cli.Command) error {
	args, err := arguments(cmd, "QUEUE", "ID")
	switch {
	case err != nil:
		return err
	case len(args) < 2:
		return usageErrorf("missing ID; usage: %s (settle jobs list prints the IDs)", usage(cmd))
	case cmd.Bool("raw") && cmd.Bool("json"):
		return usageErrorf("-raw and -json cannot be combined")
	}
	q, err := s.openJobs(ctx, cmd, args[0])
	if err != nil {
		return err
	}
	defer q.close()
	job, err := q.Job(ctx, args[1], q.deadLetter)
	switch {
	case errors.Is(err, sqlq.ErrNotFound):
		return fmt.Errorf("%w; it may be in another queue, or have completed and been deleted; to find a message ID, use settle jobs list -id", err)
	case err != nil:
		return err
	case cmd.Bool("json"):
		return s.printJob(&job)
	case cmd.Bool("raw"):
		_, err = s.out.Write(job.Message.Body)
		return err
	}
	due := "due"
	if job.Status == sqlq.JobDead {
		due = "failed at"
	}
	return s.show(&job.Message, recordText(&job), [][2]string{
		{"id", job.ID},
		{"state", stateText(&job)},
		{"progress", progressText(job.Progress)},
		{"attempts", fmt.Sprint(job.Attempts)},
		{"snoozes", nonZero(job.Snoozes)},
		{"last error", job.Cause},
		{"enqueued", formatTime(job.Published)},
		{due, formatTime(job.Due)},
		{"leased until", formatTime(job.Held)},
		{"completed", formatTime(job.Processed)},
		{"expires", formatTime(job.Expires)},
		{"unique key", job.UniqueKey},
		{"batch", job.Batch},
	})
}
