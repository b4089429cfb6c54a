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

	sharedID string // the narrowest ID from package reason that selects all members
}

// maxTypes is how many job types a group names.
const maxTypes = 10

// CauseGroups holds the groups by the text from [reason.Group]. A group's ID selects all its members, and
// no cause of another group. A group with a single cause shows that cause in full, and its ID selects no
// other email address or host.
type CauseGroups map[string]*CauseGroup

// Add counts a dead letter or a job, and returns its group.
func (byCause CauseGroups) Add(l *deadletter.Letter) *CauseGroup {
	text, id := reason.Group(l.Cause)
	g := byCause[text]
	if g == nil {
		g = &CauseGroup{Cause: l.Cause, ID: id, From: l.To, sharedID: id}
		if reason.IsExact(l.Cause) {
			g.ID = reason.ID(l.Cause)
		}
		byCause[text] = g
	}
	if g.sharedID != id {
		g.sharedID = reason.RowID(text)
	}
	if g.Cause != l.Cause {
		g.Cause = text
		g.ID = g.sharedID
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
