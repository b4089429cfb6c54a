package settleui

import (
	"fmt"
	"net/url"
	"strings"

	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/ops/action"
	"github.com/settlemq/settle/internal/ops/reason"
	"github.com/settlemq/settle/internal/ops/search"
	"github.com/settlemq/settle/sqlq"
)

// address is the query of a page. Links consist of a query alone, so they work under any path. An
// address holds everything that its page needs, so any replica can serve it.
type address struct {
	View  string // a section other than the queues, such as workers; with Source, partitions or causes
	Queue string // in the overview, or with View search, workers, history or limits: one queue, by its control name
	Span  string // with View history: a control.Span
	By    string // with Queue and Limit: the control.By of one limit, whose key is Key
	Limit bool   // By is given, though it may be empty

	Name string // in the overview: a part of the queues' names
	Sort string // in the overview: one of queueOrders

	Source string // a queue, by queue.Key
	State  string // a sqlq.JobState, or waiting; without it, the dead letters grouped by cause
	After  string // the cursor of a page
	Effort string // with View causes: how often the user has continued the count

	Type, Key, ID, Text string // the filters of a list
	Argument            string // a filter of a list, as in sqlq.JobFilter
	Cause               string // a filter of a list: the ID of a cause
	Schedule, Stored    string // filters of a list: the name of an entry in code, or of a stored schedule
	Queues              string // with the Source of a whole table: a pattern of queues
	Since, Until        string // with the Source of a whole table: times in UTC, as inputTime
	Due                 bool   // with State retrying: also the failed jobs that are due, whose state is ready
	Final               string // with State completed: a sqlq.FinalState

	Job    string // one job, by its row id
	Letter string // one dead letter, by its ID
	Body   bool   // download the body of Job or Letter
	Edit   bool   // edit Letter
	// Version, with Letter, is the letterVersion that an edit began with.
	Version string

	Ask   string   // the action to confirm
	Picks []string // with Ask: the selected ids; without any, all that match
	// Ticket, with Ask, keeps the confirmation the same one when the browser goes back to it.
	Ticket string
	// Opened, with Ask, is the table's AsOf when the user chose to run jobs again.
	Opened string

	Work    string // the id of an operation; empty means the latest one on the dead letters
	Working bool   // Work is given
	Hop     string // how often the request was redirected to find the replica that runs Work
	Result  string // the summary of a finished operation
}

// parameter connects a query parameter to its field. given is nil if an empty value means absent,
// and value is nil for a flag.
type parameter struct {
	name  string
	value *string
	given *bool
}

func (a *address) parameters() []parameter {
	return []parameter{
		{"view", &a.View, nil},
		{"queue", &a.Queue, nil},
		{"span", &a.Span, nil},
		{"by", &a.By, &a.Limit},
		{"name", &a.Name, nil},
		{"sort", &a.Sort, nil},
		{"source", &a.Source, nil},
		{"state", &a.State, nil},
		{"after", &a.After, nil},
		{"effort", &a.Effort, nil},
		{"type", &a.Type, nil},
		{"key", &a.Key, nil},
		{"id", &a.ID, nil},
		{"text", &a.Text, nil},
		{"argument", &a.Argument, nil},
		{"cause", &a.Cause, nil},
		{"schedule", &a.Schedule, nil},
		{"stored-schedule", &a.Stored, nil},
		{"queues", &a.Queues, nil},
		{"since", &a.Since, nil},
		{"until", &a.Until, nil},
		{"due", nil, &a.Due},
		{"final", &a.Final, nil},
		{"job", &a.Job, nil},
		{"letter", &a.Letter, nil},
		{"body", nil, &a.Body},
		{"edit", nil, &a.Edit},
		{"version", &a.Version, nil},
		{"ask", &a.Ask, nil},
		{ticketField, &a.Ticket, nil},
		{openedField, &a.Opened, nil},
		{"work", &a.Work, &a.Working},
		{"hop", &a.Hop, nil},
		{"result", &a.Result, nil},
	}
}

