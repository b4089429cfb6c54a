package job

import (
	"context"
	"errors"
	"fmt"

	"github.com/settlemq/settle"
)

// uniqueFinder is a queue that finds jobs by their unique keys.
type uniqueFinder interface {
	// FindUnique searches the queue itself, and then the queue other unless that is empty.
	FindUnique(ctx context.Context, key, other string) (id string, err error)
}

// Find returns the id of the job of this type that holds a key of [UniqueWhileKept] or, if there is none, of [Unique].
// It returns sqlq.ErrNotFound if no job does. Pass the id to [Signal.Send], [Wait] or the queue's methods.
//
// queue is the job's queue in a queue table, or the result of its In method. Find also searches the queue
// that the type's [Defaults] name. At REPEATABLE READ, it finds the jobs in the transaction's snapshot, and
// those whose ids Enqueue has returned there for UniqueWhileKept. For a broker or an outbox, Find returns a
// permanent [errors.ErrUnsupported].
func (t *Type[T]) Find(ctx context.Context, queue settle.Publisher, key string) (id string, err error) {
	finder, ok := queue.(uniqueFinder)
	if !ok {
		return "", settle.Permanent(fmt.Errorf("job %q: %w: Find needs a queue table; pass the job's queue, or the result of its In method",
			t.name, errors.ErrUnsupported))
	}
	if id, err = finder.FindUnique(ctx, t.UniqueKey(key), t.defaultQueue()); err != nil {
		return "", fmt.Errorf("job %q: finding the job with the key %.100q: %w", t.name, key, err)
	}
	return id, nil
}
