package pick

import (
	"container/list"
	"slices"
	"sync/atomic"
)

// tenant is a value of the fair field that has waiting rows.
type tenant struct {
	name   string
	groups []*group // none is empty
	rows   int

	line   *list.List // the rotation's newcomers or regulars
	place  *list.Element
	served int // rows in its current turn

	weight int          // 1 in a queue without weights
	spent  float64      // the cost of its starts; see weights.go
	losses atomic.Int64 // consecutive chosen rows that claims did not get; a claim resets it outside a search
}

// group lists rows of a tenant in claim order. A row starts in the group of the zero value. If it turns
// out to be excluded, it moves to the group of the excluded value, so that later turns skip it at no cost.
type group struct {
	limited value
	rows    []Position
}

// find returns the index at which p is or belongs.
func (g *group) find(p Position) (at int, known bool) {
	if n := len(g.rows); n == 0 || g.rows[n-1].Before(p) {
		return n, false
	}
	return slices.BinarySearchFunc(g.rows, p, Position.compare)
}

func (t *tenant) has(p Position) bool {
	return slices.ContainsFunc(t.groups, func(g *group) bool {
		_, known := g.find(p)
		return known
	})
}

// groupOf returns the group of a value. The caller must add a row to it.
func (t *tenant) groupOf(limited value) *group {
	for _, g := range t.groups {
		if g.limited == limited {
			return g
		}
	}
	g := &group{limited: limited}
	t.groups = append(t.groups, g)
	return g
}

// oldest returns the group with the oldest row that is not known to be excluded, or nil.
func (t *tenant) oldest(set *exclusions) (oldest *group) {
	for _, g := range t.groups {
		if !set.has(g.limited) && (oldest == nil || g.rows[0].Before(oldest.rows[0])) {
			oldest = g
		}
	}
	return oldest
}

// moveTo puts the tenant at the end of a line.
func (t *tenant) moveTo(line *list.List) {
	if t.line != nil {
		t.line.Remove(t.place)
	}
	t.line = line
	t.place = line.PushBack(t)
	t.served = 0
}
