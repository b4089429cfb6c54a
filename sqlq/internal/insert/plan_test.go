package insert

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/sqlq/internal/schema"
)

// message is a message of the model. Its row is nil if it has no key.
type message struct {
	row        *Row
	body, lane string
}

// holder is the row that has a key. It is active while its job waits, or while its hold lasts.
type holder struct {
	id     int
	active bool
}

// model is a table in memory.
type model struct {
	holders  map[schema.StoredKey]holder
	jobs     []message // the index is the id
	reserved [][]*Row
	lookups  int
}

func (m *model) clone() *model {
	return &model{holders: maps.Clone(m.holders), jobs: slices.Clone(m.jobs)}
}

// keeps reports whether the holder h makes r a duplicate.
func keeps(h holder, r *Row) bool { return h.active || r.Kind == Plain }

func (m *model) Find(rows []*Row) ([]schema.Holder, error) {
	m.lookups++
	found := make([]schema.Holder, len(rows))
	for i, r := range rows {
		switch h, exists := m.holders[r.StoredKey]; {
		case !exists:
			found[i].Free = true
		case keeps(h, r):
			found[i].ID = h.id
		default:
			found[i].Other = h.id
		}
	}
	return found, nil
}

func (m *model) Reserve(rows []*Row) (bool, error) {
	m.reserved = append(m.reserved, rows)
	for _, r := range rows {
		if _, exists := m.holders[r.StoredKey]; !exists {
			m.holders[r.StoredKey] = holder{id: -1}
		}
	}
	return true, nil
}

// single publishes one message, and reports whether it is a duplicate.
func (m *model) single(msg message) bool {
	if r := msg.row; r != nil {
		if h, exists := m.holders[r.StoredKey]; exists && keeps(h, r) {
			if r.Kind == Replacing {
				m.jobs[h.id] = msg
			}
			return true
		}
		m.holders[r.StoredKey] = holder{id: len(m.jobs), active: true}
	}
	m.jobs = append(m.jobs, msg)
	return false
}

// accepts reports whether a set statement finds the holder that the row's way relies on.
func (m *model) accepts(r *Row) bool {
	h, exists := m.holders[r.StoredKey]
	switch r.Way {
	case Free:
		return !exists
	case Lock, Renew:
		return exists && r.Holder == h.id && h.active == (r.Way == Lock)
	}
	return true
}

// try sends messages in one transaction. All rows of a set see the table as it was before the set.
func (m *model) try(msgs []message, duplicate map[string]bool) (statements int, ok bool) {
	tx := m.clone()
	for ; len(msgs) > 0; statements++ {
		n := 1
		if first := msgs[0].row; first != nil && first.Way != Single {
			same := SameSet(first)
			n = schema.SetRules{Rows: 25, Bytes: 1}.SetLen(len(msgs), func(i int) (int, bool) { return 0, same(msgs[i].row) })
		}
		before := maps.Clone(tx.holders)
		for _, msg := range msgs[:n] {
			if r := msg.row; r != nil && (!tx.accepts(r) || before[r.StoredKey] != tx.holders[r.StoredKey]) {
				return statements + 1, false
			}
			duplicate[msg.body] = tx.single(msg)
		}
		msgs = msgs[n:]
	}
	m.holders, m.jobs = tx.holders, tx.jobs
	return statements, true
}

// bulk publishes msgs as planned. meanwhile runs between the first lookup and the first insert.
func (m *model) bulk(t *testing.T, opts Options, msgs []message, meanwhile func()) (duplicate map[string]bool, statements int) {
	all := make([]*Row, len(msgs))
	for i, msg := range msgs {
		all[i] = msg.row
	}
	duplicate = make(map[string]bool)
	repeats := Repeats(all, func(i, first int) bool { return all[i].Kind == all[first].Kind })
	var todo []message
	var rows []*Row
	for i, msg := range msgs {
		if _, duplicate[msg.body] = repeats[i]; duplicate[msg.body] {
			continue
		}
		if todo = append(todo, msg); msg.row != nil {
			msg.row.Ordered = msg.lane != "" && slices.ContainsFunc(msgs[i+1:], func(later message) bool { return later.lane == msg.lane })
			rows = append(rows, msg.row)
		}
	}
	p, err := New(m, opts, rows)
	require.NoError(t, err)
	meanwhile()
	for {
		send, duplicates := Arrange(p, todo, func(msg *message) *Row { return msg.row })
		for _, msg := range duplicates {
			duplicate[msg.body] = true
		}
		n, ok := m.try(send, duplicate)
		if statements += n; ok {
			return duplicate, statements
		}
		require.True(t, p.Retry(), "a plan without a lookup has failed")
	}
}

