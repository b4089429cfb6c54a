package settleui

import (
	"context"
	"slices"
	"strings"

	"github.com/settlemq/settle/internal/ops/symptom"
	"github.com/settlemq/settle/internal/ops/triage"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/schedule"
)

// This file links each attention item to the page that helps.

const evidenceSize = 1000 // characters of an item's text or error

// pageLink is a link to a page. It is zero if there is no such page.
type pageLink struct{ Text, Address string }

// alert is something that needs attention.
type alert struct {
	control.Attention
	Subject string // the queue or service; empty if the text names it
	Help    pageLink
	Job     string // the address of the affected message, or empty

	jobs sqlq.Browser // nil unless it is about a queue of a table
}

// On returns the alert for the page with the given heading, which needs no link to itself.
func (a alert) On(heading string) alert {
	if a.Help.Text == heading {
		a.Help = pageLink{}
	}
	return a
}

// newAlert describes a. s is zero if this process does not know the queue.
func (h *handler) newAlert(ctx context.Context, a control.Attention, s summary) alert {
	item := alert{Attention: a, Subject: a.Queue, jobs: s.jobs}
	item.Text = cut(a.Text, evidenceSize)
	item.Err = cut(a.Err, evidenceSize)
	item.MessageID = cut(a.MessageID, excerptSize)
	if s.jobs != nil && fitsFilter(a.MessageID) { // it is a row id or a Message.ID, in any state
		item.Job = address{View: "search", Queue: a.Queue, ID: a.MessageID}.String()
	}
	switch a.Kind {
	case symptom.Overdue:
		item.Help = h.sectionLink("Schedules", address{View: "schedules"})
	case symptom.Batch:
		item.Help = h.sectionLink("Stalled batch", address{View: "batches", ID: a.Name})
	case symptom.Service:
		item.Subject = cut(a.Name, 2*excerptSize)
		item.Help = h.serviceLink(a.Name)
	default:
		item.Help = h.queueLink(ctx, a, s)
	}
	if item.Help == (pageLink{}) {
		item.Help = h.sectionLink("Workers", address{View: "workers", Queue: a.Queue})
	}
	if item.Help == (pageLink{}) && s.sub != nil {
		item.Help = pageLink{"Subscription", h.cardAddress(s.queue)}
	}
	return item
}

// causeLinks returns a link to By cause for each table that has an alert about failures. One outage raises alerts
// in many queues, and only that page shows that they have the same cause.
func (h *handler) causeLinks(alerts []alert) (links []pageLink) {
	for _, table := range h.wholeTables() {
		t := table.jobs.Table()
		fails := slices.ContainsFunc(alerts, func(a alert) bool {
			isFailure := a.Kind == symptom.FailingJobs || a.Kind == symptom.DeadLetters || a.Kind == symptom.Breaker || a.Kind == symptom.Unhandled
			return isFailure && a.jobs != nil && a.jobs.Table().Schema == t.Schema && a.jobs.Table().Name == t.Name
		})
		if fails && h.sees.Errors {
			links = append(links, pageLink{table.Name, table.Causes()})
		}
	}
	return links
}

// sectionLink returns a link if this process has the page.
func (h *handler) sectionLink(text string, to address) pageLink {
	if !h.hasSection(to.View) {
		return pageLink{}
	}
	return pageLink{text, to.String()}
}

func (h *handler) serviceLink(name string) pageLink {
	for _, box := range h.outboxes() {
		if strings.HasPrefix(name, box.Name()) { // also its relay
			return h.sectionLink("Outbox", address{View: "outbox"})
		}
	}
	for _, scheduler := range h.options.Schedulers {
		if name == scheduler.Name() {
			return h.sectionLink("Schedules", address{View: "schedules"})
		}
		if name == symptom.EntriesName(scheduler.Name()) {
			return pageLink{"Schedules", scheduleQuery{State: scheduleProblem}.String()}
		}
	}
	for _, store := range h.stores() {
		if name == store.Name() {
			return pageLink{"Stored schedules", storedQuery{Store: store.key}.showing(schedule.OnlyProblems)}
		}
	}
	for _, service := range h.services() {
		if name == service.Source {
			return h.sectionLink("Services", address{View: "services"})
		}
	}
	return pageLink{}
}

// queueLink returns a link to the messages or settings that a is about.
func (h *handler) queueLink(ctx context.Context, a control.Attention, s summary) pageLink {
	jobs := address{Source: s.Key}
	if fitsFilter(a.Name) {
		jobs.Type = a.Name
	}
	failing := a.Kind == symptom.FailingJobs || a.Kind == symptom.Breaker
	if s.jobs != nil {
		jobs.State = string(triage.StateOfJobs(ctx, a, s.jobs, s.deadLetter))
	}
	switch kind := a.Kind; {
	case kind == symptom.Paused, kind == symptom.Limited, kind == symptom.Uncontrolled:
		return h.sectionLink("Pause and limits", address{View: "limits", Queue: a.Queue})
	case kind == symptom.DeadLetters && s.deadLetter != "":
		return pageLink{"Dead letters", s.DeadList()}
	case kind == symptom.DeadLetters, kind == symptom.Growing:
		return h.sectionLink("History", address{View: "history", Queue: a.Queue})
	case failing && jobs.State == string(sqlq.JobRetrying):
		jobs.Due = true
		jobs.View = "causes" // it redirects to the list if errors are hidden
		return pageLink{"Retrying jobs", jobs.String()}
	case jobs.State != "":
		return pageLink{title(jobs.State) + " jobs", jobs.String()}
	case kind == symptom.Stalled && s.jobs != nil:
		return pageLink{"Ready jobs", s.listOf(sqlq.JobReady)}
	case kind == symptom.Looping && s.jobs != nil && jobs.Type != "":
		return pageLink{"Jobs", address{View: "search", Queue: a.Queue, Type: jobs.Type}.String()}
	case s.Partitions() != "" && (failing || kind == symptom.Stalled || h.control() == nil):
		return pageLink{"Partitions", s.Partitions()}
	case failing && s.IsBroker() && s.dead > 0:
		return pageLink{"Dead letters", s.DeadList()}
	}
	return pageLink{}
}
