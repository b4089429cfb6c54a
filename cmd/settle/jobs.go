package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v3"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/hook"
	"github.com/settlemq/settle/internal/ops/action"
	"github.com/settlemq/settle/internal/ops/search"
	"github.com/settlemq/settle/internal/ops/waiting"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/control"
)

// This file lists the jobs of a queue table. jobs_show.go shows one, and jobs_change.go changes them.

const (
	// deadSearchTime is the default of -timeout for dead letters.
	deadSearchTime = 5 * time.Second
	// jobsPerCall bounds the bodies that a list holds in memory.
	jobsPerCall = 200
	// recordsPerCall replaces jobsPerCall for jobs with their records, each of which may have 2 MiB.
	recordsPerCall = 40
)

func (s *shell) jobsCommand() *cli.Command {
	dead := func() cli.Flag {
		return &cli.StringFlag{Name: "dead", Usage: "look for dead jobs in `DLQ` (default: QUEUE.dead)"}
	}
	byCause := func() cli.Flag {
		return &cli.StringFlag{Name: "cause-id", Usage: "select exactly the row of settle jobs causes that has this `ID`"}
	}
	selection := func(more ...cli.Flag) []cli.Flag {
		return slices.Concat([]cli.Flag{
			&cli.StringFlag{Name: "state", Usage: "select the jobs in `STATE`, or in several with commas: " + stateNames},
			&cli.StringFlag{Name: "job-key", Usage: "select the `KEY` that job.Unique was given; needs -type"},
			byCause(), queueFlag(),
		}, searchFlags(), more)
	}
	changing := func(more ...cli.Flag) []cli.Flag {
		return selection(append(more,
			&cli.BoolFlag{Name: "all", Usage: "select all waiting jobs"},
			&cli.BoolFlag{Name: "dry-run", Usage: "count the selected jobs; change nothing"}, yesFlag())...)
	}
	return s.command("jobs", "list, search, run, signal, cancel, resume, prioritize and delete the jobs of a queue table", "", s.group, nil,
		s.command("list", "list or search the jobs of one queue, or of all queues of the table", "[QUEUE]", s.jobsList, selection(dead(),
			&cli.IntFlag{Name: "limit", Aliases: []string{"n"}, Value: 20, Usage: "list at most `N` jobs; 0 lists all"},
			&cli.StringFlag{Name: "after", Usage: "continue at the `POSITION` that the previous page printed"}, timeoutFlag(0))),
		s.command("causes", "count failed jobs by their last error, in one queue or in all", "[QUEUE]", s.jobsCauses, append(searchFlags(), dead(), queueFlag(),
			&cli.StringFlag{Name: "state", Usage: "count the jobs in `STATE` (default: the waiting jobs that have failed)"})),
		s.command("show", "print one job with what it waits for, its arguments, attempts, progress, steps, children and result", "QUEUE ID", s.jobsShow, []cli.Flag{
			dead(), &cli.BoolFlag{Name: "raw", Usage: "print only the body, whole and unchanged"},
		}),
		s.command("run", "make scheduled or retrying jobs due now, after confirmation", "QUEUE [ID...]", s.jobsRun, changing()),
		s.command("cancel", "cancel jobs, after confirmation", "QUEUE [ID...]", s.jobsCancel, changing()),
		s.command("resume", "continue dead or cancelled jobs with their finished steps, after confirmation", "QUEUE ID...", s.jobsResume, []cli.Flag{dead(), dryRunFlag(), yesFlag()}),
		s.command("signal", "send a signal or a mailbox message to a job, after confirmation", "QUEUE ID SIGNAL", s.jobsSignal, []cli.Flag{
			&cli.StringFlag{Name: "value", Usage: "send the value `JSON`"},
			&cli.StringFlag{Name: "round", Usage: "send the `ROUND` that the job passes to Signal.For"},
			&cli.BoolFlag{Name: "mailbox", Usage: "treat SIGNAL as a mailbox, although the job has not waited for it"},
			dead(), dryRunFlag(), yesFlag(),
		}),
		s.command("delete", "delete jobs in any state but running, after confirmation", "QUEUE [ID...]", s.jobsDelete, selection(dead(),
			&cli.StringFlag{Name: "outbox", Usage: "also erase the jobs' records in the outbox table `NAME`, which would send them again"},
			&cli.BoolFlag{Name: "dry-run", Usage: "count the selected jobs; change nothing"}, yesFlag())),
		s.command("priority", "change the priority of waiting jobs, after confirmation", "QUEUE [ID...]", s.jobsPriority, changing(
			&cli.IntFlag{Name: "to", HideDefault: true, Usage: "set the priority to `N`; higher runs first"})))
}

