package engine

import (
	"context"
	"testing"

	"github.com/stretchr/testify/assert"
)

// withSavepoints is [answering] with the usual savepoints.
type withSavepoints struct{ answering }

func (withSavepoints) Savepoint(name string) (set, back, let string) { return Plain{}.Savepoint(name) }

// refusingTx is a transaction that refuses the first step behind a savepoint. It is a fake: no real database
// can be made to answer in the very moment before a context ends.
type refusingTx struct {
	Execer
	refusal error
	then    func() // when it has answered
}

func (tx refusingTx) Batch(context.Context, []Step) error {
	defer tx.then()
	return &StepError{Index: 1, Err: tx.refusal}
}

func (refusingTx) Exec(ctx context.Context, _ string, _ ...any) (int64, error) { return 0, ctx.Err() }

// A refusal costs the caller's transaction nothing, unless the context ends before the way back to the savepoint. The error is the context's then.
func TestAContextThatEndsBehindASavepointIsNamed(t *testing.T) {
	db := &Database{Dialect: withSavepoints{}}
	refusal := said{Refused, "a constraint"}
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()

	err := db.Within(ctx, refusingTx{refusal: refusal, then: func() {}}, []Step{{}}, Fragile, true)
	assert.True(t, db.Refuses(err))

	err = db.Within(ctx, refusingTx{refusal: refusal, then: cancel}, []Step{{}}, Fragile, true)
	assert.ErrorIs(t, err, context.Canceled)
	assert.ErrorIs(t, err, refusal)
	assert.ErrorIs(t, err, errOver)
	assert.False(t, db.Refuses(err), "no other row goes in that transaction")
}
