package main

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"regexp"
	"strings"
	"time"

	"github.com/jedib0t/go-pretty/v6/table"

	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/reason"
	"github.com/settlemq/settle/internal/triage"
)

// causeGroup is one row of `settle dead list`.
type causeGroup = triage.CauseGroup

// causeID returns the ID of the `settle dead list` row that a cause belongs to. The row's text cannot
// identify it, because the text is abridged and may occur in another cause.
func causeID(cause string) string {
	sum := sha256.Sum256([]byte(reason.Of(cause)))
	return hex.EncodeToString(sum[:5])
}

var causeIDForm = regexp.MustCompile(`^[0-9a-f]{10}$`)

// groupByCause groups dead letters by cause, the most frequent first. It calls step after each one.
func groupByCause(ctx context.Context, c *deadSelection, step func()) ([]*causeGroup, error) {
	byCause := triage.CauseGroups{}
	err := c.queue.Walk(ctx, deadletter.Query{Filter: c.filter, Preview: 1}, func(l *deadletter.Letter) deadletter.Action {
		byCause.Add(l).ID = causeID(l.Cause)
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
