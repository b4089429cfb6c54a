package main

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/jedib0t/go-pretty/v6/table"

	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/reason"
)

// causeGroup summarizes the dead letters that share a cause. It is one row of `settle dead list`.
type causeGroup struct {
	Cause   string     `json:"cause"`
	ID      string     `json:"cause_id"`
	Letters int        `json:"letters"`
	From    string     `json:"from,omitempty"`  // the original queue of the first dead letter
	Types   []string   `json:"types,omitempty"` // the first maxTypes job types
	First   *time.Time `json:"first,omitempty"`
	Last    *time.Time `json:"last,omitempty"`
	Example string     `json:"letter"` // the ID of the last dead letter that was seen
}

// causeID returns the ID of the `settle dead list` row that a cause belongs to. The row's text cannot
// identify it, because the text is abridged and may occur in another cause.
func causeID(cause string) string {
	sum := sha256.Sum256([]byte(reason.Of(cause)))
	return hex.EncodeToString(sum[:5])
}

// maxTypes is how many job types a row of `settle dead list` names.
const maxTypes = 10

var causeIDForm = regexp.MustCompile(`^[0-9a-f]{10}$`)

// groupByCause groups dead letters by cause, the most frequent first. It calls step after each one.
func groupByCause(ctx context.Context, c *deadSelection, step func()) ([]*causeGroup, error) {
	byCause := make(map[string]*causeGroup)
	err := c.queue.Walk(ctx, deadletter.Query{Filter: c.filter, Preview: 1}, func(l *deadletter.Letter) deadletter.Action {
		text := reason.Of(l.Cause)
		g := byCause[text]
		if g == nil {
			g = &causeGroup{Cause: l.Cause, ID: causeID(l.Cause), From: l.To}
			byCause[text] = g
		}
		if g.Cause != l.Cause {
			g.Cause = text
		}
		g.Letters++
		g.Example = l.ID
		if t := l.Message.Type; t != "" && len(g.Types) < maxTypes && !slices.Contains(g.Types, t) {
			g.Types = append(g.Types, t)
		}
		if !l.At.IsZero() {
			at := l.At.UTC()
			if g.First == nil || at.Before(*g.First) {
				g.First = &at
			}
			if g.Last == nil || at.After(*g.Last) {
				g.Last = &at
			}
		}
		step()
		return deadletter.ActionKeep
	})
	all := make([]*causeGroup, 0, len(byCause))
	for _, g := range byCause {
		all = append(all, g)
	}
	slices.SortFunc(all, func(a, b *causeGroup) int {
		return cmp.Or(cmp.Compare(b.Letters, a.Letters), cmp.Compare(a.Cause, b.Cause))
	})
	return all, err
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
