package history

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/format/record"
	"github.com/settlemq/settle/internal/format/steplog"
)

// table is the stored steps of one job.
type table struct {
	t        *testing.T
	readable int
	noRows   error
	column   string
	rows     map[string][]byte
	written  int // bytes
}

func newTable(t *testing.T, readable int, noRows error) *table {
	return &table{t: t, readable: readable, noRows: noRows, column: `{"seed":"s"}`, rows: map[string][]byte{}}
}

func (db *table) log() steplog.Log {
	log, err := steplog.Parse([]byte(db.column))
	require.NoError(db.t, err)
	return log
}

func (db *table) open() *History {
	h := New(steplog.Run{Attempt: 1}, false)
	require.NoError(db.t, h.Load(Stored{
		Head: steplog.Head(db.column), Log: db.log(), Rows: slices.Collect(maps.Values(db.rows)), Readable: db.readable, NoRows: db.noRows,
	}))
	return h
}

func (db *table) store(h *History, e steplog.Entry) error {
	r, err := h.Prepare(Storing(e), time.Now())
	if err != nil {
		return err
	}
	require.Equal(db.t, steplog.Head(db.column), r.OldHead)
	db.column = r.Column
	db.written += len(r.Column)
	for _, key := range r.Delete {
		require.NotNil(db.t, db.rows[key])
		delete(db.rows, key)
	}
	for _, row := range r.Insert {
		require.Nil(db.t, db.rows[row.Key])
		db.rows[row.Key] = row.Entry
		db.written += len(row.Entry)
	}
	h.Adopt(r)
	return nil
}

func stepOf(name any, text string) steplog.Entry {
	return steplog.Entry{Name: fmt.Sprint(name), Kind: steplog.Step, Scope: handlerScope, Value: fmt.Appendf(nil, `"%s"`, text)}
}

func TestLedger_MatchesAPlainMap(t *testing.T) {
	for seed := range uint64(20) {
		random := rand.New(rand.NewPCG(seed, 0))
		db := newTable(t, steplog.Newest, nil)
		h := db.open()
		want := map[string]string{}
		var order []string
		for range 100 {
			e := stepOf(fmt.Sprint(`"é"`, random.IntN(30)), strings.Repeat("ж", random.IntN(600)))
			if random.IntN(5) == 0 {
				e.Kind = steplog.Await
			}
			require.NoError(t, db.store(h, e))
			if want[e.Name] == "" {
				order = append(order, e.Name)
			}
			want[e.Name] = string(e.Value)
			if _, inColumn := db.log().Find(e.Name); e.IsOpenAwait() {
				require.True(t, inColumn)
			}
			if random.IntN(10) == 0 {
				h = db.open()
			}
		}
		got := slices.SortedFunc(maps.Values(db.open().stored.entries), func(a, b steplog.Entry) int { return a.Position - b.Position })
		require.Len(t, got, len(order))
		for i, e := range got {
			assert.Equal(t, order[i], e.Name)
			assert.JSONEq(t, want[e.Name], string(e.Value))
		}
		assert.NotEmpty(t, db.rows)
	}
}

func TestLedger_WritesInProportionToTheSteps(t *testing.T) {
	written := func(steps, size int) int {
		db := newTable(t, steplog.Newest, nil)
		h := db.open()
		for i := range steps {
			require.NoError(t, db.store(h, stepOf(i, strings.Repeat("x", size))))
		}
		return db.written
	}
	assert.Less(t, written(1000, 10), 15*written(100, 10))
	assert.Less(t, written(100, 20_000), 15*written(100, 2000))
}

func TestLedger_KeepsTheColumnOfALongJobInline(t *testing.T) {
	db := newTable(t, steplog.Newest, nil)
	h := db.open()
	for i := range 100 {
		require.NoError(t, db.store(h, stepOf(i, strings.Repeat("x", 300))))
		if len(db.rows) > 0 {
			require.Less(t, len(db.column), 1700, "PostgreSQL compresses a row of 2 kB")
		}
	}
	assert.Greater(t, len(db.rows), 95)
}

func TestLedger_KeepsFormatOneForAnOlderWorkerUntilTheColumnIsFull(t *testing.T) {
	db := newTable(t, 1, nil)
	h := db.open()
	large := strings.Repeat("x", 400<<10)
	for i, format := range []int{0, 0, 2} {
		require.NoError(t, db.store(h, stepOf(i, large)))
		assert.Equal(t, format, db.log().Format)
	}
	assert.Len(t, db.rows, 3)
	assert.Contains(t, db.column, `"kind":"step"`, "SQL finds a job with steps by this text")
}

func TestLedger_NamesTheRemedyWithoutRows(t *testing.T) {
	db := newTable(t, steplog.Newest, errors.New("call Migrate"))
	err := db.store(db.open(), stepOf("a", strings.Repeat("ж", 200<<10)))
	assert.ErrorIs(t, err, record.ErrTooLarge)
	assert.ErrorContains(t, err, "call Migrate")
	db.noRows = nil
	assert.NoError(t, db.store(db.open(), stepOf("a", strings.Repeat("ж", 500<<10))), "the limit applies to UTF-8")
}

func TestLedger_RejectsMissingRows(t *testing.T) {
	db := newTable(t, steplog.Newest, nil)
	require.NoError(t, db.store(db.open(), stepOf("a", strings.Repeat("x", 10_000))))
	assert.ErrorContains(t, New(steplog.Run{}, false).Load(Stored{Log: db.log()}), "should have 1")
}