// searchFlags select jobs and dead letters by their content.
func searchFlags() []cli.Flag {
	return []cli.Flag{
		&cli.StringFlag{Name: "type", Usage: "select the job type `TYPE`"},
		&cli.StringFlag{Name: "key", Usage: "select the ordering `KEY` (for jobs, also a unique key)"},
		&cli.StringFlag{Name: "id", Usage: "select the listed ID or message ID `ID`"},
		&cli.StringFlag{Name: "message-id", Usage: "select the message ID `ID`, and never a listed ID"},
		&cli.StringFlag{Name: "text", Usage: "select those with `TEXT` in the body, error, type, key or a header, ignoring case"},
		&cli.StringFlag{Name: "schedule", Usage: "select the jobs of the schedule `NAME` that is defined in code, ignoring case"},
		&cli.StringFlag{Name: "stored-schedule", Usage: "select the jobs of the stored schedule `NAME`"},
		&cli.StringFlag{Name: "argument", Usage: "select those whose JSON arguments have `PATH=VALUE`, such as Order=10444, or exactly PATH:=JSON", Validator: func(text string) error {
			_, err := search.ParseArgument(text)
			return err
		}},
	}
}

// timeoutFlag returns -timeout. With a default of 0, a search reads to the end.
func timeoutFlag(byDefault time.Duration) cli.Flag {
	return &cli.DurationFlag{
		Name: "timeout", Value: byDefault, HideDefault: byDefault == 0, Usage: "stop a search after `DURATION`, and print how to continue",
		Validator: func(d time.Duration) error {
			if d <= 0 {
				return errors.New("it must be positive")
			}
			return nil
		},
	}
}

func yesFlag() cli.Flag { return &cli.BoolFlag{Name: "yes", Usage: "do not ask for confirmation"} }

// jobQueue is the queue that a jobs command names.
type jobQueue struct {
	sqlq.Browser
	*sqlBackend
	name, deadLetter string
	groups           action.Groups
	isDeadGroup      bool         // it has only dead letters and completed rows
	scan             tableScan    // zero if the command selects one queue
	hint             argumentHint // set by listJobs
}

func (s *shell) openJobs(ctx context.Context, name, deadLetter string) (_ *jobQueue, err error) {
	t, err := s.openDatabase(brokerLimit)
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
	found, err := s.tableGroups(ctx, b)
	if err != nil {
		return nil, err
	}
	q := &jobQueue{Browser: queue, sqlBackend: t, name: name, deadLetter: deadLetter, groups: found.filter.Groups}
	own, isListed := found.listed.Find(queue.Table().GroupValue)
	switch owner := found.listed.QueueWith(name); {
	case own.Kind == action.KindDead:
		s.warnOfDeadGroup(name)
	case owner != "" && !found.mayBeQueue(name):
		return nil, usageErrorf("%q is the dead-letter queue of %q; use settle dead, or settle%s jobs list -state dead%s", name, owner, s.repeatedFlags(), operands(owner))
	default:
		q.deadLetter = cmp.Or(q.deadLetter, own.DeadLetter)
	}
	if t.table.Group != "" {
		q.deadLetter = cmp.Or(q.deadLetter, name+deadSuffix)
	}
	if !isListed && found.listed.QueueWith(name) == "" {
		err = s.checkName(ctx, t, name, warnUnknown)
	}
	return q, err
}

// openJobQueues returns the queue that the argument names, those that -queue selects, or else every queue
// of the table.
func (s *shell) openJobQueues(ctx context.Context, deadLetter string) (queues []*jobQueue, done func(), err error) {
	if !s.coversSeveral() && (len(s.args.values) > 0 || deadLetter != "") {
		args, err := s.queueArguments(ctx, "QUEUE")
		if err != nil {
			return nil, nil, err
		}
		q, err := s.openJobs(ctx, args[0], deadLetter)
		if err != nil {
			return nil, nil, err
		}
		return []*jobQueue{q}, q.close, nil
	}
	in, b, err := s.openTable(ctx)
	if err != nil {
		return nil, nil, err
	}
	queues = in.open(b, s.listedQueues(in)...)
	unpaired := slices.DeleteFunc(slices.Clone(in.listed), func(e action.Entry) bool { return e.IsPaired })
	if isPart := len(queues) < len(unpaired); len(queues) > 1 || !isPart {
		for _, q := range queues {
			q.scan = tableScan{action.ReaderOf(b), isPart}
		}
	}
	return queues, in.close, nil
}

