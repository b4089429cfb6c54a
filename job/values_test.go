package job_test

import (
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/job/jobtest"
	"github.com/settlemq/settle/settlemem"
)

type (
	amount  struct{ cents int64 }
	payment struct {
		ID     int
		Amount amount
	}
)

var damagedPayment = payment{ID: 7, Amount: amount{cents: 4200}}

func requirePermanent(t *testing.T, err error, text string) {
	t.Helper()
	require.ErrorContains(t, err, text)
	require.True(t, settle.IsPermanent(err), err)
}

func nestedArrays(depth int) json.RawMessage {
	return json.RawMessage(strings.Repeat("[", depth) + strings.Repeat("]", depth))
}

func TestEnqueue_RejectsArgumentsThatLoseData(t *testing.T) {
	queue := new(settlemem.Broker).Queue("jobs")
	pay := job.Define[payment]("pay")
	requirePermanent(t, errOf(pay.Enqueue(t.Context(), queue, damagedPayment)), "payment.Amount.cents")
	requirePermanent(t, errOf(pay.EnqueueMany(t.Context(), queue, []payment{{ID: 1}, damagedPayment})), "payment.Amount.cents")
	requirePermanent(t, errOf(pay.Template(damagedPayment)()), "DefineWith")
	requirePermanent(t, errOf(job.Define[any]("any").Enqueue(t.Context(), queue, int64(1<<60+1))), "float64")
	requirePermanent(t, settle.PublishJSON(t.Context(), queue, damagedPayment, settle.Message{}), "payment.Amount.cents")
	assert.Empty(t, queue.Messages())

	custom := job.DefineWith("pay", job.Codec[payment]{
		Marshal:   func(p payment) ([]byte, error) { return json.Marshal(p) },
		Unmarshal: func(body []byte) (p payment, err error) { return p, json.Unmarshal(body, &p) },
	})
	assert.NoError(t, errOf(custom.Enqueue(t.Context(), queue, damagedPayment)))
}

func TestValues_RejectDeepJSON(t *testing.T) {
	raw := job.Define[json.RawMessage]("raw")
	assert.NoError(t, errOf(raw.Message(nestedArrays(9990))))
	for _, depth := range []int{9991, 20000} {
		requirePermanent(t, errOf(raw.Message(nestedArrays(depth))), "9990 levels")
	}
	eachShop(t, time.Minute, func(t *testing.T, s *shop) {
		id := s.submit(t, func(ctx context.Context, _ *settle.Delivery) error {
			assert.NoError(t, errOf(job.Step(ctx, "deepest", constant(nestedArrays(9990)))))
			assert.ErrorContains(t, job.SetResult(ctx, nestedArrays(9999)), "9990 levels")
			return errOf(job.Step(ctx, "deeper", constant(nestedArrays(9999))))
		})
		s.start(t, false)
		assert.ErrorContains(t, errOf(wait[struct{}](t, s, id)), "9990 levels")
	})
}

func TestStep_NeitherRepeatsNorReplaysADamagedResult(t *testing.T) {
	eachShop(t, time.Minute, func(t *testing.T, s *shop) {
		charges := 0
		id := s.submit(t, func(ctx context.Context, _ *settle.Delivery) error {
			return errOf(job.Step(ctx, "charge", func(context.Context) (payment, error) {
				charges++
				return damagedPayment, nil
			}))
		})
		stop := s.start(t, false)
		require.ErrorContains(t, errOf(wait[struct{}](t, s, id)), "payment.Amount.cents")
		result, err := deadletter.Redrive(t.Context(), s.queue.DeadLetters(shopOptions.DeadLetter), deadletter.Filter{}, deadletter.Options{})
		require.NoError(t, err)
		require.Equal(t, 1, result.Done)
		err = errOf(wait[struct{}](t, s, id))
		assert.ErrorContains(t, err, "payment.Amount.cents")
		assert.ErrorContains(t, err, "a struct of your own")
		stop()
		assert.Equal(t, 1, charges)
	})
}

func TestStepTx_RollsBackIfItsResultLosesData(t *testing.T) {
	eachShop(t, time.Minute, func(t *testing.T, s *shop) {
		id := s.submit(t, func(ctx context.Context, _ *settle.Delivery) error {
			return errOf(job.StepTx(ctx, s.DB, "book", func(ctx context.Context, tx *sql.Tx) (payment, error) {
				return damagedPayment, errOf(book(1, nil)(ctx, tx))
			}))
		})
		s.start(t, false)
		assert.ErrorContains(t, errOf(wait[struct{}](t, s, id)), "payment.Amount.cents")
		assert.Zero(t, s.booked(t, 1))
	})
}

