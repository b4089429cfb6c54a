package settle

import (
	"context"
	"fmt"
	"reflect"
	"sync"
)

// Handler processes one delivery and returns what is to become of it. Up to
// Options.Workers calls run at once. ctx ends when Options.Timeout passes, when
// the delivery's lease or session is lost, when the drain deadline passes, and when the
// handler returns; context.Cause tells which. A handler that outlives its context keeps its
// worker busy; its outcome still counts unless the delivery is no longer ours.
//
// A panic in a handler, or runtime.Goexit, is a [Retry] whose cause is a [*PanicError].
type Handler func(ctx context.Context, d *Delivery) Outcome

// BatchHandler processes several deliveries at once and returns an outcome for
// each, index for index. A result of another length, or a panic, is a retry of
// them all; so is a batch whose order was changed: sort a copy. ctx ends as a Handler's does; a lost lease of one delivery ends it.
type BatchHandler func(ctx context.Context, batch []*Delivery) []Outcome

// JSON makes a Handler of a function that takes the body decoded from JSON. A body
// that is not JSON for a T is dead-lettered: a second try cannot decode it either.
// Fields that T does not know are ignored.
func JSON[T any](handle func(ctx context.Context, v T, d *Delivery) Outcome) Handler {
	if handle == nil {
		return nil
	}
	h := func(ctx context.Context, d *Delivery) Outcome {
		var v T
		if err := unmarshalBody(d, &v); err != nil {
			return DeadLetter(fmt.Errorf("settle: the body is not JSON for %T: %w", v, err))
		}
		return handle(ctx, v, d)
	}
	fromJSON.Store(reflect.ValueOf(h).Pointer(), nil)
	return h
}

// fromJSON has the code of the functions that [JSON] returned: one for each kind of T.
var fromJSON sync.Map

// isJSON reports whether a handler is one of those.
func isJSON(h Handler) bool {
	_, ok := fromJSON.Load(reflect.ValueOf(h).Pointer())
	return ok
}

// FromError makes a Handler of a function that returns an error, by [Backoff.Outcome].
func FromError(handle func(ctx context.Context, d *Delivery) error, backoff Backoff) Handler {
	if handle == nil {
		return nil
	}
	return func(ctx context.Context, d *Delivery) Outcome {
		return backoff.Outcome(d.Attempt, handle(ctx, d))
	}
}
