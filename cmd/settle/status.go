package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v3"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/schedule"
)

// This file prints the reports that processes write to the control table.

var errAttention = errors.New("something needs attention")

const noReports = "no process has reported; those of an older release or without Runtime.Control do not report"

// withFleet calls do with the control table and its reports.
func withFleet(ctx context.Context, cmd *cli.Command, do func(*control.Control, []control.Queue, control.Fleet) error) error {
	if cmd.NArg() > 0 {
		return cmp.Or(misplacedURL(cmd.Args().Slice()...), usageErrorf("unexpected argument %q; the command shows all queues", cmd.Args().First()))
	}
	return withControl(ctx, cmd, func(ctx context.Context, ctl *control.Control, known []control.Queue) error {
		f, err := ctl.Fleet(ctx, control.FleetOptions{})
		if err != nil {
			return err
		}
		return do(ctl, known, f)
	})
}

// workers is `settle workers`.
func (s *shell) workers(ctx context.Context, cmd *cli.Command) error {
	return withFleet(ctx, cmd, func(_ *control.Control, _ []control.Queue, f control.Fleet) (err error) {
		var rows []table.Row
		for _, w := range f.Workers {
			if cmd.Bool("json") {
				err = cmp.Or(err, s.printJSON(w))
				continue
			}
			process := table.Row{line(w.Host, narrow), w.PID, line(w.Version, narrow), w.State, formatTime(w.Started), formatAge(f.Now.Sub(w.Seen)) + " ago"}
			if len(w.Queues) == 0 {
				rows = append(rows, process)
			}
			for _, q := range w.Queues {
				busy := "-"
				if w.State == control.WorkerLive {
					busy = fmt.Sprint(q.Busy)
				}
				rows = append(rows, append(slices.Clone(process), line(q.Name, wide), fmt.Sprintf("%s/%d", busy, q.Workers), line(strings.Join(q.Types, ","), wide)))
			}
		}
		if len(f.Workers) == 0 {
			s.note(noReports)
		} else if len(rows) > 0 {
			s.print(table.Row{"host", "pid", "version", "state", "started", "seen", "queue", "busy", "job types"}, rows)
		}
		return err
	})
}

// status is `settle status`.
func (s *shell) status(ctx context.Context, cmd *cli.Command) error {
	return withFleet(ctx, cmd, func(ctl *control.Control, known []control.Queue, f control.Fleet) error {
		ctx, cancel := context.WithTimeout(ctx, 4*requestTimeout)
		defer cancel()
		o, incomplete := s.readServer(ctx, cmd, ctl, known, f)
		if errors.As(incomplete, new(*usageError)) {
			return incomplete
		}
		f, err := ctl.Fleet(ctx, o)
		if err == nil {
			err = cmp.Or(s.printStatus(cmd, f), incomplete)
		}
		if err == nil && cmd.Bool("check") && len(f.Attention) > 0 {
			return errAttention
		}
		return err
	})
}

// readServer reads from -url the overdue schedules, and the depths that no live worker records.
func (s *shell) readServer(ctx context.Context, cmd *cli.Command, ctl *control.Control, known []control.Queue, f control.Fleet) (o control.FleetOptions, err error) {
	if cmd.String("url") == "" {
		return o, nil
	}
	srv, err := s.open(cmd)
	if err != nil {
		return o, err
	}
	defer srv.close()
	o.Depths = make(map[string]settle.Depth)
	recorded := func(name string) bool {
		return slices.ContainsFunc(f.Queues, func(q control.QueueHealth) bool { return q.Name == name && q.Processes > 0 })
	}
	t, isDatabase := srv.(*sqlBackend)
	if !isDatabase {
		for _, q := range known {
			if q.Known && !recorded(q.Name) { // an error may mean that the queue is on another server
				if d, err := srv.depth(ctx, strings.TrimSuffix(q.Name, "/"+cmd.String("subscription")), ""); err == nil {
					o.Depths[q.Name] = d
				}
			}
		}
		return o, nil
	}
	found, _, err := s.uiOptions(ctx, cmd, t, ctl)
	if err != nil {
		return o, err
	}
	queues, err := tableQueues(ctx, found.Tables, f.Queues)
	for _, q := range queues {
		if name := currentName(known, control.NameOf(q.Source), q.Source.Place().Queue); !recorded(name) {
			d, failed := q.Source.Depth(ctx, "")
			o.Depths[name] = d
			err = cmp.Or(err, failed)
		}
	}
	for _, scheduler := range found.Schedulers {
		entries, failed := scheduler.Status(ctx)
		err = cmp.Or(err, failed)
		for _, e := range entries { // an entry that was given other times leaves an overdue row
			if !slices.ContainsFunc(entries, func(other schedule.Status) bool { return other.Name == e.Name && !other.Overdue }) && !slices.Contains(o.Overdue, e.Name) {
				o.Overdue = append(o.Overdue, e.Name)
			}
		}
	}
	return o, err
}

