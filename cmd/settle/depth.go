package main

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v3"

	"github.com/settlemq/settle"
)

// depth is `settle depth`.
func (s *shell) depth(ctx context.Context, cmd *cli.Command) error {
	queues, err := s.args.take("QUEUE", "QUEUE...")
	if err != nil {
		return err
	}
	dead := cmd.String("dead")
	if dead != "" && len(queues) > 1 {
		return usageErrorf("-dead applies to one queue; pass only %s", shellQuote(queues[0]))
	}
	locations := make([]location, len(queues))
	for i, name := range queues {
		locations[i] = s.locate(ctx, name)
		if locations[i].queues == nil {
			return usageErrorf("%q has a topic pattern; name its topics, or use settle status", name)
		}
	}
	var rows []table.Row
	for i, l := range locations {
		found, err := s.depthRows(ctx, queues[i], dead, l)
		if err != nil {
			return err
		}
		rows = append(rows, found...)
	}
	if !s.json {
		s.print(table.Row{"queue", "ready", "delayed", "running", "unsettled", "dead", "age of next"}, rows)
	}
	return nil
}

// depthRows returns a row for each queue or topic of one argument, and prints it if -json is set.
func (s *shell) depthRows(ctx context.Context, name, dead string, l location) (rows []table.Row, err error) {
	defer func(given target) { s.target = given }(s.target) // for the next argument
	s.target = s.at(l)
	srv, err := s.open()
	if err != nil {
		return nil, err
	}
	defer srv.close()
	for _, queue := range l.queues {
		if len(l.queues) > 1 {
			name = queue + "/" + l.value
		}
		d, err := s.depthWithJobTopics(ctx, srv, queue, dead)
		if err != nil {
			return nil, err
		}
		s.warnUnknownGroup(ctx, srv, queue)
		if isEmpty(d) {
			if err := s.checkName(ctx, srv, queue, warnUnknown); err != nil {
				return nil, err
			}
		}
		if dead != "" && isEmpty(settle.Depth{Dead: d.Dead}) {
			if err := s.checkDeadName(ctx, srv, dead); err != nil {
				return nil, err
			}
		}
		age, seconds := ageOf(d)
		var f depthFormat
		if t, isDatabase := srv.(*sqlBackend); isDatabase {
			q, err := t.queue(ctx, queue)
			if err != nil {
				return nil, err
			}
			f = s.tableFormat(ctx, q, d)
		}
		if s.json {
			value := map[string]any{"queue": name, "ready": d.Ready, "delayed": d.Delayed, "in_work": d.InWork, "unsettled": d.Unsettled, "dead": d.Dead, "age_seconds": seconds}
			f.addEstimate(value)
			if err := s.printJSON(value); err != nil {
				return nil, err
			}
		}
		var sum any = ""
		if d.Unsettled != nil {
			sum = f.backlog(d.Unsettled)
		}
		rows = append(rows, table.Row{shownName(name), f.backlog(d.Ready), f.count(d.Delayed), f.count(d.InWork), sum, f.count(d.Dead), age})
	}
	return rows, nil
}

// ageOf returns the age of the next message for text output and for JSON.
func ageOf(d settle.Depth) (text string, seconds *float64) {
	if d.Age == nil {
		return "-", nil
	}
	return formatAge(*d.Age), new(d.Age.Seconds())
}

// depthWithJobTopics is like queueDepth, but includes the job topics of a subscription.
func (s *shell) depthWithJobTopics(ctx context.Context, srv server, queue, dead string) (settle.Depth, error) {
	d, err := queueDepth(ctx, srv, queue, dead)
	b, isBroker := srv.(brokerServer)
	if err != nil || !isBroker {
		return d, err
	}
	p, _ := b.placeOf(queue)
	jobs := findJobTopics(ctx, b, p, dead)
	s.warnAmbiguity(jobs)
	if jobs.dead == "" {
		return d, nil
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	return jobs.source(b, p).Depth(ctx, jobs.dead)
}

// queueDepth returns the depth of a queue. If dead is empty, it counts the dead letters in QUEUE.dead.
// A count of zero is then reported as unknown, because the dead letters may be stored elsewhere.
func queueDepth(ctx context.Context, srv server, queue, dead string) (settle.Depth, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	if dead != "" {
		return srv.depth(ctx, queue, dead)
	}
	d, err := srv.depth(ctx, queue, queue+deadSuffix)
	if err != nil {
		return srv.depth(ctx, queue, "")
	}
	if d.Dead != nil && *d.Dead == 0 {
		d.Dead = nil
	}
	return d, nil
}

// isEmpty reports whether a depth counts no message.
func isEmpty(d settle.Depth) bool {
	return !slices.ContainsFunc([]*int{d.Ready, d.Delayed, d.InWork, d.Unsettled, d.Dead}, func(n *int) bool { return n != nil && *n > 0 })
}

// formatAge formats a duration, to the second below ten minutes and to the minute from there on.
func formatAge(d time.Duration) string {
	if d < 10*time.Minute {
		return d.Round(time.Second).String()
	}
	return strings.TrimSuffix(d.Truncate(time.Minute).String(), "0s")
}
