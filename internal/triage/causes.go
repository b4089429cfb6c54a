package triage

import (
	"cmp"
	"slices"
	"time"

	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/reason"
)

// CauseGroup summarizes the dead letters or jobs that share a cause. The command prints it as JSON.
type CauseGroup struct {
	Cause   string     `json:"cause"`
	ID      string     `json:"cause_id"`
	Letters int        `json:"letters"`
	From    string     `json:"from,omitempty"`  // the original queue of the first dead letter
	Types   []string   `json:"types,omitempty"` // the first maxTypes job types
	First   *time.Time `json:"first,omitempty"`
	Last    *time.Time `json:"last,omitempty"`
	Example string     `json:"letter"` // the ID of the last dead letter that was seen
}

// maxTypes is how many job types a group names.
const maxTypes = 10

// CauseGroups holds the groups by the ID from [reason.Group]. A group whose members have one reason gets
// the ID of that reason, which selects no other email address.
type CauseGroups map[string]*CauseGroup

// Add counts a dead letter or a job, and returns its group.
func (byCause CauseGroups) Add(l *deadletter.Letter) *CauseGroup {
	text, id := reason.Group(l.Cause)
	own := reason.Of(l.Cause)
	ownID := reason.ID(own)
	g := byCause[id]
	if g == nil {
		g = &CauseGroup{Cause: l.Cause, ID: ownID, From: l.To}
		byCause[id] = g
	}
	if g.ID == ownID {
		text = own
	} else {
		g.ID = id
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
	return g
}

// Sorted returns the groups, the most frequent first.
func (byCause CauseGroups) Sorted() []*CauseGroup {
	all := make([]*CauseGroup, 0, len(byCause))
	for _, g := range byCause {
		all = append(all, g)
	}
	slices.SortFunc(all, func(a, b *CauseGroup) int {
		return cmp.Or(cmp.Compare(b.Letters, a.Letters), cmp.Compare(a.Cause, b.Cause))
	})
	return all
}
