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
	type promoted struct {
		time.Time
		ID int
	}
	checkCursor(t, hidden{1}, 0, "no exported field")
	checkCursor(t, map[string][]*hidden{}, 0, "no exported field")
	checkCursor(t, struct{ At hidden }{}, 0, "no exported field")
	checkCursor(t, struct{ Next func() }{}, 0, "does not support func()")
	checkCursor(t, map[bool]int{}, 0, "map key")
	checkCursor[error](t, nil, 0, "is an interface")

	checkCursor(t, mixed{1, 1}, 1, "mixed.lastID")
	checkCursor(t, map[int][]*mixed{1: {{1, 1}}}, 1, "[][].lastID")
	checkCursor(t, promoted{time.Now(), 1}, 1, "promoted.ID")
	checkCursor(t, "\xff", 1, "does not restore string")
	checkCursor[any](t, int64(1<<60+1), 1, "does not restore int64")
	checkCursor[any](t, hidden{1}, 1, "hidden")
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
		Parent *cursor
	}
	checkCursor(t, cursor{
		Page: Page{1, 0}, inner: inner{[]byte{0xff}}, Since: time.Now(), Host: netip.IPv6Loopback(), Name: sql.NullString{Valid: true},
		Raw: []byte("[ 1 ]"), Extra: map[string]any{"n": 1, "page": Page{}, "none": nil}, Empty: []int{}, Cache: new(1), Parent: &cursor{},
	}, 2, "")
	checkCursor(t, struct{}{}, 2, "")
	checkCursor(t, *big.NewInt(7), 2, "")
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
