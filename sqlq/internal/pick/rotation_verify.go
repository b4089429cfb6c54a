package pick

import (
	"context"
	"time"

	"github.com/settlemq/settle/sqlq/internal/schema"
)

// verifier reads a rotation's next rows again before a search chooses them. Other processes may have claimed
// them, their tenant may have cancelled them, or a limit on another field may exclude them.
//
// The rotation's depth adapts, so that one query usually suffices. It grows with each further query of a
// search, and shrinks when most rows were claimable. At 0, as in a lone process, only the start of
// each turn is verified.
type verifier struct {
	*rotation
	search    *search
	began     time.Time
	claimable map[any]bool // by schema.MapKey

	queries, removed int
}

const (
	maxVerified  = 4096 // rows per query
	maxKeptDepth = 256
)

// newVerifier returns the verifier of one search. The caller must call end.
func (r *rotation) newVerifier(s *search, required bool) *verifier {
	if required {
		r.depth = max(r.depth, 2)
	}
	return &verifier{rotation: r, search: s, began: s.now(), claimable: make(map[any]bool)}
}

// trusts reports whether a tenant's row may be chosen without a further query.
func (v *verifier) trusts(t *tenant, p Position) bool {
	return v.depth == 0 && t.served > 0 || v.claimable[schema.MapKey(p.ID)]
}

func (v *verifier) end() {
	if v.queries == 1 && 4*v.removed < v.depth*v.search.want {
		v.depth /= 2
	}
	v.depth = min(v.depth, maxKeptDepth)
}

// prefix is the first n rows of a group.
type prefix struct {
	tenant *tenant
	group  *group
	n      int
}

// verify reads the rows of the next turns. It forgets those that are gone, and regroups the excluded ones.
func (v *verifier) verify(ctx context.Context) error {
	s := v.search
	v.depth = max(v.depth, 1)
	if v.queries > 0 {
		v.depth = min(4*v.depth, maxVerified)
	}
	v.queries++
	prefixes, ids := v.upcoming()
	found := make(map[any]Row, len(ids))
	err := s.reader.Read(ctx, Page{Segment: v.Segment, Columns: s.set.columns(), IDs: ids}, func(row Row) bool {
		found[schema.MapKey(row.ID)] = row
		return true
	})
	if err != nil {
		return err
	}
	for _, p := range prefixes {
		v.apply(p, found)
	}
	return nil
}

// upcoming returns depth times the rows that the search would take of each tenant. If a tenant has fewer,
// it covers more tenants.
func (v *verifier) upcoming() (prefixes []prefix, ids []any) {
	s := v.search
	total := min(v.depth*s.want, maxVerified)
	for t := range v.inTurn(s.set) {
		each := min(max(v.depth*(v.turnOf(t.weight)-t.served), 1+(total*t.weight-1)/v.totalWeight), total)
		for _, g := range t.groups {
			if s.set.has(g.limited) {
				continue
			}
			n := min(max(1, each/len(t.groups)), len(g.rows))
			prefixes = append(prefixes, prefix{t, g, n})
			for _, p := range g.rows[:n] {
				ids = append(ids, p.ID)
			}
		}
		if len(ids) >= total {
			break
		}
	}
	return prefixes, ids
}

// apply keeps the rows of a prefix that were found and are not excluded.
func (v *verifier) apply(p prefix, found map[any]Row) {
	var kept []Position
	for _, at := range p.group.rows[:p.n] {
		row, ok := found[schema.MapKey(at.ID)]
		if !ok || row.Due != at.Due { // a scan finds its new position
			continue
		}
		if limited, excluded := v.search.set.match(row.value); excluded {
			v.insert(p.tenant, limited, at)
			continue
		}
		kept = append(kept, at)
		v.claimable[schema.MapKey(at.ID)] = true
	}
	removed := p.n - len(kept)
	copy(p.group.rows[removed:], kept)
	v.drop(p.tenant, p.group, removed)
	v.removed += removed
}
