package pick

import (
	"container/list"
	"context"
	"iter"
	"slices"
	"time"
)

// rotation lists the waiting rows of one segment by tenant, and decides whose turn is next.
//
// Newcomers go first, in order of arrival. They are the tenants with few rows that have had no turn. The
// regulars follow in round-robin order. Only a claimable row uses up a turn, so processes need not know
// which tenants the others have served. With weights, weights.go orders the regulars.
type rotation struct {
	scanner
	field      Field
	nextSurvey time.Time

	tenants             map[string]*tenant
	newcomers, regulars list.List // of *tenant
	rows, totalWeight   int
	streak              int // the rows of newcomers since the last row of a regular

	// depth is how many rows are verified for each that is chosen; see [verifier].
	depth int

	// A turn has up to turnLength rows; see [rotation.measureRate].
	turnLength, taken int
	takenSince        time.Time

	*weighting // nil without weights
	ledger
}

// The usual claims also find the rows before the frontier, so full sweeps can be rare. Slow transactions have
// their own sweep, because during an import its range is too large to read often.
var fairPace = pace{page: maxPage, slice: maxSlice, fullEvery: 5 * time.Second, recents: []sweepPace{
	{lateCommit: time.Second, pause: scanEvery, share: 10},
	{lateCommit: 5 * time.Second, pause: time.Second, share: 4},
}}

const (
	// These limits bound the memory to about 100 MB.
	maxTenants  = 10_000
	maxRotating = 2_000_000

	maxStreak = 32 // then a regular goes first, so that a stream of newcomers starves no backlog

	turnTime      = 50 * time.Millisecond
	maxTurnLength = 64
)

func newRotation(in Segment, field Field, now time.Time) *rotation {
	return &rotation{scanner: newScanner(in, fairPace, now), field: field, tenants: make(map[string]*tenant), turnLength: 1, takenSince: now}
}

// choose fills the search with rows of each tenant in turn. It chooses none if a usual claim serves as
// well. missed says that an earlier choice was outdated.
func (r *rotation) choose(ctx context.Context, s *search, missed bool) error {
	mixed := s.set.hasOtherThan(r.field) // any tenant may have excluded rows
	if len(r.tenants) < 2 && !mixed {
		return nil
	}
	defer r.measureRate(s)
	v := r.newVerifier(s, missed || mixed)
	defer v.end()
	for !s.full() {
		t := r.next(s.set)
		if t == nil {
			break
		}
		g := t.oldest(s.set)
		if v.trusts(t, g.rows[0]) {
			r.take(s, t, g)
			continue
		}
		if v.queries > 1 && s.since(v.began) >= maxSlice {
			break
		}
		if err := v.verify(ctx); err != nil {
			return err
		}
	}
	return nil
}

// take moves the first row of a group to the search.
func (r *rotation) take(s *search, t *tenant, g *group) {
	s.add(g.rows[0].ID)
	r.streak++
	if t.line == &r.regulars {
		r.streak = 0
	}
	if r.weighting != nil {
		s.charged = append(s.charged, t)
	}
	r.charge(t, s.set)
	r.drop(t, g, 1)
}

// scan reads the rows that have appeared. The survey takes at most half of the time.
func (r *rotation) scan(ctx context.Context, s *search) error {
	page := func(at *bound) (bool, error) {
		return r.read(ctx, s, r.field.columns(), at, r.page, func(row Row) bool {
			added := r.add(row.value(r.field).text, value{}, row.Position)
			return added || at != &r.frontier // without capacity, the survey stops, but a sweep skips the row
		})
	}
	if !s.now().Before(r.nextSurvey) {
		err := r.survey(s, r.hasCapacity, page)
		r.nextSurvey = s.now().Add(scanEvery)
		if err != nil {
			return err
		}
	}
	return r.revisit(s, page)
}

func (r *rotation) hasCapacity() bool { return len(r.tenants) < maxTenants && r.rows < maxRotating }

