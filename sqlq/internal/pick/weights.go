package pick

import (
	"maps"
	"slices"
)

// This file orders the turns of a queue with weights. Each start costs its tenant 1/weight, whichever claim has
// taken the row, and the regular that has spent the least goes next. Every process keeps these shares among its
// own starts, so they also hold for the sum of all processes.

// weighting holds the settings of a queue with weights. It is immutable.
type weighting struct {
	weights  map[string]int
	heaviest int
	maxLead  int // the most rows that a tenant must make up for
}

// exactTenants is the number of busy tenants up to which the usual claims cannot exceed the share of the oldest.
const exactTenants = 10

// Weigh gives each tenant a share of the starts in proportion to its positive weight. A tenant that is not listed
// has the weight 1. Call it before any other method.
func (f *Fair) Weigh(weights map[string]int) {
	if len(weights) > 0 {
		f.weighting = &weighting{maps.Clone(weights), slices.Max(slices.Collect(maps.Values(weights))), 2*f.workers*f.batch + maxTurnLength}
	}
}

// weightOf returns the weight of a tenant. w may be nil.
func (w *weighting) weightOf(name string) int {
	if w == nil {
		return 1
	}
	return max(w.weights[name], 1)
}

// ledger is what the rotation of a queue with weights knows in addition to [tenant.spent].
type ledger struct {
	level  float64            // what the regular whose turn it is has spent; it never falls
	evenAt float64            // the level at which the last usual claim is made up for
	absent map[string]float64 // what tenants without waiting rows have spent
}

// turnOf returns the most rows in one turn. Only the heaviest tenants get full turns, so that the shares also hold
// over short periods.
func (r *rotation) turnOf(weight int) int {
	if r.weighting == nil {
		return r.turnLength
	}
	return max(1, r.turnLength*weight/r.heaviest)
}

// admit starts the account of a new tenant. It has saved nothing while it was idle. If it has had more than its
// share, it is no newcomer, because a steady stream of single jobs would otherwise ignore the weights.
func (r *rotation) admit(t *tenant) {
	t.spent = max(r.absent[t.name], r.level)
	delete(r.absent, t.name)
	if t.spent > r.level {
		r.requeue(t)
	}
}

// dismiss remembers a tenant that has no more rows. Its next job waits for one round at most.
func (r *rotation) dismiss(t *tenant) {
	if len(r.absent) >= maxTenants {
		clear(r.absent)
	}
	r.absent[t.name] = min(t.spent, r.level+t.cost(r.turnOf(t.weight)))
}

// spend is [rotation.charge] for a queue with weights.
func (r *rotation) spend(t *tenant, set *exclusions) {
	// A tenant at its limit keeps up with the level, so that it saves no turns for later.
	for e := r.regulars.Front(); e != nil; e = e.Next() {
		first := e.Value.(*tenant)
		if r.mayRun(first, set) {
			r.level = max(r.level, first.spent)
			break
		}
		first.spent = max(first.spent, r.level)
	}
	t.spent = min(t.spent+t.cost(1), r.level+t.cost(r.maxLead))
	t.served++
	if t.served >= r.turnOf(t.weight) {
		r.requeue(t)
	}
}

// charges names the tenant of each row that a rotation has chosen for one claim.
type charges struct {
	rotation *rotation
	tenants  []*tenant
}

// reportLost leaves the charges for the rows that a claim did not get to the next search.
func (f *Fair) reportLost(c charges, claimed []Job) {
	for _, j := range claimed {
		name := j.value(f.field).text
		if i := slices.IndexFunc(c.tenants, func(t *tenant) bool { return t.name == name }); i >= 0 {
			c.tenants[i].losses.Store(0)
			c.tenants = slices.Delete(c.tenants, i, i+1)
		}
	}
	if len(c.tenants) > 0 {
		f.lost.put(c)
	}
}

// refund undoes the charges for lost rows, because processes collide more often on the rows of some tenants than on
// those of others. A tenant that keeps losing gets no refund: if a transaction has locked its whole backlog, it
// would otherwise keep the turn.
func (f *Fair) refund(lost charges) {
	r := lost.rotation
	for _, t := range lost.tenants {
		if r.tenants[t.name] == t && t.losses.Add(1) <= int64(r.maxLead) {
			t.spent -= t.cost(1)
			r.requeue(t)
			f.rows = max(f.rows-1, 0)
		}
	}
}

// requeue ends a tenant's turn, and puts it behind the regulars that have spent no more.
func (r *rotation) requeue(t *tenant) {
	t.moveTo(&r.regulars)
	before := t.place
	for e := before.Prev(); e != nil && e.Value.(*tenant).spent > t.spent; e = e.Prev() {
		before = e
	}
	r.regulars.MoveBefore(t.place, before)
}

// postponesUsual reports whether the other tenants are still catching up with the last usual claim, which has served
// the oldest backlog out of turn.
func (f *Fair) postponesUsual(r *rotation, last *usualClaim) bool {
	if f.weighting == nil || r.level >= r.evenAt {
		return false
	}
	// Many tenants would not catch up in time anyway, so a large claim must not prolong the wait for them.
	rows := max(r.turnOf(1), f.batch)
	if r.regulars.Len() <= exactTenants {
		rows = max(rows, len(last.rows))
	}
	return f.rows < exactTenants*r.heaviest*rows
}

func (t *tenant) cost(rows int) float64 { return float64(rows) / float64(t.weight) }
