package pick

import (
	"cmp"
	"context"
	"iter"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// Reader reads the claimable rows of one queue, without locking them.
type Reader interface {
	// Segments yields the segments that may have rows, in claim order.
	Segments(context.Context) iter.Seq2[Segment, error]
	// Read returns the rows of a page, until visit returns false.
	Read(ctx context.Context, page Page, visit func(Row) bool) error
	// Withheld returns the ids of rows that look claimable, but that this process must not take.
	Withheld() []any
}

// Segment is a range of the claim index that new rows join at its end.
type Segment struct {
	Priority              int64
	NullPriority, NullDue bool
}

// Page selects up to Limit rows of a segment in claim order, or those among IDs in any order.
type Page struct {
	Segment
	Columns
	From  Position // inclusive; the zero value is the start
	Limit int
	IDs   []any
}

// Columns says which fields of a [Row] are needed.
type Columns struct{ Key, Headers bool }

// Row is a claimable row.
type Row struct {
	Position
	Key     string
	Headers []byte // as stored
}

// Job is a claimed row. Its Delivery must be as it was claimed.
type Job struct {
	Segment
	Position
	Delivery *settle.Delivery
}

// Position is a position in claim order within one priority.
type Position struct {
	Due int64
	ID  any
}

// Before reports whether p is claimed before q. The database may order text ids differently.
func (p Position) Before(q Position) bool { return p.compare(q) < 0 }

func (p Position) compare(q Position) int {
	return cmp.Or(cmp.Compare(p.Due, q.Due), schema.CompareIDs(p.ID, q.ID))
}

func (p Position) is(q Position) bool {
	return p.Due == q.Due && schema.MapKey(p.ID) == schema.MapKey(q.ID)
}
