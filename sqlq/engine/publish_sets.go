package engine

import (
	"slices"

	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/insert"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file inserts consecutive rows of the same shape with one set statement. If the database
// rejects a set, its rows are inserted one by one, so that each gets its own result.

// shape is what the rows of one set statement have in common.
type shape struct {
	withID, expires bool
	ids             bool // the database must report the ids
	replies         bool // the ids come from the server's reply
	keyed, pins     bool
	probes          bool
	insert.Shape    // of the keys
}

// shapeOf returns the shape of a row, and false if the row needs a statement of its own.
func (in *inserts) shapeOf(o *outgoing) (shape, bool) {
	s := shape{withID: o.ID != nil, expires: o.Expires != nil, keyed: o.Unique != nil, pins: o.pins == 1, probes: o.probes}
	s.ids = o.receipt != nil && (s.keyed || !s.withID)
	switch {
	case o.single, in.rules.Rows == 0:
		return s, false
	case o.Key == nil && in.columns[schema.RoleKey].NotNull: // MySQL may store a zero instead of rejecting the set
		return s, false
	case s.keyed:
		// A set for keys reads the ids by key. The message of a timed key does not store the key.
		s.Shape = o.key.Shape
		return s, s.Way != insert.Single && (!s.ids || in.rules.IDs || s.Way != insert.Unchecked && s.Kind != insert.Timed)
	}
	return s, !s.ids || in.rules.IDs
}

// size returns roughly how many bytes the row adds to a statement.
func (o *outgoing) size() int {
	size := schema.RowOverhead + len(o.Group) + schema.SizeOf(o.ID, o.Key, o.Headers, o.Payload, o.Batch)
	if o.Unique != nil {
		size += len(o.Unique.Key) + schema.SizeOf(o.Unique.Headers)
	}
	return size
}

// nextSet returns how many of the first rows go into one statement. It is at least 1.
func (in *inserts) nextSet(rows []outgoing) int {
	first, ok := in.shapeOf(&rows[0])
	if !ok || len(rows) == 1 {
		return 1
	}
	var sameSet func(*insert.Row) bool
	if first.keyed {
		sameSet = insert.SameSet(rows[0].key)
	}
	return in.rules.SetLen(len(rows), func(i int) (int, bool) {
		s, ok := in.shapeOf(&rows[i])
		return rows[i].size(), ok && s == first && (!s.keyed || sameSet(rows[i].key))
	})
}

// setInsert is the compiled set statement of one shape.
type setInsert struct {
	*schema.Set
	getters []func(*schema.Values) any
	holds   int  // how many of the first parameters are those of the holds
	spaced  bool // the rows' due times are a microsecond apart
}

// setFor returns the statement for a shape, and compiles it on first use.
func (in *inserts) setFor(s shape) *setInsert {
	if known, ok := in.sets.Load(s); ok {
		return known.(*setInsert)
	}
	l := in.layout
	form := s.Form(in.rules, l, s.withID, s.probes)
	form.Keyed = s.keyed
	form.IDs = s.ids
	if s.pins {
		form.Pin = in.guards.Pin
	}
	row := newInsertion(l, s.withID, s.expires || s.keyed)
	set := &setInsert{}
	d := schema.DialectOf(l)
	switch {
	case s.Way == insert.Lock:
		holders := in.waiting.holders[index(s.Kind == insert.Replacing)]
		holders.NoWait = s.Late
		set.Set = d.(schema.HolderFinder).CompileHolderSet(l, holders)
	case s.Kind == insert.Timed:
		holds := in.holdSet(s, form)
		set.holds = len(holds.Names)
		set.Set = schema.JoinSets(holds, d.CompileSet(l, row, schema.SetForm{Guard: form.Guard, IDs: s.ids && !s.withID}))
	case s.keyed:
		set.Set = d.CompileSet(l, row.WithKey(l), form)
	case s.replies:
		set.Set = d.(schema.ReplyInserter).CompileReplySet(l, row)
	default:
		set.Set = d.CompileSet(l, row, form)
	}
	set.getters = set.Getters()
	set.spaced = (spacesRows(l) || s.Way == insert.Lock) && !slices.Contains(set.Names, "now") // :now is each row's own
	in.sets.Store(s, set)
	return set
}

// holdSet returns the statement that takes the holds of a set with timed keys. It fails unless it takes all.
func (in *inserts) holdSet(s shape, form schema.SetForm) *schema.Set {
	l := in.layout
	d := schema.DialectOf(l)
	var set *schema.Set
	if s.Way == insert.Renew {
		set = d.(schema.HolderFinder).CompileHolderSet(l, l.RenewForm(in.holdRow(), form.Guard, s.probes))
	} else {
		form.IDs, form.Strict = false, true
		set = d.CompileSet(l, in.holdRow(), form)
	}
	names := slices.Clone(set.Names)
	for i, name := range names {
		if name == "group" {
			names[i] = "hold_group"
		}
	}
	return &schema.Set{Names: names, Steps: func(rows schema.SetRows) []Step {
		rows.Report = func(int, int, any) {} // the insert of the messages has the same guard, and reports it
		return set.Steps(rows)
	}}
}

// setSteps adds the steps that insert rows of one shape on ex.
func (in *inserts) setSteps(steps []Step, rows []outgoing, ex Execer) []Step {
	s, _ := in.shapeOf(&rows[0])
	s.replies = s.ids && !s.keyed && in.readsReplies(ex)
	s.Late = s.Late || s.Way == insert.Lock && in.guards.Lock != "" && database.IsImpatient(ex)
	set := in.setFor(s)
	for i := range rows {
		rows[i].found = schema.OnceDone
		rows[i].rowID = nil
	}
	var byKey []*outgoing // the holds are taken in the order of their keys, and the messages keep theirs
	for i := 0; set.holds > 0 && i < len(rows); i++ {
		byKey = append(byKey, &rows[i])
	}
	slices.SortFunc(byKey, func(a, b *outgoing) int { return insert.Compare(a.key, b.key) })
	return append(steps, set.Steps(schema.SetRows{
		Len: len(rows),
		Value: func(row, param int) any {
			o := &rows[row]
			if param < set.holds {
				o = byKey[row]
			}
			switch name := set.Names[param]; {
			case set.spaced && name == "delay":
				return o.Delay + int64(row)
			case (s.Way == insert.Lock || s.Way == insert.Renew) && name == "hold_id":
				return o.key.Holder
			}
			return set.getters[param](&o.Values)
		},
		Report: func(row, result int, id any) {
			if result == schema.SetMissed {
				id = nil // it is that of another message
			}
			rows[row].found = result
			rows[row].rowID = id
		},
	})...)
}

// separate gives each row a statement of its own from now on.
func separate(rows []outgoing) {
	for i := range rows {
		rows[i].single = true
	}
}
