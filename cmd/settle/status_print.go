package main

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/jedib0t/go-pretty/v6/table"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ops/symptom"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/control"
)

// advice is an attention item with the command that helps.
type advice struct {
	control.Attention
	Command string `json:"command"`
}

var severityHeadings = map[settle.Severity]string{
	settle.SeverityUrgent:  "URGENT",
	settle.SeverityWarning: "WARNING (can wait)",
	settle.SeverityInfo:    "INFO (may be intended)",
}

func (s *shell) printStatus(r *statusReport) error {
	items := []advice{}
	for _, a := range r.fleet.Attention {
		at := s.target
		if at.subscription != "" { // the control table also lists the queues of other subscriptions
			at.subscription = cmp.Or(r.sources[a.Queue].Place.Subscription, at.subscription)
		}
		items = append(items, advice{a, "settle" + at.repeatedFlags() + " " + r.nextStep(a)})
	}
	var rows []table.Row
	values := []map[string]any{}
	for _, q := range r.fleet.Queues {
		rows = append(rows, r.row(q))
		values = append(values, r.value(q))
	}
	if s.json {
		return s.printJSON(map[string]any{"time": utc(r.fleet.Now), "attention": items, "queues": values, "unchecked": append([]string{}, r.unchecked...)})
	}
	for i, a := range items {
		if i == 0 || a.Severity != items[i-1].Severity {
			fmt.Fprintln(s.out, severityHeadings[a.Severity])
		}
		fmt.Fprintf(s.out, "%s: %s: %s\n", a.Kind, shownName(cmp.Or(a.Queue, a.Name)), line(a.Text, 25*wide))
		for _, field := range [][2]string{{"since", formatTime(a.Since)}, {"last error", line(a.Err, 10*wide)}, {"message", truncate(shownName(a.MessageID))}, {"next step", a.Command}} {
			if field[1] != "" {
				fmt.Fprintf(s.out, "  %s: %s\n", field[0], field[1])
			}
		}
	}
	switch {
	case len(items) > 0, r.err != nil:
	case len(r.unchecked) > 0:
		fmt.Fprintln(s.out, "nothing needs attention in what could be checked")
	default:
		fmt.Fprintln(s.out, "nothing needs attention")
	}
	if len(rows) > 0 {
		fmt.Fprintln(s.out)
		s.print(table.Row{"queue", "processes", "busy", "backlog", "oldest", "completed 5m", "retried 5m", "dead 5m", "failing", "consumers", "delayed", "dead", "trend"}, rows)
	}
	for _, text := range r.unchecked {
		s.note("not checked: %s", text)
	}
	return nil
}

func (r *statusReport) row(q control.QueueHealth) table.Row {
	age, _ := ageOf(settle.Depth{Age: q.Age})
	f := r.formats[q.Name]
	waiting := f.backlog(q.Backlog)
	if q.Backlog != nil && !q.Sampled.Equal(r.fleet.Now) {
		waiting = fmt.Sprintf("%v (%s ago)", waiting, formatAge(r.fleet.Now.Sub(q.Sampled)))
	}
	workers := table.Row{"", ""} // empty columns are omitted
	recent := table.Row{"", "", "", ""}
	trend := ""
	if r.ctl != nil {
		workers = table.Row{q.Processes, fmt.Sprintf("%d/%d", q.Busy, q.Workers)}
		recent = table.Row{q.Recent.Completed, q.Recent.Retried, q.Recent.DeadLettered, fmt.Sprintf("%.3g%%", 100*q.Recent.FailureRate())}
		trend = q.Trend.String()
	}
	d := r.facts.Depths[q.Name]
	server := table.Row{"", f.count(d.Delayed), f.count(d.Dead), trend}
	if len(r.facts.Consumers) > 0 {
		server[0] = numberOrDash(r.consumers(q.Name))
	}
	return slices.Concat(table.Row{shownName(q.Name)}, workers, table.Row{waiting, age}, recent, server)
}