func readAddress(q url.Values) address {
	a := address{Picks: q["pick"]}
	for _, p := range a.parameters() {
		if p.value != nil {
			*p.value = q.Get(p.name)
		}
		if p.given != nil {
			*p.given = q.Has(p.name)
		}
	}
	a.ID = strings.TrimSpace(a.ID) // ids are usually pasted
	a.Cause = strings.ToLower(strings.TrimSpace(a.Cause))
	if a.State != string(sqlq.JobCompleted) {
		a.Final = ""
	}
	a.Due = a.Due && a.State == string(sqlq.JobRetrying)
	return a
}

// checkFilters rejects a filter that is not well-formed.
func (a address) checkFilters() error {
	if err := search.CheckLength(a.Type, a.Key, a.ID, a.Text, a.Argument, a.Queues, a.Schedule, a.Stored); err != nil {
		return inputError{err}
	}
	if a.Cause != "" && !reason.IsID(a.Cause) {
		return inputError{fmt.Errorf("invalid cause ID %q: open a row of By cause instead", cut(a.Cause, excerptSize))}
	}
	if _, err := search.ParseArgument(a.Argument); err != nil {
		return inputError{fmt.Errorf("invalid argument: %w", err)}
	}
	return nil
}

func (a address) String() string {
	q := url.Values{"pick": a.Picks}
	for _, p := range a.parameters() {
		value := ""
		if p.value != nil {
			value = *p.value
		}
		if value != "" || p.given != nil && *p.given {
			q.Set(p.name, value)
		}
	}
	return "?" + q.Encode()
}

// list returns the first page of the list that a belongs to, with its filters.
func (a address) list() address {
	return address{
		Source: a.Source, State: a.State, Type: a.Type, Key: a.Key, ID: a.ID, Text: a.Text, Argument: a.Argument, Cause: a.Cause,
		Queues: a.Queues, Due: a.Due, Final: a.Final, Since: a.Since, Until: a.Until, Schedule: a.Schedule, Stored: a.Stored,
	}
}

// inState returns the list of another state, or of the same one, with all filters that apply there.
func (a address) inState(state string) address {
	to := a.list()
	to.State = state
	to.Due = a.Due && state == a.State
	return to
}

// overview returns the page of the queues that a has the parameters of.
func (a address) overview() address {
	return address{Queue: a.Queue, Name: a.Name, Sort: a.Sort, After: a.After}
}

// result returns the page that shows the result of an action on a. After an action on one cause of the
// grouped dead letters, that is the page of the other causes.
func (a address) result() address {
	to := a.list()
	if to.State == "" {
		to.Cause = ""
	}
	return to
}

// HasCause reports whether the address selects one cause.
func (a address) HasCause() bool { return a.Cause != "" }

// isDead reports whether the address refers to dead letters.
func (a address) isDead() bool { return a.State == "" || a.State == string(sqlq.JobDead) }

// causeIDName is the name of the filter by the ID of a cause.
const causeIDName = "Cause ID"

// filters returns the filters that are set, for display.
func (a address) filters() (set []figure) {
	for _, f := range []figure{
		{"Text", a.Text},
		{"Type", a.Type},
		{"Key", a.Key},
		{"ID", a.ID},
		{"Argument", a.Argument},
		{causeIDName, a.Cause},
		{"Schedule", a.Schedule},
		{"Stored schedule", a.Stored},
		{"Queues", a.Queues},
		{"Final state", a.Final},
		{"From (UTC)", strings.Replace(a.Since, "T", " ", 1)},
		{"Until (UTC)", strings.Replace(a.Until, "T", " ", 1)},
	} {
		if f.Text != "" {
			set = append(set, f)
		}
	}
	return set
}

func (a address) jobFilter() sqlq.JobFilter {
	f := sqlq.JobFilter{
		State: sqlq.JobState(a.State), Type: a.Type, Key: a.Key, ID: a.ID, Text: a.Text, Argument: a.Argument, CauseID: a.Cause,
		Final: sqlq.FinalState(a.Final), Schedule: a.Schedule, StoredSchedule: a.Stored,
	}
	if a.Due {
		f.State = sqlq.JobWaiting
	}
	f.Failed = a.Due || a.Cause != "" && sqlq.JobWaiting.Includes(f.State)
	return f
}

func (a address) letterFilter() deadletter.Filter {
	return action.Selection{JobFilter: a.jobFilter()}.LetterFilter()
}
