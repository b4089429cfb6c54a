package engine

import (
	"slices"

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
	held, replaces  bool // the keys have holders that wait, and the rows replace them
}

// shapeOf returns the shape of a row, and false if the row needs a statement of its own.
func (in *inserts) shapeOf(o *outgoing) (shape, bool) {
	s := shape{withID: o.ID != nil, expires: o.Expires != nil, keyed: o.Unique != nil, pins: o.pins == 1, probes: o.probes}
	s.ids = o.receipt != nil && (s.keyed || !s.withID)
	switch {
	case o.single, in.rules.Rows == 0, s.ids && !in.rules.IDs:
		return s, false
	case o.Key == nil && in.columns[schema.RoleKey].NotNull: // MySQL may store a zero instead of rejecting the set
		return s, false
	case s.keyed:
		s.held = o.looked && o.Unique.ID != nil
		s.replaces = s.held && o.Unique.Replace
		return s, in.rules.Keys && o.Unique.HoldFor == 0 && (o.looked || !in.needsHolder(o))
	}
	return s, true
}

// size returns roughly how many bytes the row adds to a statement.
func (o *outgoing) size() int {
	size := schema.RowOverhead + len(o.Group) + schema.SizeOf(o.ID, o.Key, o.Headers, o.Payload, o.Batch)
	if o.Unique != nil {
		size += len(o.Unique.Key)
	}
	return size
}

// nextSet returns how many of the first rows go into one statement. It is at least 1.
func (in *inserts) nextSet(rows []outgoing) int {
	first, ok := in.shapeOf(&rows[0])
	if !ok || len(rows) == 1 {
		return 1
	}
	rows = rows[:min(len(rows), in.rules.Rows)]
	var keys map[[2]string]bool
	if first.keyed {
		keys = make(map[[2]string]bool, min(len(rows), 128))
	}
	size := 0
	for i := range rows {
		o := &rows[i]
		size += o.size()
		if s, ok := in.shapeOf(o); !ok || s != first || size > in.rules.Bytes {
			return max(i, 1)
		}
		if first.keyed { // a repeated key starts a new statement, which sees the row that has the key
			key := [2]string{o.Group, o.Unique.Key}
			if keys[key] {
				return i
			}
			keys[key] = true
		}
	}
	return len(rows)
}

// setInsert is the compiled set statement of one shape.
type setInsert struct {
	*schema.Set
	getters []func(*schema.Values) any
	spaced  bool // the rows' due times are a microsecond apart
}

// setFor returns the statement for a shape, and compiles it on first use.
func (in *inserts) setFor(s shape) *setInsert {
	if known, ok := in.sets.Load(s); ok {
		return known.(*setInsert)
	}
	l := in.layout
	form := schema.SetForm{Guard: in.rules.Guard, IDs: s.ids, Keyed: s.keyed, KeyIndex: in.rules.KeyIndex, Probe: s.probes}
	if s.pins {
		form.Pin = l.KeyGuards().Pin
	}
	row := newInsertion(l, s.withID, s.expires || s.keyed)
	set := &setInsert{}
	switch {
	case s.held:
		set.Set = schema.DialectOf(l).(schema.HolderFinder).CompileHolderSet(l, in.waiting.holders[index(s.replaces)])
	case s.replies:
		set.Set = schema.DialectOf(l).(schema.ReplyInserter).CompileReplySet(l, row)
	default:
		set.Set = schema.DialectOf(l).CompileSet(l, row, form)
	}
	set.getters = set.Getters()
	set.spaced = (spacesRows(l) || s.held) && !slices.Contains(set.Names, "now") // :now is each row's own
	in.sets.Store(s, set)
	return set
}

// setSteps adds the steps that insert rows of one shape. replies is [inserts.readsReplies].
func (in *inserts) setSteps(steps []Step, rows []outgoing, replies bool) []Step {
	s, _ := in.shapeOf(&rows[0])
	s.replies = replies && s.ids && !s.keyed
	set := in.setFor(s)
	for i := range rows {
		rows[i].found = schema.OnceDone
		rows[i].rowID = nil
	}
	return append(steps, set.Steps(schema.SetRows{
		Len: len(rows),
		Value: func(row, param int) any {
			if set.spaced && set.Names[param] == "delay" {
				return rows[row].Delay + int64(row)
			}
			return set.getters[param](&rows[row].Values)
		},
		Report: func(row, result int, id any) {
			if s.keyed && !s.held && rows[row].Unique.Waiting && (result == schema.OnceThere || result == schema.OnceUnseen) {
				result = schema.SetMissed // the key has gained a holder, which is not locked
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
