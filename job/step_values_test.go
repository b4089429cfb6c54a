package job_test

import (
	"bytes"
	"context"
	"database/sql"
	"encoding/json"
	"encoding/json/jsontext"
	jsonv2 "encoding/json/v2"
	"log/slog"
	"math/big"
	"net/netip"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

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
	checkCursor(t, hidden{1}, 0, "no exported field")
	checkCursor(t, map[string][]*hidden{}, 0, "no exported field")
	checkCursor(t, struct{ At hidden }{}, 0, "no exported field")
	checkCursor(t, struct{ Next func() }{}, 0, "does not support func()")
	checkCursor(t, map[bool]int{}, 0, "map key")
	checkCursor[error](t, nil, 0, "is an interface")
}

type streamedCursor struct{ lastID int }

func (c streamedCursor) MarshalJSONTo(e *jsontext.Encoder) error {
	return jsonv2.MarshalEncode(e, c.lastID)
}

func (c *streamedCursor) UnmarshalJSONFrom(d *jsontext.Decoder) error {
	return jsonv2.UnmarshalDecode(d, &c.lastID)
}

func TestLoop_AcceptsStreamingMethodsAndFloatKeys(t *testing.T) {
	checkCursor(t, streamedCursor{1}, 2, "")
	checkCursor(t, map[float64]int{1.5: 1}, 2, "")
}

func TestLoop_StopsAtACursorThatLosesData(t *testing.T) {
	type mixed struct{ Count, lastID int }
	calls := 0
	r := runnerOf(t, func(ctx context.Context) error {
		return errOf(job.Loop(ctx, "pages", mixed{}, func(_ context.Context, c mixed) (mixed, bool, error) {
			calls++
			return mixed{c.Count + 1, c.Count}, c.Count < 4, nil
		}))
	})
	for range 2 {
		requirePermanent(t, r.Run().Cause(), "mixed.lastID")
		assert.Equal(t, 2, calls)
	}
}

func TestStep_ContinuesAfterALossOnlyIfTheHandlerSaysSo(t *testing.T) {
	work := func(ctx context.Context) error { return errOf(job.Step(ctx, "charge", constant(damagedPayment))) }
	r := runnerOf(t, func(ctx context.Context) error { return work(ctx) })
	require.ErrorIs(t, r.Run().Cause(), job.ErrDataLoss)

	work = func(ctx context.Context) error {
		rest, err := job.Step(ctx, "charge", constant(struct{ ID, Cents int }{}))
		assert.Equal(t, 7, rest.ID)
		return err
	}
	require.ErrorIs(t, r.Run().Cause(), job.ErrDataLoss)

	work = func(ctx context.Context) error {
		return errOf(job.Step(ctx, "charge", func(context.Context) (struct{}, error) { return struct{}{}, errDeclined }))
	}
	assert.Equal(t, settle.Ack(), r.Run())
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
	checkCursor(t, cursor{
		Page: Page{1, 0}, inner: inner{[]byte{0xff}}, Since: time.Now(), Host: netip.IPv6Loopback(), Name: sql.NullString{Valid: true},
		Raw: []byte("[ 1 ]"), Extra: map[string]any{"n": 1, "page": Page{}, "none": nil}, Empty: []int{}, Cache: new(1), Parent: &cursor{},
	}, 2, "")
	checkCursor(t, struct{}{}, 2, "")
	checkCursor(t, *big.NewInt(7), 2, "")
}
