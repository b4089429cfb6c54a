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
	queues, err := arguments(cmd, "QUEUE", "QUEUE...")
	if err != nil {
		return err
	}
	if cmd.String("dead") != "" && len(queues) > 1 {
		return usageErrorf("-dead applies to one queue; pass only %q", queues[0])
	}
	srv, err := s.open(cmd)
	if err != nil {
		return err
	}
	defer srv.close()
	rows := make([]table.Row, len(queues))
	for i, queue := range queues {
		d, err := queueDepth(ctx, srv, queue, cmd.String("dead"))
		if err != nil {
			return err
		}
		if isEmpty(d) {
			if err := s.checkName(ctx, cmd, srv, queue, warnUnknown); err != nil {
				return err
			}
		}
		if dead := cmd.String("dead"); dead != "" && isEmpty(settle.Depth{Dead: d.Dead}) {
			if err := s.checkDeadName(ctx, cmd, srv, dead); err != nil {
				return err
			}
		}
		age, seconds := ageOf(d)
		if cmd.Bool("json") {
			if err := s.printJSON(map[string]any{"queue": queue, "ready": d.Ready, "delayed": d.Delayed, "in_work": d.InWork, "unsettled": d.Unsettled, "dead": d.Dead, "age_seconds": seconds}); err != nil {
				return err
			}
		}
		var sum any = ""
		if d.Unsettled != nil {
			sum = *d.Unsettled
		}
		rows[i] = table.Row{line(queue, wide), numberOrDash(d.Ready), numberOrDash(d.Delayed), numberOrDash(d.InWork), sum, numberOrDash(d.Dead), age}
	}
	if !cmd.Bool("json") {
		s.print(table.Row{"queue", "ready", "delayed", "running", "unsettled", "dead", "age of next"}, rows)
	}
	return nil
}

// ageOf returns the age of the next message for text output and for JSON.
func ageOf(d settle.Depth) (text string, seconds *float64) {
	if d.Age == nil {
		return "-", nil
	}
	return formatAge(*d.Age), new(d.Age.Seconds())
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
