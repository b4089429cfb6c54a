package engine

import (
	"slices"

	"github.com/settlemq/settle/sqlq/internal/database"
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
	kind            int  // of the keys
	held, noWait    bool // see [schema.HolderForm].Lock
	// strict fails if a key that was free has gained a holder. On InnoDB, the application's transaction
	// skips such a row instead, because it cannot release its locks for a repetition.
	strict bool
}

// shapeOf returns the shape of a row, and false if the row needs a statement of its own.
func (in *inserts) shapeOf(o *outgoing) (shape, bool) {
	s := shape{withID: o.ID != nil, expires: o.Expires != nil, keyed: o.Unique != nil, pins: o.pins == 1, probes: o.probes}
	s.ids = o.receipt != nil && (s.keyed || !s.withID)
	switch {
	case o.single, in.rules.Rows == 0, s.ids && !in.rules.IDs && (!o.looked || o.Unique.HoldFor > 0 && o.holder == nil):
		return s, false
	case o.Key == nil && in.columns[schema.RoleKey].NotNull: // MySQL may store a zero instead of rejecting the set
		return s, false
	case s.keyed:
		s.kind = o.keyKind()
		s.held = o.looked && o.holder != nil
		s.noWait = o.late
		s.strict = o.looked && (o.probes || in.rules.KeyIndex == "")
		return s, in.rules.Keys && (o.looked || !in.needsHolder(o))
	}
	return s, true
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
	form := schema.SetForm{Guard: in.rules.Guard, IDs: s.ids, Keyed: s.keyed, Strict: s.strict, KeyIndex: in.rules.KeyIndex, Probe: s.probes}
	if s.pins {
		form.Pin = l.KeyGuards().Pin
	}
	row := newInsertion(l, s.withID, s.expires || s.keyed)
	set := &setInsert{}
	d := schema.DialectOf(l)
	switch {
	case s.held:
		holders := in.holderForm(s.kind)
		holders.NoWait = s.noWait
		set.Set = d.(schema.HolderFinder).CompileHolderSet(l, holders)
		if s.kind == timedKey {
			inHoldGroup(set.Set)
		}
	case s.kind == timedKey:
		form.IDs = false
		holds := inHoldGroup(d.CompileSet(l, in.holdRow(), form))
		set.Set = schema.JoinSets(holds, d.CompileSet(l, row, schema.SetForm{Guard: form.Guard, IDs: s.ids && !s.withID}))
	case s.keyed:
		set.Set = d.CompileSet(l, row.WithKey(l), form)
	case s.replies:
		set.Set = d.(schema.ReplyInserter).CompileReplySet(l, row)
	default:
		set.Set = d.CompileSet(l, row, form)
	}
	set.getters = set.Getters()
	set.spaced = (spacesRows(l) || s.held) && !slices.Contains(set.Names, "now") // :now is each row's own
	in.sets.Store(s, set)
	return set
}

// inHoldGroup makes a set look for its keys among the holds.
func inHoldGroup(set *schema.Set) *schema.Set {
	for i, name := range set.Names {
		if name == "group" {
			set.Names[i] = "hold_group"
		}
	}
	return set
}

// setSteps adds the steps that insert rows of one shape on ex.
func (in *inserts) setSteps(steps []Step, rows []outgoing, ex Execer) []Step {
	s, _ := in.shapeOf(&rows[0])
	s.replies = s.ids && !s.keyed && in.readsReplies(ex)
	s.noWait = s.noWait || s.held && in.guards.lock != nil && database.IsImpatient(ex)
	set := in.setFor(s)
	for i := range rows {
		rows[i].found = schema.OnceDone
		rows[i].rowID = nil
	}
	return append(steps, set.Steps(schema.SetRows{
		Len: len(rows),
		Value: func(row, param int) any {
			switch name := set.Names[param]; {
			case set.spaced && name == "delay":
				return rows[row].Delay + int64(row)
			case s.held && name == "hold_id":
				return rows[row].holder
			}
			return set.getters[param](&rows[row].Values)
		},
		Report: func(row, result int, id any) {
			if result == schema.SetMissed || s.held && s.kind == timedKey {
				id = nil // it is not that of a message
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
