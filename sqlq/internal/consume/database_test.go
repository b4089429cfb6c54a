package consume

import (
	"context"
	"errors"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// answering is a dialect whose errors say themselves what they are.
type answering struct{ schema.Dialect }

type said struct {
	answer schema.Answer
	reason string
}

func (e said) Error() string { return e.reason }

func (answering) Answer(err error) (schema.Answer, string) {
	var e said
	errors.As(err, &e)
	return e.answer, e.reason
}

// What is at fault is found, whatever its code, and each of the others is done once.
func TestApart(t *testing.T) {
	db := &Database{Dialect: answering{}}
	refused := said{schema.Refused, "a constraint"}
	deadlock := said{schema.Away, "a deadlock"}
	gone := said{}
	for _, c := range []struct {
		name string
		n    int
		bad  []int
		err  error
		left []int // what was not done
		most int   // calls
	}{
		{"one of many", 512, []int{300}, refused, []int{300}, 20},
		{"the code says away", 16, []int{0, 7, 8, 15}, deadlock, []int{0, 7, 8, 15}, 24},
		{"all", 5, []int{0, 1, 2, 3, 4}, refused, []int{0, 1, 2, 3, 4}, 10},
		{"all, and the code says away", 512, seq(0, 512), deadlock, seq(0, 512), 3 * maxAlike},
		{"no answer", 16, []int{3}, gone, seq(0, 16), 0},
		{"one alone", 1, []int{0}, refused, []int{0}, 0},
	} {
		t.Run(c.name, func(t *testing.T) {
			done := make([]int, c.n)
			calls := 0
			errs := db.bisect(c.n, c.err, func(from, to int) error {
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

// withSavepoints is [answering] with the usual savepoints.
type withSavepoints struct{ answering }

func (withSavepoints) Savepoint(name string) (set, back, let string) {
	return schema.Plain{}.Savepoint(name)
}

// refusingTx is a transaction that refuses the first step behind a savepoint. It is a fake: no real database
// can be made to answer in the very moment before a context ends.
type refusingTx struct {
	driver.Execer
	refusal error
	then    func() // when it has answered
}

func (tx refusingTx) Batch(context.Context, []driver.Step) error {
	defer tx.then()
	return &driver.StepError{Index: 1, Err: tx.refusal}
}

func (refusingTx) Exec(ctx context.Context, _ string, _ ...any) (int64, error) { return 0, ctx.Err() }

// A refusal costs the caller's transaction nothing, unless the context ends before the way back to the savepoint. The error is the context's then.
func TestAContextThatEndsBehindASavepointIsNamed(t *testing.T) {
	db := &Database{Dialect: withSavepoints{}}
	refusal := said{schema.Refused, "a constraint"}
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()

	err := db.Within(ctx, refusingTx{refusal: refusal, then: func() {}}, []driver.Step{{}}, schema.Fragile, true)
	assert.True(t, db.Refuses(err))

	err = db.Within(ctx, refusingTx{refusal: refusal, then: cancel}, []driver.Step{{}}, schema.Fragile, true)
	assert.ErrorIs(t, err, context.Canceled)
	assert.ErrorIs(t, err, refusal)
	assert.ErrorIs(t, err, ErrTxAborted)
	assert.False(t, db.Refuses(err), "no other row goes in that transaction")
}
