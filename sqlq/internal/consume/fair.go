package consume

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/outage"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file implements Table.FairBy. A claim in the usual order that gets all the rows it asked for shows a
// backlog. The next few claims then take rows of the same priority from each tenant in turn.
//
// The usual claims alone keep every guarantee of an unfair queue. So a [rotation] may be incomplete or out of
// date, and a queue without a backlog runs no further statement.

const (
	fairTurns     = 3  // the claims that follow each full claim in the usual order
	maxRotations  = 16 // priorities may come and go
	maxStaleDepth = 64
)

var fairTask = outage.Task{Name: "finding the tenants of a fair queue", Effect: "jobs start in their usual order"}

// fairness is the state of a session with Table.FairBy.
type fairness struct {
	field limitKey // its value is unused

	turns atomic.Int32               // the claims that remain before the next usual one
	level atomic.Pointer[segmentKey] // of the last usual claim

	// excluder.turn guards the fields below.
	rotations map[segmentKey]*rotation
	// depth is how many rows are checked for each that is claimed, because other processes take them too. With
	// 0, none is checked.
	depth int

	missed atomic.Bool // a claim has found that one of its rows was gone
}

// newFairness returns nil for a table without FairBy.
func newFairness(l *schema.Layout, source string) (*fairness, error) {
	invalid := func(reason, fix string) (*fairness, error) {
		return nil, schema.ConfigError(source, "FairBy", reason, fix)
	}
	header, byHeader := strings.CutPrefix(l.FairBy, "header:")
	role := schema.RoleHeaders
	switch {
	case l.FairBy == "":
		return nil, nil
	case l.FairBy == "key":
		header = ""
		role = schema.RoleKey
	case l.FairBy == "type":
		header = settle.HeaderType
	case !byHeader || header == "":
		return invalid("it names no field", `use "key", "type" or "header:" followed by a name`)
	}
	switch {
	case l.FIFO:
		return invalid("a FIFO table fixes the order of its claims", "remove FairBy; FIFO already runs one job of each key at a time")
	case !schema.CanExclude(l):
		return invalid("it needs the Lease form with the built-in claim and a RetryAfter column", "use sqlq.Jobs or sqlq.Standard, or give each tenant a queue")
	case !l.Has(role):
		return invalid("the table has no column for that field", "set Table.Key or Table.Headers, and migrate the table")
	}
	return &fairness{field: limitKey{header: header}, rotations: make(map[segmentKey]*rotation)}, nil
}

// takesTurns reports whether the next claim may leave due rows behind. fair may be nil.
func (fair *fairness) takesTurns() bool { return fair != nil && fair.turns.Load() > 0 }

// claimFairly is like claimInOrder, but lets the tenants take turns while there is a backlog.
func (s *claims) claimFairly(ctx context.Context, n int) ([]*row, error) {
	fair := s.fair
	if fair.turns.Add(-1) >= 0 {
		if rows, err := s.claimInTurn(ctx, n); len(rows) > 0 || err != nil {
			return rows, err
		}
	}
	fair.turns.Store(0)
	excluding := s.excluder.active() // a tenant at its limit enters and leaves the set with every job
	rows, err := s.claimInOrder(ctx, n)
	if len(rows) == n {
		fair.level.Store(new(segmentOf(s.layout, slices.MinFunc(rows, byPriority))))
		fair.turns.Store(fairTurns)
	}
	if err == nil && s.excluder.tryTurn() {
		defer s.excluder.endTurn()
		fair.noteClaim(s.layout, rows, excluding || s.excluder.active())
	}
	return rows, err
}

func byPriority(a, b *row) int { return cmp.Compare(a.priority, b.priority) }

// noteClaim counts the rows of a usual claim as their tenants' turn. After an empty claim, nothing waits
// unless it is excluded.
func (fair *fairness) noteClaim(l *schema.Layout, rows []*row, excluding bool) {
	if len(rows) == 0 && !excluding {
		clear(fair.rotations)
	}
	for _, r := range rows {
		if rot := fair.rotations[segmentOf(l, r)]; rot != nil {
			rot.served(fair.field.of(&r.Delivery), position{r.due, r.id})
		}
	}
}

// claimInTurn claims up to n rows of the next tenants. It returns none if a usual claim should follow.
func (s *claims) claimInTurn(ctx context.Context, n int) ([]*row, error) {
	listed, err := s.variants.Load().listed()
	var ids []any
	if err == nil {
		ids, err = s.nextInTurn(ctx, n)
	}
	if err == nil || s.queue.DB.Answered(err) { // the usual claim reports an outage
		s.checks.fair.Record(ctx, s.reg.Logger, fairTask, err)
	}
	if len(ids) == 0 {
		return nil, nil
	}
	rows, err := s.claimListed(ctx, n, listed, ids)
	if len(rows) < len(ids) {
		s.fair.missed.Store(true)
	}
	return rows, err
}

// nextInTurn returns the ids of up to n rows, taken from each of the next tenants in turn.
func (s *claims) nextInTurn(ctx context.Context, n int) ([]any, error) {
	if err := s.excluder.awaitTurn(ctx); err != nil {
		return nil, err
	}
	defer s.excluder.endTurn()
	fair := s.fair
	rot := fair.rotationOf(*fair.level.Load())
	f := &search{s: s, by: s.variants.Load(), want: n, aside: s.aside()}
	if err := rot.survey(ctx, f); err != nil {
		return nil, err
	}
	tenants := rot.next(n, s.excluder.set.Load())
	if len(tenants) == 0 {
		return nil, nil
	}
	if err := s.dropClaimed(ctx, rot, tenants, n); err != nil {
		return nil, err
	}
	rot.take(f, tenants)
	return f.ids, nil
}

func (fair *fairness) rotationOf(key segmentKey) *rotation {
	if fair.rotations[key] == nil {
		if len(fair.rotations) >= maxRotations {
			clear(fair.rotations)
		}
		fair.rotations[key] = newRotation(key, fair.field)
	}
	return fair.rotations[key]
}

// dropClaimed forgets those of the tenants' first rows that other processes have claimed. It checks more rows
// after each claim that missed one, and fewer after each check that found none.
func (s *claims) dropClaimed(ctx context.Context, rot *rotation, tenants []*tenant, n int) error {
	fair := s.fair
	if fair.missed.Swap(false) {
		fair.depth = min(max(2*fair.depth, 2), maxStaleDepth)
	}
	each := fair.depth * ((n + len(tenants) - 1) / len(tenants))
	var ids []any
	for _, t := range tenants {
		for _, p := range t.first(each) {
			ids = append(ids, p.id)
		}
	}
	if len(ids) == 0 {
		return nil
	}
	in, err := s.these(ids)
	if err != nil {
		return err
	}
	claimable, err := s.peek(ctx, in, len(ids), false)
	if err != nil {
		return err
	}
	if len(claimable) == len(ids) {
		fair.depth /= 2
	}
	keep := make(map[any]bool, len(claimable))
	for _, id := range claimable {
		keep[schema.MapKey(id)] = true
	}
	for _, t := range tenants {
		rot.keepOnly(t, each, keep)
	}
	return nil
}