func keyed(kind Kind, key int, body string) message {
	r := &Row{Group: "main", Key: fmt.Sprint("k", key), Kind: kind}
	if kind == Timed {
		r.Group = schema.HoldGroup(r.Group)
	}
	return message{row: r, body: body}
}

func rulesFor(keyIndex string) schema.SetRules {
	return schema.SetRules{Rows: 25, Keys: true, Reserves: true, KeyIndex: keyIndex}
}

func TestPlan_BulkCallEqualsSingleCalls(t *testing.T) {
	ways := make(map[Way]int)
	for seed := range uint64(500) {
		r := rand.New(rand.NewPCG(seed, 0))
		opts := Options{Rules: rulesFor([]string{"", "index"}[r.IntN(2)]), InTx: r.IntN(2) == 0, Fragile: r.IntN(4) == 0}
		table := &model{holders: make(map[schema.StoredKey]holder)}
		usual := Kind(r.IntN(4))
		var msgs, rivals []message
		for i := range 1 + r.IntN(50) {
			kind, key := usual, i
			if r.IntN(8) == 0 {
				kind = Kind(r.IntN(4))
			}
			if r.IntN(8) == 0 {
				key = r.IntN(3)
			}
			msg := keyed(kind, key, fmt.Sprint("new", i))
			_, exists := table.holders[msg.row.StoredKey]
			switch n := r.IntN(12); {
			case n == 0:
				msg.row = nil
			case exists:
			case n == 1 && !opts.InTx && key >= 3:
				rivals = append(rivals, keyed(kind, key, "rival"))
			case n < 7:
				table.single(keyed(kind, key, "old"))
				table.holders[msg.row.StoredKey] = holder{id: len(table.jobs) - 1, active: n > 2}
			}
			msg.lane = []string{"", "", "a"}[r.IntN(3)]
			msgs = append(msgs, msg)
		}

		want := table.clone()
		wantDuplicate := make(map[string]bool)
		for _, msg := range slices.Concat(rivals, msgs) {
			wantDuplicate[msg.body] = want.single(msg)
		}
		delete(wantDuplicate, "rival")
		duplicate, _ := table.bulk(t, opts, msgs, func() {
			for _, msg := range rivals {
				table.single(msg)
			}
		})
		require.Equal(t, wantDuplicate, duplicate, "seed %d", seed)
		require.Equal(t, want.jobs, table.jobs, "seed %d", seed)
		require.Equal(t, want.holders, table.holders, "seed %d", seed)
		for _, holds := range table.reserved {
			require.True(t, opts.InTx && slices.IsSortedFunc(holds, Compare), "seed %d", seed)
		}
		for _, msg := range msgs {
			if msg.row != nil {
				ways[msg.row.Way]++
			}
		}
	}
	assert.Len(t, ways, int(Renew)+1, "the seeds cover every way")
}

func TestPlan_ConflictCostsOneMoreLookup(t *testing.T) {
	for kind := range Timed + 1 {
		table := &model{holders: make(map[schema.StoredKey]holder)}
		var msgs []message
		for key := range 25 {
			msgs = append(msgs, keyed(kind, key, fmt.Sprint(key)))
		}
		_, statements := table.bulk(t, Options{Rules: rulesFor("index")}, msgs, func() {
			for key := range 25 {
				table.single(keyed(kind, key, "rival"))
			}
		})
		assert.LessOrEqual(t, statements, 2, kind)
		assert.Equal(t, 2, table.lookups, kind)
	}
}

func TestPlan_RetryGivesUpSetsIfNoHolderHasChanged(t *testing.T) {
	var rows []*Row
	for key := range schema.MinKeys {
		rows = append(rows, keyed(Timed, key, "").row)
	}
	table := &model{}
	p, err := New(table, Options{Rules: rulesFor("")}, rows)
	require.NoError(t, err)
	require.Equal(t, Free, rows[0].Way)
	for _, want := range []bool{true, false} {
		assert.Equal(t, want, p.Retry())
		p.Again()
		assert.Equal(t, Single, rows[0].Way)
	}
	assert.Equal(t, 2, table.lookups)
}
