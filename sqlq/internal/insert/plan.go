package insert

import (
	"slices"

	"github.com/settlemq/settle/sqlq/internal/schema"
)

// Table does the I/O of a plan.
type Table interface {
	// Find returns the holder of each row's key, and waits for no lock. The rows have one kind.
	Find(rows []*Row) ([]schema.Holder, error)
	// Reserve locks the holds of Timed rows in order, until the application's transaction ends. It creates an
	// expired hold for a key that has none, and may set HoldID and ByKey. It returns false if the table rejects
	// that, and nothing has changed.
	Reserve(rows []*Row) (bool, error)
}

// Options describe the table and the transaction of a call.
type Options struct {
	Rules schema.SetRules
	// InTx is true in the application's transaction. That one waits for locks, and cannot release them to
	// start again. A transaction of settle's own gives way to others, and is repeated.
	InTx bool
	// Fragile is true if a constraint or trigger may reject a row.
	Fragile bool
}

// Plan assigns the ways of one call's rows. It is not safe for concurrent use.
type Plan struct {
	Options
	// Skipped is the error of a lookup that has failed. The rows that it concerns have the way Single.
	Skipped error

	table    Table
	rows     []*Row
	byKey    map[schema.StoredKey][]*Row
	reserved bool // the transaction has locked all holds
	retries  int  // how often a set has failed
	inOrder  bool // no row is sent after later ones
}

// maxRetries is how many failed sets a call answers with a new lookup.
const maxRetries = 3

// New plans rows, which are in the order of their messages. The plan is valid even after an error,
// which may have aborted the transaction that the table reads in.
func New(table Table, opts Options, rows []*Row) (*Plan, error) {
	p := &Plan{Options: opts, table: table, rows: rows, byKey: make(map[schema.StoredKey][]*Row, len(rows))}
	sets := opts.Rules.Keys && opts.Rules.Rows > 0
	var holds []*Row
	for _, r := range rows {
		r.Shape = Shape{Kind: r.Kind}
		r.Holder = nil
		r.Repeated = false
		if sets && r.Kind == Plain && opts.Rules.KeyIndex == "" {
			r.Way = Unchecked
		}
		if earlier := p.byKey[r.StoredKey]; earlier != nil {
			earlier[len(earlier)-1].Repeated = true
		} else if r.Kind == Timed {
			holds = append(holds, r)
		}
		p.byKey[r.StoredKey] = append(p.byKey[r.StoredKey], r)
	}
	// The messages are inserted in the call's order. If each took its hold only then, two transactions with
	// the same keys in different orders would deadlock.
	reserves := len(holds) > 1 || len(holds) == 1 && holds[0].Reserves && opts.Rules.KeyIndex != ""
	if opts.InTx && opts.Rules.Reserves && reserves {
		slices.SortFunc(holds, Compare)
		var err error
		if p.reserved, err = table.Reserve(holds); err != nil {
			return p, err
		}
	}
	if !sets {
		p.rows = nil
	}
	p.lookUp()
	return p, p.Skipped
}

// lookUp finds the holders of each kind that has enough keys. It leaves out the keys that occur twice,
// because the first message changes what the second finds.
func (p *Plan) lookUp() {
	var byKind [Timed + 1][]*Row
	for _, r := range p.rows {
		if r.Way == Single && !r.NoLookup && len(p.byKey[r.StoredKey]) == 1 && (r.Kind != Timed || p.reserved || !p.InTx) {
			byKind[r.Kind] = append(byKind[r.Kind], r)
		}
	}
	for _, rows := range byKind {
		if len(rows) < schema.MinKeys {
			continue
		}
		holders, err := p.table.Find(rows)
		if err != nil {
			p.Skipped = err
			return
		}
		for i, r := range rows {
			r.Way, r.Holder = p.wayOf(r, holders[i])
		}
	}
}

// wayOf returns the way of a row whose key has the holder h, and the id that this way needs.
func (p *Plan) wayOf(r *Row, h schema.Holder) (Way, any) {
	switch {
	case h.ID != nil && (r.Kind == Plain || r.Kind == Timed):
		return Duplicate, h.ID
	case h.ID != nil && r.Kind == Waiting && p.Fragile:
		// A constraint may reject even the row of a duplicate, and only its own statement finds that out.
		return Single, nil
	case h.ID != nil:
		return Lock, h.ID
	case h.Other != nil && r.Kind == Timed:
		return Renew, h.Other
	case !h.Free:
		return Single, nil
	case p.InTx && p.Rules.KeyIndex != "" && (r.Kind == Timed || r.Kind != Plain && r.Ordered):
		// Another transaction may take the key before the insert. On InnoDB, a set in the application's
		// transaction then skips the row, and the row is sent again after the other rows.
		//
		// That is harmless for a plain key, because the row is then a duplicate. A waiting or replacing row
		// may still be stored, so a later row with its Message.Key would overtake it. For a timed key, the
		// set would skip only the hold, and would still insert the message.
		return Single, nil
	}
	return Free, nil
}

// Again replaces the plan after its transaction has given way to another, which may have taken keys.
func (p *Plan) Again() {
	p.inOrder = true
	p.rows = slices.DeleteFunc(p.rows, func(r *Row) bool { return r.Way == Duplicate })
	p.forget()
	if p.retries <= maxRetries {
		p.lookUp()
	}
}

// Retry replaces the plan after the database has rejected a transaction of settle's own. It returns false
// if no row relied on a lookup, so that the same statements would fail again.
//
// If a holder has changed, the new plan has sets again. Otherwise some row is at fault, and the rows get
// statements of their own to find it.
func (p *Plan) Retry() bool {
	before := make(map[*Row]Row)
	for _, r := range p.rows {
		if r.Way >= Free {
			before[r] = *r
		}
	}
	if len(before) == 0 {
		return false
	}
	p.retries++
	p.Again()
	for r, old := range before {
		if r.Way != old.Way || schema.MapKey(r.Holder) != schema.MapKey(old.Holder) {
			return true
		}
	}
	p.retries = maxRetries + 1
	p.forget()
	return true
}

func (p *Plan) forget() {
	for _, r := range p.rows {
		r.Forget()
	}
}

// Hints returns the parameters :absent and :superseded for the statements of a row; see [schema.Layout.Once].
func (p *Plan) Hints(r *Row) (absent int64, superseded any) {
	switch {
	case p.byKey[r.StoredKey][0].ByKey:
		return schema.ReservedByKey, nil
	case r.Way == Free && p.InTx:
		return 1, nil
	case r.Kind == Plain && r.Repeated:
		return 0, r.Key
	}
	return 0, nil
}

// Arrange divides messages into those to send and the duplicates. of returns a message's row, or nil.
//
// The messages keep their order, with one exception. In the first transaction of settle's own, those with
// waiting holders go last, so that a mix of new and waiting keys needs only two sets. They insert no rows.
func Arrange[M any](p *Plan, msgs []M, of func(*M) *Row) (send, duplicates []M) {
	var last []M
	late := false
	send = make([]M, 0, len(msgs))
	for i := range msgs {
		switch r := of(&msgs[i]); {
		case r != nil && r.Way == Duplicate:
			duplicates = append(duplicates, msgs[i])
		case r != nil && r.Way == Lock && !r.Ordered && !p.InTx && !p.inOrder:
			last = append(last, msgs[i])
		default:
			send = append(send, msgs[i])
			late = len(last) > 0
		}
	}
	for i := range last {
		of(&last[i]).Late = late
	}
	return append(send, last...), duplicates
}
