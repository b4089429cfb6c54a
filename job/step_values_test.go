package job_test

import (
	"bytes"
	"context"
	"database/sql"
	"encoding/json"
	"log/slog"
	"math/big"
	"net/netip"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/job"
)

// captureLog collects the output of the default logger. The test must not be parallel.
func captureLog(t *testing.T) *bytes.Buffer {
	var logged bytes.Buffer
	before := slog.Default()
	slog.SetDefault(slog.New(slog.NewTextHandler(&logged, nil)))
	t.Cleanup(func() { slog.SetDefault(before) })
	return &logged
}

// checkCursor runs a loop of two iterations that return next. text is part of its error, or empty.
func checkCursor[C any](t *testing.T, next C, wantCalls int, text string) {
	t.Helper()
	calls := 0
	r := runnerOf(t, func(ctx context.Context) error {
		var start C
		return errOf(job.Loop(ctx, "pages", start, func(context.Context, C) (C, bool, error) {
			calls++
			return next, calls < 2, nil
		}))
	})
	o := r.Run()
	assert.Equal(t, wantCalls, calls)
	if text == "" {
		assert.Equal(t, settle.Ack(), o)
		return
	}
	assert.Equal(t, settle.ActionDeadLetter, o.Action())
	assert.ErrorContains(t, o.Cause(), text)
	assert.Empty(t, r.Steps())
}

func TestLoop_RejectsACursorThatJSONCannotRestore(t *testing.T) {
	type hidden struct{ lastID int }
	type mixed struct{ Count, lastID int }
	checkCursor(t, hidden{1}, 0, "no exported field")
	checkCursor(t, map[string][]*hidden{}, 0, "no exported field")
	checkCursor(t, struct{ At hidden }{}, 0, "no exported field")
	checkCursor(t, struct{ Next func() }{}, 0, "does not support func()")
	checkCursor(t, map[bool]int{}, 0, "map key")
	checkCursor[error](t, nil, 0, "is an interface")

	checkCursor(t, mixed{0, 1}, 1, "mixed.lastID")
}

func TestLoop_WarnsOfACursorThatLosesData(t *testing.T) {
	type mixed struct{ Count, lastID int }
	type promoted struct {
		time.Time
		ID int
	}
	logged := captureLog(t)
	checkCursor(t, map[int][]*mixed{1: {{1, 1}}}, 2, "")
	checkCursor(t, promoted{time.Now(), 1}, 2, "")
	checkCursor(t, "\xff", 2, "")
	checkCursor[any](t, int64(1<<60+1), 2, "")
	for _, part := range []string{"[][].lastID", "promoted.ID", "lost=string", "lost=int64"} {
		assert.Contains(t, logged.String(), part)
	}

	var seen []int
	r := runnerOf(t, func(ctx context.Context) error {
		return errOf(job.Loop(ctx, "pages", mixed{lastID: 10}, func(_ context.Context, c mixed) (mixed, bool, error) {
			seen = append(seen, c.lastID)
			return mixed{c.Count + 1, c.lastID + 10}, c.Count < 4, nil
		}))
	})
	assert.Equal(t, settle.Ack(), r.Run())
	assert.Equal(t, []int{10, 20, 30, 40, 50}, seen, "an uninterrupted loop keeps the whole cursor")
}

// A function may end with "return tx.Exec(...)", whose result the handler ignores.
func TestStep_AcceptsAResultWithoutExportedFields(t *testing.T) {
	type commandTag struct{ text string }
	logged := captureLog(t)
	r := runnerOf(t, func(ctx context.Context) error {
		return errOf(job.Step(ctx, "book", constant(commandTag{"UPDATE 1"})))
	})
	assert.Equal(t, settle.Ack(), r.Run())
	assert.Contains(t, logged.String(), "commandTag.text")
}

func TestLoop_AcceptsACursorThatJSONRestores(t *testing.T) {
	type Page struct{ Number, unused int }
	type inner struct{ Token []byte }
	type cursor struct {
		Page
		inner
		Since  time.Time
		Host   netip.Addr
		Name   sql.NullString
		Raw    json.RawMessage
		Extra  map[string]any
		Empty  []int `json:",omitempty"`
		Cache  *int  `json:"-"`
		Err    error
		Hook   func() `json:",omitzero"`
		Parent *cursor
	}
	logged := captureLog(t)
	checkCursor(t, cursor{
		Page: Page{1, 0}, inner: inner{[]byte{0xff}}, Since: time.Now(), Host: netip.IPv6Loopback(), Name: sql.NullString{Valid: true},
		Raw: []byte("[ 1 ]"), Extra: map[string]any{"n": 1, "page": Page{}, "none": nil}, Empty: []int{}, Cache: new(1), Parent: &cursor{},
	}, 2, "")
	checkCursor(t, struct{}{}, 2, "")
	checkCursor(t, *big.NewInt(7), 2, "")
	assert.NotContains(t, logged.String(), "loses data")
}

func TestStep_WarnsOfALostFieldOnce(t *testing.T) {
	type receipt struct{ ID, secret string }
	logged := captureLog(t)
	runnerOf(t, func(ctx context.Context) error {
		assert.NoError(t, errOf(job.Step(ctx, "a", constant(receipt{"1", "x"}))))
		return errOf(job.Step(ctx, "b", constant(receipt{"2", "y"})))
	}).Run()
	assert.Equal(t, 1, bytes.Count(logged.Bytes(), []byte("receipt.secret")))
}