// openTable returns the command's table with the patterns of -queue. The caller closes the result.
func (s *shell) openTable(ctx context.Context) (in *tableSelection, b sqlq.Browser, err error) {
	t, err := s.openDatabase(brokerLimit)
	if err != nil {
		return nil, nil, err
	}
	if b, err = t.browser(ctx); err == nil {
		in, err = s.selectInTable(ctx, t, b, false)
	}
	if err != nil {
		t.close()
	}
	return in, b, err
}

// open returns the jobs of some groups of the table b.
func (t *sqlBackend) open(b sqlq.Browser, groups ...action.Entry) (queues []*jobQueue) {
	for _, g := range groups {
		queues = append(queues, &jobQueue{Browser: g.Open(b), sqlBackend: t, name: t.nameOf(g.TableQueue), deadLetter: g.DeadLetter, isDeadGroup: g.Kind == action.KindDead})
	}
	return queues
}

// loadShared reads the pauses, limits and workers that explain the jobs of t.
func (s *shell) loadShared(ctx context.Context, t *sqlBackend) {
	s.lookUp(ctx, func(ctx context.Context, ctl *control.Control) { t.shared = waiting.ReadShared(ctx, ctl) })
}

// maxAttempts returns the attempt limit of a job as workers report it, or 0.
func (q *jobQueue) maxAttempts(job *sqlq.Job) int {
	return q.shared.Fleet.MaxAttempts(q.shared.NameOf(q.Browser), job.Message.Type)
}

// attempts formats the attempts of a job, as in "7 of 25" if the limit is known.
func (q *jobQueue) attempts(job *sqlq.Job) any {
	if limit := q.maxAttempts(job); limit > 0 {
		return fmt.Sprintf("%d of %d", job.Attempts, limit)
	}
	return job.Attempts
}

// jobsList is `settle jobs list`.
func (s *shell) jobsList(ctx context.Context, cmd *cli.Command) error {
	sel, err := selectionOf(cmd)
	pages, invalid := pagingOf(cmd)
	if err = cmp.Or(invalid, err); err != nil {
		return err
	}
	queues, done, err := s.openJobQueues(ctx, sel.DeadLetter)
	if err != nil {
		return err
	}
	defer done()
	// Only a search says what its jobs wait for, because that needs their whole records.
	reasons := func(*jobQueue, sqlq.Job) []waiting.Reason { return nil }
	if len(queues) > 0 {
		s.loadShared(ctx, queues[0].sqlBackend)
		if sel.searches() {
			reasons = s.reasonsOf(ctx, queues[0].sqlBackend)
		}
	}
	pages.records = s.json || sel.searches()
	out := growingTable{shell: s, header: table.Row{"queue", "id", "state", "type", "key", "priority", "attempts", "snoozes", "time", "progress", "waits for", "last error", "body"}}
	found := false
	next, err := s.listJobs(ctx, queues, sel, pages, out.flush, func(q *jobQueue, job *sqlq.Job) error {
		queue := ""
		if len(s.args.values) == 0 {
			queue = q.name
		}
		if s.json {
			return s.printListed(ctx, q, job, queue)
		}
		m := &job.Message
		found = true
		out.rows = append(out.rows, table.Row{
			shownName(queue), line(job.ID, narrow), stateText(job), line(m.Type, narrow), line(m.Key, narrow), nonZero(m.Priority), q.attempts(job), nonZero(job.Snoozes),
			formatTime(cmp.Or(job.Processed, waiting.DueTime(job))), line(progressText(job.Progress), narrow),
			line(waiting.Join(reasons(q, *job)), causeWidth), line(job.Cause, causeWidth), preview(m.Body, job.Size),
		})
		return nil
	})
	out.end()
	s.suggestForJobs(sel.Argument, queues)
	switch {
	case err != nil:
		return err
	case next != "":
		s.note("\nfor the next page, add -after %s", shellQuote(next))
	case found, s.json:
	case len(s.args.values) == 0:
		s.note("table %q: no matching jobs", s.queueTable())
	default:
		s.note("queue %q: no matching jobs", queues[0].name)
	}
	return nil
}

var errAfter = usageErrorf("invalid -after; copy it from the previous page, and keep the same -state")

// jobSection is the jobs of one queue in one state, or those of its parts.
type jobSection struct {
	*jobQueue
	state  sqlq.JobState
	prefix string       // of its positions; the library's cursor follows
	parts  []jobSection // see joinSections
}

