package settleui

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ops/action"
	"github.com/settlemq/settle/internal/ops/triage"
	"github.com/settlemq/settle/sqlq"
)

// This file lists the jobs of all queues of a table.

const (
	// tableTimeout limits the queries of a page. Those of a confirmation may read every unfinished row.
	tableTimeout = 2 * listTimeout
	// inputTime and inputSecond are the formats of a datetime-local input.
	inputTime   = "2006-01-02T15:04"
	inputSecond = inputTime + ":05"
)

// wholeTables returns a queue that stands for all queues of a table, for each of Options.Tables that can
// have several.
func (h *handler) wholeTables() (all []queue) {
	for _, jobs := range h.options.Tables {
		source, ok := jobs.(action.Source)
		if t := jobs.Table(); ok && t.Group != "" {
			name := strings.TrimPrefix(t.Schema+"."+t.Name, ".")
			q := queue{Name: "table " + name, Key: "table " + name, Label: "All queues in table " + name, jobs: jobs, whole: source.TableJobs()}
			if !slices.ContainsFunc(all, func(known queue) bool { return known.Key == q.Key }) {
				all = append(all, q)
			}
		}
	}
	return all
}

// checkScope rejects an address with parameters that the pages of q would ignore, so that no action
// selects more than its page says.
func (q queue) checkScope(at address) error {
	switch {
	case q.whole == nil && at.Since+at.Until+at.Queues != "":
		return inputError{errors.New("only the list of all queues has filters by time and by queue; open All jobs")}
	case at.Due && q.jobs == nil:
		return inputError{errors.New("this queue cannot list the failed jobs that are due; open its Retrying tab")}
	case at.Schedule+at.Stored != "" && q.jobs != nil && q.jobs.Table().Headers == "":
		return inputError{errors.New("the filter by schedule needs a queue table with a Headers column; use another filter")}
	case q.whole == nil:
		return nil
	case at.ID+at.Job+at.Letter != "" || at.View != "" && at.View != "causes":
		return inputError{errors.New("the list of all queues has no such page or filter; open a queue, or use Search to find an ID")}
	}
	return q.checkState(at.State)
}

// directory returns what this process and the control table know about the consumers of tables.
func (h *handler) directory(subscribed []queue) *action.Directory {
	d := triage.NewDirectory(h.control())
	d.Named = h.options.Tables
	for _, q := range subscribed {
		if q.jobs != nil {
			d.Consumers = append(d.Consumers, action.Consumer{Jobs: q.jobs, DeadLetter: q.deadLetter})
		}
	}
	return d
}

// tableMembers knows the queues of a table.
type tableMembers struct {
	table    queue
	consumed map[string]queue // by this process, by group
	groups   action.Groups
	err      error // why the queues of other processes are unknown
}

func (h *handler) membersOf(ctx context.Context, table queue) tableMembers {
	subscribed := h.subscribed()
	d := h.directory(subscribed)
	m := tableMembers{table: table, consumed: make(map[string]queue), groups: d.Groups(ctx, table.jobs)}
	m.err = d.Err
	for _, q := range subscribed {
		if q.jobs == nil {
			continue
		}
		group := q.jobs.Table().GroupValue
		if _, known := m.consumed[group]; !known && tableQueue(table.jobs.WithQueue(group), "").Key == q.Key {
			m.consumed[group] = q
		}
	}
	return m
}

// omissions is what a page about several queues could not cover.
type omissions struct {
	Skipped    []groupNote
	Unknown    []groupNote // the listed groups whose rows may have finished
	ControlErr error       // why the queues of other processes are unknown
}

// groupNote links to a group, and says why it is mentioned.
type groupNote struct{ Text, Address, Reason string }

func noteOn(table sqlq.Browser, group, reason string) groupNote {
	return groupNote{cut(group, excerptSize), tableQueue(table.WithQueue(group), "").listOf(sqlq.JobReady), cut(reason, 3*excerptSize)}
}