func (r *statusReport) value(q control.QueueHealth) map[string]any {
	_, seconds := ageOf(settle.Depth{Age: q.Age})
	d := r.facts.Depths[q.Name]
	value := map[string]any{
		"queue": q.Name, "backlog": q.Backlog, "age_seconds": seconds, "sampled": utc(q.Sampled), "consumers": r.consumers(q.Name),
		"delayed": d.Delayed, "dead": d.Dead, "change_per_minute": nil, "empty_in_seconds": nil,
	}
	for key, reported := range map[string]any{
		"processes": q.Processes, "busy": q.Busy, "workers": q.Workers, "growing": q.Trend.Growing,
		"completed": q.Recent.Completed, "dropped": q.Recent.Dropped, "snoozed": q.Recent.Snoozed, "retried": q.Recent.Retried,
		"dead_lettered": q.Recent.DeadLettered, "failure_rate": q.Recent.FailureRate(), "mean_handler_seconds": q.Recent.Mean().Seconds(),
	} {
		if r.ctl == nil {
			reported = nil
		}
		value[key] = reported
	}
	r.formats[q.Name].addEstimate(value)
	if q.Trend.Known {
		value["change_per_minute"] = q.Trend.PerMinute
	}
	if q.Trend.EmptyIn > 0 {
		value["empty_in_seconds"] = q.Trend.EmptyIn.Seconds()
	}
	return value
}

// consumers returns the broker's count of a queue's consumers, or nil.
func (r *statusReport) consumers(queue string) *int {
	if n, ok := r.facts.Consumers[queue]; ok {
		return &n
	}
	return nil
}

// nextStep returns the arguments of the command that helps with a. That command changes nothing,
// except to end a pause, or to delete jobs after a confirmation.
func (r *statusReport) nextStep(a control.Attention) string {
	queue := operands(a.Queue)
	source := r.sources[a.Queue]
	broker := source.Place.Broker
	isTable := placeholderAddresses[broker] != ""
	jobs := flagIfSet("type", a.Name) + queue
	state, located := r.states[a]
	failing := a.Kind == symptom.FailingJobs || a.Kind == symptom.Breaker
	// RabbitMQ and Pulsar cannot list retries, but the dead letters have the same causes.
	hasDead := *cmp.Or(r.facts.Depths[a.Queue].Dead, new(0)) > 0
	showDead := a.Kind == symptom.DeadLetters || failing && hasDead && !isTable && broker != kindKafka
	switch kind := a.Kind; {
	case a.Queue == "" && r.steps[a.Name] != "":
		return r.steps[a.Name]
	case kind == symptom.Batch:
		return "batches show" + operands(a.Name)
	case kind == symptom.Leftover:
		return "jobs delete -state completed" + queue
	case kind == symptom.Overdue:
		return "schedules"
	case kind == symptom.Paused && slices.ContainsFunc(r.known, func(q control.Queue) bool { return q.Name == a.Queue && q.Paused }):
		return "resume" + queue
	case kind == symptom.Paused && slices.ContainsFunc(r.known, func(q control.Queue) bool { return q.Name == a.Queue && len(q.KeyPauses) > 0 }),
		kind == symptom.Limited, kind == symptom.Uncontrolled:
		return "limits list" + queue
	case showDead && isTable:
		return "jobs causes -state dead" + queue
	case showDead && source.Place.Subscription != "" && source.Place.Control == "":
		return "dead list" + queue
	case showDead && source.DeadLetter != "":
		return "dead list" + flagIfSet("subscription", source.Place.Subscription) + operands(source.DeadLetter)
	case failing && isTable && (state == sqlq.JobRetrying || !located):
		return "jobs causes" + jobs
	case failing && state == sqlq.JobDead:
		return "jobs causes -state dead" + jobs
	case state != "":
		return "jobs list -state " + string(state) + jobs
	case isTable && (kind == symptom.Looping || kind == symptom.Unhandled):
		return "jobs list" + jobs
	case broker == kindKafka && (r.ctl == nil || kind == symptom.Stalled || kind == symptom.FailingJobs):
		return "partitions list" + queue
	case r.ctl != nil:
		return "workers"
	}
	return "depth" + queue
}