// add records a waiting row in a tenant's group. It returns false if the rotation has no capacity.
func (r *rotation) add(name string, limited value, p Position) bool {
	if !r.hasCapacity() {
		return false
	}
	t := r.tenants[name]
	if t == nil {
		t = &tenant{name: name, weight: r.weightOf(name)}
		t.moveTo(&r.newcomers)
		r.tenants[name] = t
		r.totalWeight += t.weight
		if r.weighting != nil {
			r.admit(t)
		}
	}
	if !t.has(p) {
		r.insert(t, limited, p)
	}
	if t.line == &r.newcomers && t.rows > smallBacklog { // its first turn follows those of the newcomers
		t.moveTo(&r.regulars)
		r.regulars.MoveToFront(t.place)
	}
	return true
}

func (r *rotation) insert(t *tenant, limited value, p Position) {
	g := t.groupOf(limited)
	at, _ := g.find(p)
	g.rows = slices.Insert(g.rows, at, p)
	t.rows++
	r.rows++
}

// drop forgets the first n rows of a group, and its tenant if that has no others.
func (r *rotation) drop(t *tenant, g *group, n int) {
	clear(g.rows[:n])
	g.rows = g.rows[n:]
	t.rows -= n
	r.rows -= n
	if len(g.rows) == 0 {
		t.groups = slices.DeleteFunc(t.groups, func(other *group) bool { return other == g })
	}
	if t.rows == 0 {
		t.line.Remove(t.place)
		delete(r.tenants, t.name)
		r.totalWeight -= t.weight
		if r.weighting != nil {
			r.dismiss(t)
		}
	}
}

// inTurn yields the tenants that have rows which may run, in the order of their turns.
func (r *rotation) inTurn(set *exclusions) iter.Seq[*tenant] {
	return func(yield func(*tenant) bool) {
		lines := []*list.List{&r.newcomers, &r.regulars}
		if r.streak >= maxStreak {
			slices.Reverse(lines)
		}
		for _, line := range lines {
			for e := line.Front(); e != nil; e = e.Next() {
				t := e.Value.(*tenant)
				if r.mayRun(t, set) && !yield(t) {
					return
				}
			}
		}
	}
}

func (r *rotation) mayRun(t *tenant, set *exclusions) bool {
	return !set.has(value{r.field, t.name}) && t.oldest(set) != nil
}

func (r *rotation) next(set *exclusions) *tenant {
	for t := range r.inTurn(set) {
		return t
	}
	return nil
}

// charge counts one row toward a tenant's turn. A regular's last few rows share one turn, so that they do
// not wait for a round each.
func (r *rotation) charge(t *tenant, set *exclusions) {
	r.taken++
	if r.weighting != nil {
		r.spend(t, set)
		return
	}
	finishing := t.line == &r.regulars && t.served+t.rows <= smallBacklog
	t.served++
	if t.served >= r.turnLength && !finishing {
		t.moveTo(&r.regulars)
	}
}

// served records that a usual claim has taken the row at p. The tenant's earlier rows are then gone too,
// unless the claim has skipped some of them.
func (r *rotation) served(name string, p Position, excluded *exclusions) {
	t := r.tenants[name]
	if t == nil {
		// The claims that discover a backlog precede its first survey, and may fill all workers with one tenant.
		if r.weighting != nil && r.nextSurvey.IsZero() {
			r.absent[name] += 1 / float64(r.weightOf(name))
			r.evenAt = max(r.evenAt, r.absent[name])
		}
		return
	}
	r.charge(t, excluded)
	r.evenAt = t.spent
	if excluded.hasOtherThan(r.field) {
		return
	}
	for _, g := range slices.Clone(t.groups) {
		at, known := g.find(p)
		if known {
			at++
		}
		r.drop(t, g, at)
	}
}

// measureRate lets a turn have the rows that the process claims in turnTime. A tenant's next rows often
// share a page of the table, so longer turns write fewer pages. While a limit is reached, a turn has one
// row, because the further rows would probably be deferred.
func (r *rotation) measureRate(s *search) {
	elapsed := s.since(r.takenSince)
	switch {
	case s.set != nil:
		r.turnLength = 1
	case elapsed < time.Second:
		return
	default:
		r.turnLength = min(max(1, int(time.Duration(r.taken)*turnTime/elapsed)), maxTurnLength)
	}
	r.taken = 0
	r.takenSince = s.now()
}
