package mysql

import (
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file locks the holds of a call in the order of their keys.
//
// That order alone would not prevent deadlocks, because InnoDB also locks the gaps next to a row, and another
// transaction may have to insert there. So a gap that would be locked out of order is first enclosed by rows of
// the transaction's own. These dividers are expired holds with keys that no message has. There are two such gaps:
//
//   - An INSERT that waits for a key locks the gap before it. Before the first hold of a queue, that is where the
//     other transaction is about to insert its messages.
//   - If the key is then taken, MySQL at REPEATABLE READ locks the gap where the row's id would have been. For a
//     new id, that is the end of the table, where everyone inserts.

// ReserveSteps implements schema.HolderFinder. An existing hold is inserted with its own id. The INSERT then
// meets the primary key, which locks that row alone. The other holds get ids between those of two dividers.
func (d dialect) ReserveSteps(l *schema.Layout, hold *schema.Insertion, holds []schema.Reservation) []driver.Step {
	id := l.Column(schema.RoleID)
	hold = &schema.Insertion{Into: hold.Into, Columns: slices.Clone(hold.Columns), Values: slices.Clone(hold.Values)}
	switch {
	case id.AutoIncrement:
		hold.Add(l.Q(schema.RoleID), "COALESCE(:hold_id, NULLIF(LAST_INSERT_ID(), 0) + :offset * @@auto_increment_increment)")
	case id.Default && id.Kind != schema.KindInteger:
		hold.Add(l.Q(schema.RoleID), l.In(schema.RoleID, ":hold_id"))
	}
	set := d.CompileSet(l, hold, schema.SetForm{})
	insert := func(first string, rows ...schema.Reservation) []driver.Step {
		return withOnKey(set, l, first).Steps(schema.ReservationRows(set.Names, rows))
	}
	r := newIDRange(id)
	if !slices.ContainsFunc(holds, func(h schema.Reservation) bool { return !h.Exists }) || l.Misfit(schema.RoleUnique, r.key(0)) != nil {
		return insert("", holds...)
	}

	lower := r.divider(holds[0].Group)
	var rows []schema.Reservation
	for i := range holds {
		h := &holds[i]
		if h.Group != lower.Group && h.Group != holds[i-1].Group {
			rows = append(rows, r.divider(h.Group))
		}
		if !h.Exists {
			r.assign(h)
		}
		rows = append(rows, *h)
	}
	upper := r.divider(lower.Group)
	if !id.AutoIncrement {
		return insert("", append([]schema.Reservation{lower, upper}, rows...)...)
	}

	// InnoDB sets aside an id for each row of an INSERT whose first row needs one, and never gives out the unused
	// ones. The other rows here only meet the id of an earlier divider, so their ids are left for the holds. If a
	// trigger chooses the ids instead, LAST_INSERT_ID stays 0, and all these rows become dividers.
	earlier := schema.Reservation{Group: lower.Group, Key: r.key(r.used)}
	lower.Offset = nil
	claim := []schema.Reservation{lower}
	for n := 1; n < r.used; n++ {
		claim = append(claim, schema.Reservation{Group: lower.Group, Key: r.key(r.used + n), Offset: int64(0)})
	}
	return slices.Concat(insert("DO LAST_INSERT_ID(0);\n", earlier), insert("", claim...), insert("", append([]schema.Reservation{upper}, rows...)...))
}

// idRange gives out ascending ids between which no other transaction inserts.
type idRange struct {
	id     func(n int) any
	prefix string // of the dividers' keys
	used   int
}

func newIDRange(id schema.Column) *idRange {
	// The keys of later dividers sort earlier, so that their inserts avoid the gaps that are already locked.
	return &idRange{id: id.AdjacentIDs(), prefix: fmt.Sprintf(" !%x%s", math.MaxInt64-time.Now().UnixMicro(), schema.NewID()[24:])}
}

// assign gives a row the next id.
func (r *idRange) assign(row *schema.Reservation) {
	row.ID = r.id(r.used)
	row.Offset = int64(r.used)
	r.used++
}

func (r *idRange) key(n int) string { return fmt.Sprintf("%s%04x", r.prefix, n) }

// divider returns a divider whose key is the first of its group.
func (r *idRange) divider(group string) schema.Reservation {
	row := schema.Reservation{Group: group, Key: r.key(r.used)}
	r.assign(&row)
	return row
}
