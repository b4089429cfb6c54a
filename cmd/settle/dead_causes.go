package main

import (
	"cmp"
	"context"
	"strings"
	"time"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v3"

	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/reason"
	"github.com/settlemq/settle/internal/triage"
)

// causeGroup is one row of `settle dead list`.
type causeGroup = triage.CauseGroup

// causeID returns the value of -cause-id that selects a cause and the others like it.
func causeID(cause string) string {
	_, id := reason.Group(cause)
	return id
}

// parseCauseID returns the value of -cause-id. list is the command that prints the IDs.
func parseCauseID(cmd *cli.Command, list string) (string, error) {
	id := strings.ToLower(cmd.String("cause-id"))
	if id != "" && !reason.IsID(id) {
		return "", usageErrorf("invalid -cause-id %q; copy it from the CAUSE ID column of %s", id, list)
	}
	return id, nil
}

// groupByCause groups dead letters by cause, the most frequent first. It calls step after each one.
func groupByCause(ctx context.Context, c *deadSelection, step func()) ([]*causeGroup, error) {
	byCause := triage.CauseGroups{}
	err := c.queue.Walk(ctx, deadletter.Query{Filter: c.filter, Preview: 1}, func(l *deadletter.Letter) deadletter.Action {
		byCause.Add(l)
		step()
		return deadletter.ActionKeep
	})
	return byCause.Sorted(), err
}

func (s *shell) printCauses(all []*causeGroup) {
	at := func(t *time.Time) string {
		if t == nil {
			return ""
		}
		return formatTime(*t)
	}
	rows := make([]table.Row, len(all))
	for i, g := range all {
		rows[i] = table.Row{g.Letters, cmp.Or(causePattern(g.Cause), "(none recorded)"), g.ID, line(strings.Join(g.Types, ","), narrow), line(g.From, narrow), at(g.First), at(g.Last), line(g.Example, narrow)}
	}
	s.print(table.Row{"count", "cause", "cause id", "type", "from", "first failed", "last failed", "example"}, rows)
}
