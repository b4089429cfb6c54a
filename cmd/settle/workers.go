package main

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v3"

	"github.com/settlemq/settle/sqlq/control"
)

const noReports = "no process has reported; only those that use app.New or Runtime.Control do"

// workers is `settle workers`.
func (s *shell) workers(ctx context.Context, _ *cli.Command) error {
	if err := s.args.none("the command shows all queues"); err != nil {
		return err
	}
	return s.withControl(ctx, func(ctx context.Context, ctl *control.Control, _ []control.Queue) error {
		f, err := ctl.Fleet(ctx, control.FleetOptions{})
		if err != nil {
			return err
		}
		var rows []table.Row
		for _, w := range f.Workers {
			if s.json {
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
				rows = append(rows, append(slices.Clone(process), shownName(q.Name), fmt.Sprintf("%s/%d", busy, q.Workers), line(strings.Join(q.Types, ","), wide)))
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
