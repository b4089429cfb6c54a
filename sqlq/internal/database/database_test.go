package database

import (
	"context"
	"errors"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// fakeDialect classifies each fakeError by the error's own fields.
type fakeDialect struct{ schema.Dialect }

func (fakeDialect) Taken(error) bool { return false }
func (fakeDialect) Again(error) bool { return false }

type fakeError struct {
	answer schema.Answer
	reason string
}

func (e fakeError) Error() string { return e.reason }

func (fakeDialect) Answer(err error) (schema.Answer, string) {
	var e fakeError
	errors.As(err, &e)
	return e.answer, e.reason
}

// The error code does not matter, and every other item is executed exactly once.
func TestBisect_IsolatesFailingItems(t *testing.T) {
	db := &Database{Dialect: fakeDialect{}}
	refused := fakeError{schema.Refused, "a constraint"}
	deadlock := fakeError{schema.Away, "a deadlock"}
	noReply := fakeError{}
	for _, c := range []struct {
		name string
		n    int
		bad  []int
		err  error
		left []int // the items that fail
		most int   // the maximum number of calls
	}{
		{"one of many", 512, []int{300}, refused, []int{300}, 20},
		{"the code says away", 16, []int{0, 7, 8, 15}, deadlock, []int{0, 7, 8, 15}, 24},
		{"all", 5, []int{0, 1, 2, 3, 4}, refused, []int{0, 1, 2, 3, 4}, 10},
		{"all, and the code says away", 512, seq(0, 512), deadlock, seq(0, 512), 3 * MaxAlike},
		{"no answer", 16, []int{3}, noReply, seq(0, 16), 0},
		{"one alone", 1, []int{0}, refused, []int{0}, 0},
	} {
		t.Run(c.name, func(t *testing.T) {
			done := make([]int, c.n)
			calls := 0
			errs := Bisect(db, c.n, c.err, func(from, to int) error {
				calls++
				if slices.ContainsFunc(c.bad, func(i int) bool { return i >= from && i < to }) {
					return c.err
				}
				for i := from; i < to; i++ {
					done[i]++
				}
				return nil
			})
			var left []int
			for i, err := range errs {
				if err != nil {
					left = append(left, i)
					assert.Zero(t, done[i])
				} else {
					assert.Equal(t, 1, done[i])
				}
			}
			assert.Equal(t, c.left, left)
			assert.LessOrEqual(t, calls, c.most)
		})
	}
}

func seq(from, to int) []int {
	all := make([]int, 0, to-from)
	for i := from; i < to; i++ {
		all = append(all, i)
	}
	return all
}

// withSavepoints is a [fakeDialect] with standard savepoints.
type withSavepoints struct{ fakeDialect }

func (withSavepoints) Savepoint(name string) (set, back, let string) {
	return schema.Plain{}.Savepoint(name)
}

// refusingTx is a transaction that rejects the first step after a savepoint. It is a fake, because
// a real database cannot be made to reply just before a context ends.
type refusingTx struct {
	driver.Execer
	refusal error
	then    func() // called after the rejection
}

func (tx refusingTx) Batch(context.Context, []driver.Step) error {
	defer tx.then()
	return &driver.StepError{Index: 1, Err: tx.refusal}
}

func (refusingTx) Exec(ctx context.Context, _ string, _ ...any) (int64, error) { return 0, ctx.Err() }

// A rejected step normally leaves the caller's transaction usable. If the context ends before the
// rollback to the savepoint, the error reports the cancellation and the aborted transaction.
func TestWithin_ReportsCancellationBeforeSavepointRollback(t *testing.T) {
	db := &Database{Dialect: withSavepoints{}}
	refusal := fakeError{schema.Refused, "a constraint"}
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()

	err := db.Within(ctx, refusingTx{refusal: refusal, then: func() {}}, []driver.Step{{}}, schema.Fragile, true)
	assert.True(t, db.Refuses(err))

	err = db.Within(ctx, refusingTx{refusal: refusal, then: cancel}, []driver.Step{{}}, schema.Fragile, true)
	assert.ErrorIs(t, err, context.Canceled)
	assert.ErrorIs(t, err, refusal)
	assert.ErrorIs(t, err, ErrTxAborted)
	assert.False(t, db.Refuses(err), "the transaction cannot be used for other rows")
}
