package action

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/settlemq/settle/internal/tableprefix"
	"github.com/settlemq/settle/sqlq"
)

// This file plans the deletion of jobs in several states. Dead letters get plans of their own, because a
// separate table numbers its rows again.

// findErased finds the rows of an Erase. Without States, it covers every state.
func (p *Plan) findErased(ctx context.Context) error {
	s := p.selection
	if len(s.IDs) > 0 && s.Queue != nil {
		return p.findRows(ctx)
	}
	p.selection.States = slices.DeleteFunc(slices.Clone(s.States), func(state sqlq.JobState) bool { return state == sqlq.JobDead })
	if len(s.States) == 0 || len(p.selection.States) > 0 {
		if err := p.findRows(ctx); err != nil {
			return err
		}
	}
	for _, dead := range s.deadSelections() { // last, because jobs move there
		own := &Plan{selection: dead, change: p.change, review: p.review, Causes: p.Causes}
		if err := own.findRows(ctx); err != nil {
			return err
		}
		if len(s.States) == 0 && own.hasRenumberedRow() {
			return fmt.Errorf("nothing was changed: row %s of %s may be another job, because that table has its own IDs; select a state", s.ID, dead.DeadLetter)
		}
		if owners := s.Groups.Owners[dead.DeadLetter]; len(owners) > 1 && own.Count > 0 {
			p.Skipped = append(p.Skipped, Skip{Group: dead.DeadLetter, Reason: sharedBy(owners)})
			continue
		}
		p.Causes = own.Causes
		p.Count += own.Count
		p.tables = append(p.tables, own)
		if dead.Table == nil && s.Table != nil {
			own.Queues = []Share{{dead.Queue.Table().GroupValue, own.Count}}
		}
		for _, share := range own.Queues {
			p.Queues = addShare(p.Queues, share.Queue, share.Count)
		}
		for _, skip := range own.Skipped {
			if !slices.ContainsFunc(p.Skipped, func(known Skip) bool { return known.Group == skip.Group }) {
				p.Skipped = append(p.Skipped, skip)
			}
		}
	}
	return nil
}

// hasRenumberedRow reports whether the ID filter has matched the number of a row in a separate dead-letter table.
func (p *Plan) hasRenumberedRow() bool {
	s := p.selection
	_, err := strconv.ParseUint(s.ID, 10, 64)
	isTable := s.Queue != nil && (strings.HasPrefix(s.DeadLetter, tableprefix.DeadLetter) || s.Queue.Table().Group == "")
	return err == nil && isTable && slices.ContainsFunc(p.parts, func(one part) bool { return slices.Contains(one.IDs, s.ID) })
}

// deadSelections returns the dead letters that an Erase covers, with one selection for each table.
func (s Selection) deadSelections() []Selection {
	hasAnyState := len(s.States) == 0
	if !hasAnyState && !slices.Contains(s.States, sqlq.JobDead) || hasAnyState && s.Table == nil && s.DeadLetter == "" {
		return nil
	}
	s.States = []sqlq.JobState{sqlq.JobDead}
	all := []Selection{s}
	if s.RecordedDead != "" && s.RecordedDead != s.DeadLetter {
		s.DeadLetter = s.RecordedDead
		all = append(all, s)
	}
	if t := s.Table; t != nil {
		for _, q := range t.DeadTables {
			if t.filter().SelectsDeadLettersOf(cmp.Or(q.Name, t.Jobs.Table().Name)) {
				s.Table = nil
				s.Queue = t.queue(q.Name)
				s.DeadLetter = q.DeadLetter
				all = append(all, s)
			}
		}
	}
	return all
}