// sectionsOf returns the sections to list. No state selects all.
func (s *shell) sectionsOf(queues []*jobQueue, states []sqlq.JobState) (sections []jobSection) {
	if len(states) == 0 {
		states = sqlq.JobStates()
	}
	for _, q := range queues {
		for _, state := range states {
			prefix := string(state) + "."
			if len(s.args.values) == 0 {
				prefix = url.QueryEscape(q.name) + "/" + prefix
			}
			hasNone := len(s.args.values) == 0 && state == sqlq.JobDead && q.deadLetter == "" ||
				q.isDeadGroup && state != sqlq.JobDead && state != sqlq.JobCompleted
			if !hasNone {
				sections = append(sections, jobSection{jobQueue: q, state: state, prefix: prefix})
			}
		}
	}
	return sections
}

// listJobs visits the selected jobs, one section after another, and returns the position of the next page.
// A long search calls flush after each step.
func (s *shell) listJobs(ctx context.Context, queues []*jobQueue, sel selection, pages paging, flush func(), visit func(*jobQueue, *sqlq.Job) error) (next string, err error) {
	if len(queues) == 0 {
		return "", nil
	}
	sections := s.sectionsOf(queues, sel.States)
	query := sqlq.JobQuery{JobFilter: sel.JobFilter, Preview: previewBytes}
	if s.json {
		query.Preview = tailPreview
	}
	perCall := jobsPerCall
	if query.Record = pages.records; query.Record {
		perCall = recordsPerCall
	}
	row, err := findRowMatch(ctx, sections, query)
	if err != nil {
		return "", err
	}
	isSearch := sel.searches() || sel.CauseID != ""
	if isSearch && queues[0].scan.Reader != nil {
		sections = joinSections(sections, len(sel.States) == 0)
	}
	if after := pages.after; after != "" {
		at := slices.IndexFunc(sections, func(s jobSection) bool { return strings.HasPrefix(after, s.prefix) })
		if at < 0 {
			return "", errAfter
		}
		sections = sections[at:]
		query.After = strings.TrimPrefix(after, sections[0].prefix)
	}
	limit := pages.limit
	listed := 0
	if row.queue != nil && pages.after == "" {
		if err := visit(row.queue, &row.job); err != nil {
			return "", err
		}
		listed++
	}
	// The sections read overlapping rows, so a sum would repeat them. scanned is that of the longest scan.
	scanned, inSection := 0, 0
	began := time.Now()
	step := cmp.Or(s.searchStep, barAfter)
	hasAdvised := false
	for len(sections) > 0 {
		q := sections[0]
		query.State = q.state
		query.DeadLetter = q.deadLetter
		query.Limit = perCall
		query.Timeout = step
		full := limit > 0 && listed == limit // one more job shows whether there is another page
		if limit > 0 {
			query.Limit = min(max(limit-listed, 1), perCall)
		}
		if pages.timeout > 0 {
			query.Timeout = min(step, max(pages.timeout-time.Since(began), 1))
		}
		erase := func() {}
		if isSearch && time.Since(began) >= step {
			flush()
			erase = s.showLine("searched " + count(scanned, "row", "rows"))
		}
		page, from, err := q.read(ctx, query)
		erase()
		if config, ok := errors.AsType[*settle.ConfigError](err); ok && config.Setting == hook.SettingAfter {
			return "", errAfter
		}
		if err != nil && (len(sel.States) > 0 || !errors.Is(err, errors.ErrUnsupported)) {
			return "", err
		}
		if i := row.indexIn(page.Jobs, from); i >= 0 {
			page.Jobs = slices.Delete(page.Jobs, i, i+1)
			from = slices.Delete(from, i, i+1)
		}
		if full && (len(page.Jobs) > 0 || page.Next != "") {
			return q.prefix, nil
		}
		if !query.Record {
			if err := waiting.SetDueTimes(ctx, q.Browser, page.Jobs); err != nil {
				return "", err
			}
		}
		for i := range page.Jobs {
			if err := visit(from[i], &page.Jobs[i]); err != nil {
				return "", err
			}
		}
		listed += len(page.Jobs)
		inSection += page.Scanned
		scanned = max(scanned, inSection)
		q.hint.add(page)
		query.After = page.Next
		switch next := q.prefix + page.Next; {
		case page.Next == "":
			sections = sections[1:]
			inSection = 0
		case page.Stopped && pages.timeout > 0 && time.Since(began) >= pages.timeout:
			return "", pages.stopped(scanned, next, page.MissingIndex)
		case limit > 0 && listed == limit:
			return next, nil
		case page.MissingIndex != "" && !hasAdvised:
			hasAdvised = true
			s.note("the search is slow because the key has no index; add one with: %s", page.MissingIndex)
		}
	}
	return "", nil
}