// tableQueues returns the queues of the tables that have rows or were reported, and the first error.
func tableQueues(ctx context.Context, tables []sqlq.Browser, reported []control.QueueHealth) (all []control.Watched, err error) {
	for _, b := range tables {
		queues, failed := b.Queues(ctx)
		err = cmp.Or(err, failed)
		for _, q := range reported {
			_, group, _ := strings.Cut(q.Name, "/")
			if control.NameOf(b.WithQueue(group)) == q.Name && !slices.ContainsFunc(queues, func(q sqlq.TableQueue) bool { return q.Name == group }) {
				queues = append(queues, sqlq.TableQueue{Name: group})
			}
		}
		for _, q := range queues {
			if source, ok := b.WithQueue(q.Name).(settle.DepthSource); ok {
				all = append(all, control.Watched{Source: source, DeadLetter: q.DeadLetter})
			}
		}
	}
	return all, err
}

func (s *shell) printStatus(cmd *cli.Command, f control.Fleet) error {
	var rows []table.Row
	values := []map[string]any{}
	for _, q := range f.Queues {
		age, seconds := ageOf(settle.Depth{Age: q.Age})
		rows = append(rows, table.Row{
			line(q.Name, wide), q.Processes, fmt.Sprintf("%d/%d", q.Busy, q.Workers), numberOrDash(q.Backlog), age,
			q.Recent.Completed, q.Recent.Retried, q.Recent.DeadLettered, q.Trend,
		})
		value := map[string]any{
			"queue": q.Name, "processes": q.Processes, "busy": q.Busy, "workers": q.Workers, "backlog": q.Backlog, "age_seconds": seconds,
			"sampled": utc(q.Sampled), "growing": q.Trend.Growing, "change_per_minute": nil, "empty_in_seconds": nil,
			"completed": q.Recent.Completed, "dropped": q.Recent.Dropped, "snoozed": q.Recent.Snoozed, "retried": q.Recent.Retried,
			"dead_lettered": q.Recent.DeadLettered, "mean_handler_seconds": q.Recent.Mean().Seconds(),
		}
		values = append(values, value)
		if q.Trend.Known {
			value["change_per_minute"] = q.Trend.PerMinute
		}
		if q.Trend.EmptyIn > 0 {
			value["empty_in_seconds"] = q.Trend.EmptyIn.Seconds()
		}
	}
	if cmd.Bool("json") {
		return s.printJSON(map[string]any{"time": utc(f.Now), "attention": append([]control.Attention{}, f.Attention...), "queues": values})
	}
	for _, a := range f.Attention {
		fmt.Fprintf(s.out, "%s: %s: %s\n", a.Kind, line(cmp.Or(a.Queue, a.Name), wide), line(a.Text, 5*wide))
	}
	if len(f.Workers) == 0 {
		s.note(noReports)
	} else if len(f.Attention) == 0 {
		fmt.Fprintln(s.out, "nothing needs attention")
	}
	if len(rows) > 0 {
		fmt.Fprintln(s.out)
		s.print(table.Row{"queue", "processes", "busy", "backlog", "oldest", "completed 5m", "retried 5m", "dead 5m", "trend"}, rows)
	}
	return nil
}