// omitting returns the omissions of a page that skips some groups.
func (m tableMembers) omitting(skipped []action.Skip) omissions {
	o := omissions{ControlErr: m.err}
	for _, skip := range skipped {
		note := noteOn(m.table.jobs, skip.Group, skip.Reason)
		if queue := m.groups.Origin(skip.Group); queue != "" && m.groups.Group(skip.Group, action.NoRows).Kind == action.KindDead {
			note.Address = tableQueue(m.table.jobs.WithQueue(queue), "").DeadList()
		}
		o.Skipped = append(o.Skipped, note)
	}
	return o
}

// selecting returns the queues that match the patterns, for package action.
func (m tableMembers) selecting(patterns []string) *action.Table {
	t := &action.Table{Jobs: m.table.jobs, Groups: m.groups, Queues: patterns, Consumers: make(map[string]sqlq.Browser)}
	for name, q := range m.consumed {
		t.Consumers[name] = q.jobs
	}
	return t
}

// queue returns the queue with the given name. group is the same name, or that of its dead-letter group.
func (m tableMembers) queue(name, group string) queue {
	q, ok := m.consumed[name]
	if !ok {
		q = tableQueue(m.table.jobs.WithQueue(name), "")
	}
	if group != name {
		q.deadLetter = group
	}
	return q
}

// filter returns the jobs that an address selects.
func (m tableMembers) filter(at address) (f action.Filter, err error) {
	f = action.Filter{JobFilter: at.jobFilter(), Groups: m.groups, Queues: m.patterns(at)}
	if f.Since, err = parseInputTime(at.Since); err != nil {
		return f, err
	}
	if f.Until, err = parseInputTime(at.Until); err != nil {
		return f, err
	}
	if !f.Until.IsZero() && !f.Since.Before(f.Until) {
		return f, inputError{fmt.Errorf("invalid period: From (%s) must be before Until (%s)", at.Since, at.Until)}
	}
	return f, nil
}

// patterns returns the ways to read the pattern of queues. As in the command, it may begin with the table.
func (m tableMembers) patterns(at address) []string {
	if at.Queues == "" {
		return nil
	}
	return slices.Compact([]string{at.Queues, strings.TrimPrefix(at.Queues, m.table.jobs.Table().Name+"/")})
}

// parseInputTime returns zero for an empty text.
func parseInputTime(text string) (time.Time, error) {
	if text == "" {
		return time.Time{}, nil
	}
	t, err := time.Parse(inputTime, text)
	if err != nil {
		t, err = time.Parse(inputSecond, text)
	}
	if err != nil || t.Year() < 1970 {
		return t, inputError{fmt.Errorf("invalid time %q: enter a time in UTC, such as %s", cut(text, excerptSize), time.Now().UTC().Format(inputTime))}
	}
	return t, nil
}

// tableRows describes jobs of the list at. Each row links to the job's own queue.
func (h *handler) tableRows(ctx context.Context, m tableMembers, at address, jobs []action.Job) (rows []row) {
	limits := h.attemptLimits(ctx)
	rows = h.jobRows(ctx, m.table, at, jobsOf(jobs))
	for i, j := range jobs {
		q := m.queue(j.Queue, j.Group)
		if _, hasName := action.QueueByName(j.Group); !hasName && q.sub == nil {
			q = m.queue(j.Group, j.Group) // the page of its queue may show another dead-letter group
		}
		r := &rows[i]
		r.Address = address{Source: q.Key, Job: j.ID}.String()
		r.Queue = cut(j.Queue, excerptSize)
		r.QueueList = at.inQueue(q).String()
		r.Limit = limits.of(q, j.Message.Type)
		switch j.Status {
		case sqlq.JobRunning:
			r.At = j.Due
		case sqlq.JobDead:
			r.Final = "" // the tab says it
		}
		if len(m.groups.Owners[j.Group]) > 1 {
			r.Queue = cut(j.Group, excerptSize)
			r.QueueList = ""
		}
	}
	return rows
}

