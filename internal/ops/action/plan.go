package action

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/ops/search"
	"github.com/settlemq/settle/sqlq"
)

// ErrUnbounded reports that Selection.Within has nothing that would exclude later jobs.
var ErrUnbounded = errors.New("no jobs are selected")

// Review asks for a plan that a user can confirm.
type Review struct {
	// Portable asks for Plan.Bounds. If the context ends, the plan then has the matches found so far.
	Portable bool
	// Sample is how many of the matches the plan describes, with Preview bytes of each body.
	Sample, Preview int
	// Step, if set, is called for each dead letter that is counted.
	Step func()
}

// Plan is a change with the jobs or dead letters that it covers. It keeps the IDs that it has counted, so
// Apply changes no others.
type Plan struct {
	// Count is the number of matches. Without a Review, Selection.DeadLetters is not counted, because that
	// would read the queue twice. Count is then the number of IDs.
	Count int
	// AtLeast reports that counting has stopped, and that the plan covers all matches nevertheless. More
	// reports that it covers only the counted ones. Both occur only in a portable plan.
	AtLeast, More bool
	// Queues divides Count by the queues of a Table, sorted by name.
	Queues []Share
	// Skipped has the groups that a pattern matches, but that the plan does not cover.
	Skipped []Skip
	// LeftOut has the jobs of Selection.IDs that are gone, or in another state.
	LeftOut []Refusal

	// Causes, and the sample in Jobs or Letters, are set by a Review. The dead letters of a Table are in Jobs.
	Causes  Tally
	Jobs    []Job
	Letters []*deadletter.Letter
	Bounds  Bounds

	selection Selection
	change    Change
	review    *Review
	parts     []part               // the rows of a Queue or Table
	counted   map[string]time.Time // when each of DeadLetters failed, by ID; nil without a Review
	tables    []*Plan              // the plans for Table.DeadTables
	// erase deletes the jobs of an Erase by a filter. It is nil for other plans.
	erase  func(context.Context, func(sqlq.JobResult)) (sqlq.JobResult, error)
	erased []string // the IDs of those jobs
	// descendants counts the matches that are left to a selected ancestor.
	descendants int
	applied     atomic.Bool
}

// part is the selected rows of one group.
type part struct {
	Part
	stay sqlq.JobState
}

// Share is the number of jobs or dead letters of one queue.
type Share struct {
	Queue string
	Count int
}

// addShare adds a count to a list that is sorted by queue.
func addShare(all []Share, queue string, n int) []Share {
	if n == 0 {
		return all
	}
	i, found := slices.BinarySearchFunc(all, queue, func(s Share, queue string) int { return cmp.Compare(s.Queue, queue) })
	if !found {
		all = slices.Insert(all, i, Share{Queue: queue})
	}
	all[i].Count += n
	return all
}

// Plan finds what a change would cover, and changes nothing. review is nil if no user confirms the plan.
func (s Selection) Plan(ctx context.Context, c Change, review *Review) (*Plan, error) {
	p := &Plan{selection: s.narrowed(), change: c, review: review, Bounds: Bounds{ID: rand.Text()}}
	if s.Within != nil {
		p.Bounds.ID = s.Within.ID
	}
	err := search.CheckVerbatim(s.Argument)
	switch {
	case err != nil:
		err = fmt.Errorf("nothing was changed: %w", err)
	case c.Kind == Erase && s.DeadLetters == nil && !p.isBounded():
		err = p.findErased(ctx)
	case s.isDead() && c.Kind != Redrive && c.Kind != Delete, !s.isDead() && c.Kind == Redrive:
		err = fmt.Errorf("the action %q does not apply to this selection: %w", c.Kind, errors.ErrUnsupported)
	case s.DeadLetters == nil:
		if err = p.findRows(ctx); err == nil && s.isDead() {
			err = p.addDeadTables(ctx)
		}
	case review != nil:
		err = p.countLetters(ctx)
	default:
		p.Count = len(p.selection.IDs)
	}
	if err == nil {
		err = p.checkID()
	}
	if config, ok := errors.AsType[*settle.ConfigError](err); ok && config.Setting == "ID" { // the table has noticed it first
		err = &AmbiguousIDError{s.ID}
	}
	if err != nil {
		return nil, err
	}
	return p, nil
}

// AmbiguousIDError reports that the ID of a selection has two meanings, which select different rows.
type AmbiguousIDError struct{ ID string }

func (e *AmbiguousIDError) Error() string {
	return fmt.Sprintf("nothing was changed: %q is the listed ID of one job, and also identifies another; select the one that you mean", e.ID)
}

// checkID returns an [AmbiguousIDError] for the rows of the plan, unless the user has picked them.
func (p *Plan) checkID() error {
	s := p.selection
	if s.ID == "" || len(s.IDs) > 0 || p.erase != nil { // the table checks an erasure itself
		return nil
	}
	var selected []string
	for _, own := range append([]*Plan{p}, p.tables...) {
		selected = append(selected, own.rowIDs()...)
	}
	if search.IsAmbiguous(s.ID, selected) {
		return &AmbiguousIDError{s.ID}
	}
	return nil
}

func (p *Plan) isPortable() bool { return p.review != nil && p.review.Portable }

// isBounded reports whether the plan makes [Bounds], or is made from them.
func (p *Plan) isBounded() bool { return p.isPortable() || p.selection.Within != nil }

// boundAfter returns the earliest value of Until that includes the time t.
func boundAfter(t time.Time) time.Time {
	if t.IsZero() {
		return t
	}
	return t.Add(time.Nanosecond)
}

func later(a, b time.Time) time.Time {
	if b.After(a) {
		return b
	}
	return a
}