func TestResult_LosesNoData(t *testing.T) {
	eachShop(t, time.Minute, func(t *testing.T, s *shop) {
		damaged := s.submit(t, func(ctx context.Context, _ *settle.Delivery) error { return job.SetResult(ctx, damagedPayment) })
		large := s.submit(t, func(ctx context.Context, _ *settle.Delivery) error {
			return job.SetResult(ctx, map[string]any{"ID": int64(1<<60 + 1)})
		})
		s.start(t, false)
		assert.ErrorContains(t, errOf(wait[payment](t, s, damaged)), "payment.Amount.cents")
		exact, err := wait[struct{ ID int64 }](t, s, large)
		require.NoError(t, err)
		assert.EqualValues(t, 1<<60+1, exact.ID)
		assert.ErrorContains(t, errOf(wait[map[string]any](t, s, large)), "float64")
	})
}

func TestSetResult_InsideAStepSurvivesARetry(t *testing.T) {
	eachShop(t, time.Minute, func(t *testing.T, s *shop) {
		id := s.submit(t, func(ctx context.Context, d *settle.Delivery) error {
			if err := sets("charge", "receipt")(ctx); err != nil || d.Attempt > 1 {
				return err
			}
			return errors.New("busy")
		})
		s.start(t, false)
		got, err := wait[string](t, s, id)
		require.NoError(t, err)
		assert.Equal(t, "receipt", got)
	})
}

// sets returns a step that sets the job's result.
func sets(name, result string) branch {
	return within(name, func(ctx context.Context) error { return job.SetResult(ctx, result) })
}

func within(name string, b branch) branch {
	return func(ctx context.Context) error {
		return errOf(job.Step(ctx, name, func(ctx context.Context) (int, error) { return 0, b(ctx) }))
	}
}

func TestSetResult_IsReplayedInOrder(t *testing.T) {
	plain := func(result string) branch {
		return func(ctx context.Context) error { return job.SetResult(ctx, result) }
	}
	pause := func(ctx context.Context) error { return job.Sleep(ctx, "pause", time.Hour) }
	nothing := func(context.Context) error { return nil }
	large := strings.Repeat("x", 600<<10) // the steps have capacity for one
	loop := func(iterations ...branch) branch {
		return func(ctx context.Context) error {
			return errOf(job.Loop(ctx, "loop", 0, func(ctx context.Context, i int) (int, bool, error) {
				return i + 1, i+1 < len(iterations), iterations[i](ctx)
			}))
		}
	}
	for name, work := range map[string]branch{
		"after a plain call":     inTurn(plain("no"), sets("a", "yes")),
		"before a plain call":    inTurn(sets("a", "no"), plain("yes")),
		"last of two steps":      inTurn(sets("a", "no"), inTurn(sets("b", "yes"), within("c", nothing))),
		"large and repeated":     within("outer", inTurn(sets("a", large), inTurn(sets("b", large), sets("c", "yes")))),
		"nested":                 within("outer", sets("a", "yes")),
		"nested and resumed":     within("outer", inTurn(sets("a", "yes"), pause)),
		"in an early iteration":  loop(plain("no"), sets("a", "yes"), nothing),
		"in a resumed loop":      loop(plain("yes"), pause, nothing),
		"in a resumed iteration": loop(plain("no"), inTurn(sets("a", "yes"), pause), nothing),
		"with the handler's ctx": func(ctx context.Context) error {
			return within("a", func(context.Context) error { return plain("yes")(ctx) })(ctx)
		},
		"on the step's goroutine": within("a", onGoroutines(plain("yes"), nothing)),
	} {
		t.Run(name, func(t *testing.T) {
			r := runnerOf(t, inTurn(work, func(ctx context.Context) error { return job.Sleep(ctx, "last", time.Hour) }))
			for r.Run().Action() == settle.ActionSnooze {
				r.Advance(time.Hour)
			}
			assert.Equal(t, "yes", jobtest.Result[string](r))
		})
	}
}

func BenchmarkMessage(b *testing.B) {
	type plain struct {
		ID     int64
		Email  string
		Placed time.Time
		Items  []string
	}
	type cached struct {
		plain
		total int64
	}
	type loose struct {
		plain
		Extra map[string]any
	}
	args := plain{7, "ann@example.com", time.Unix(1e9, 0).UTC(), []string{"book", "pen"}}
	b.Run("cannot lose data", benchmarkMessage(args))
	b.Run("unexported field", benchmarkMessage(cached{plain: args, total: 0}))
	b.Run("map of any", benchmarkMessage(loose{args, map[string]any{"tenant": "a", "count": 3}}))
}

func benchmarkMessage[T any](args T) func(*testing.B) {
	typ := job.Define[T]("benchmark")
	return func(b *testing.B) {
		b.ReportAllocs()
		for b.Loop() {
			if _, err := typ.Message(args); err != nil {
				b.Fatal(err)
			}
		}
	}
}