// inQueue narrows a list of all queues to one. Its filters by time and by queue do not apply there.
func (a address) inQueue(q queue) address {
	to := a.list()
	to.Source = q.Key
	to.Queues = ""
	to.Since = ""
	to.Until = ""
	return to
}

// tableTimeTitle names the time that the list of all queues shows and filters by.
func tableTimeTitle(state string) string {
	if state == string(sqlq.JobRunning) {
		return "Due"
	}
	return timeTitle(state)
}

// tablePage is the list of the jobs in one state in all queues of a table.
type tablePage struct {
	list
	omissions
	Label           string
	Tables, Periods []section
	Counts          []count
}

func (h *handler) showTable(w http.ResponseWriter, r *http.Request, q queue, at address) {
	view := tablePage{list: h.newList(r, q, at), Label: q.Label, Periods: periods(at)}
	view.Summary.queue = q
	view.TimeTitle = tableTimeTitle(at.State)
	view.Order = "by descending ID"
	view.Work = h.latestReport(q, at)
	for _, other := range h.wholeTables() {
		view.Tables = append(view.Tables, section{other.Label, other.listOf(sqlq.JobReady), other.Key == q.Key})
	}
	ctx, cancel := context.WithTimeout(r.Context(), tableTimeout)
	defer cancel()
	members := h.membersOf(ctx, q)
	var page action.Page
	filter, err := members.filter(at)
	if err == nil {
		page, err = q.whole.Page(ctx, filter, at.After, listSize, previewSize)
	}
	view.Err = explainTableError(ctx, err)
	view.Rows = h.tableRows(ctx, members, at, page.Jobs)
	view.StoppedEarly = page.Stopped
	view.Scanned = page.Scanned
	view.MissingIndex = page.MissingIndex
	view.Similar = at.similar(page.SimilarPaths)
	view.omissions = members.omitting(page.Skipped)
	for _, group := range page.Unknown {
		view.Unknown = append(view.Unknown, noteOn(q.jobs, group, ""))
	}
	view.Counts = view.Summary.tabulate(page.Counts)
	view.linkPages(page.Next)
	h.render(w, statusOf(view.Err), "table", view)
}

// explainTableError adds the fix to an error of a query that ran under ctx.
func explainTableError(ctx context.Context, err error) error {
	if err != nil && errors.Is(ctx.Err(), context.DeadlineExceeded) {
		return fmt.Errorf("reading all queues took more than %v; open a single queue, or keep fewer jobs: %w", tableTimeout, err)
	}
	if _, invalid := errors.AsType[*settle.ConfigError](err); invalid {
		return inputError{err}
	}
	return err
}

// periods returns links that set the filter by time. They have fixed times, so a confirmation selects
// what the list has shown. Each period has both ends, because the other tabs keep it, and the times of
// waiting jobs lie on both sides of the present.
func periods(at address) []section {
	to := at.list()
	to.Since = ""
	to.Until = ""
	links := []section{{"Any time", to.String(), at.Since+at.Until == ""}}
	now := time.Now().UTC().Truncate(time.Second)
	shownSince, _ := parseInputTime(at.Since) // the list reports an invalid time
	shownUntil, _ := parseInputTime(at.Until)
	for _, period := range []struct {
		name   string
		length time.Duration
	}{{"hour", time.Hour}, {"day", 24 * time.Hour}, {"week", 7 * 24 * time.Hour}} {
		text := "Last "
		since := now.Add(time.Second - period.length) // the period includes the present second
		if at.State == string(sqlq.JobScheduled) || at.State == string(sqlq.JobRetrying) {
			text = "Next "
			since = now
		}
		to.Since = since.Format(inputSecond)
		to.Until = since.Add(period.length).Format(inputSecond)
		isShown := shownUntil.Sub(shownSince) == period.length && since.Sub(shownSince).Abs() < time.Minute
		links = append(links, section{text + period.name, to.String(), isShown})
	}
	return links
}
